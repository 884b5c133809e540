//! Whether a request names a test.

use stratavore_test_report::names_test;

#[test]
fn a_test_is_named_by_a_whole_and_distinctive_word() {
    let pytest = "tests/test_files.py::test_filename[a-b]";
    for (name, request, is_named) in [
        (pytest, "fix test_filename", true),
        (pytest, "Fix `test_filename`.", true),
        (pytest, "test_filename[a-b] is red", true),
        (pytest, "see tests/test_files.py::test_filename: it fails", true),
        (pytest, "fix test_files.py::test_filename", true),
        (pytest, "fix test_filename[c]", false),
        (pytest, "fix other.py::test_filename", false),
        (pytest, "fix test_filenames and my_test_filename", false),
        (pytest, "add a test of the filename to test_filename.py", false),
        ("tests.a.Cart.test_empty (size=1.5)", "fix Cart.test_empty", true),
        ("tests.a.Cart.test_empty", "fix Order.test_empty", false),
        ("example.com/shop > TestEmpty/no_items", "TestEmpty fails", true),
        ("example.com/shop > TestEmpty/no_items", "TestEmpty/no_items fails", true),
        ("example.com/shop > TestEmpty/no_items", "TestEmpty/other fails", false),
        ("shop (src/lib.rs) > cart::tests::empty", "handle an empty cart", false),
        ("shop (src/lib.rs) > cart::tests::empty", "fix cart::tests::empty", true),
        ("shop (src/lib.rs) > cart::tests::no_items", "fix no_items", true),
        ("a.test.js > cart > is empty", "say so if the cart is empty", false),
        ("a.test.js > cart > is empty", "fix cart > is empty", true),
        ("a.test.js > cart > is empty", "fix the test \"is empty\"", true),
        ("a.test.js > cart > rounds to whole cents", "the test rounds to whole cents is red", true),
        ("login", "fix the login page", false),
        ("login", "fix the test 'login'", true),
    ] {
        assert_eq!(names_test(request, name), is_named, "{name}: {request}");
    }
}
