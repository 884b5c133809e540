#[test]
fn positive() {
    assert_eq!(tiny::twice(21), 42);
}

#[test]
fn negative() {
    assert_eq!(tiny::twice(-1), -2);
}
