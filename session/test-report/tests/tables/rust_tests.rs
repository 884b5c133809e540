//! Exchanging Rust's inline tests.

use stratavore_test_report::with_rust_tests;

pub(crate) const CODE: &str = r##"//! A file.
#![allow(unused)]
use a::{b, c};
const A: &str = r#"" #[cfg(test)] mod x { "#; /* /* } */ { */
fn f<'a>(x: &'a u8) -> impl Iterator<Item = u8> { ('}', '\'', b'"', "\"}", 1) }
"##;

#[test]
fn tests_are_replaced_added_and_removed() {
    let changed = CODE.replace('1', "2");
    let tests = [
        "",
        "\n#[cfg(test)]\nmod tests { fn a() { '{'; } }\n",
        "\n#[cfg(test)]\npub(crate) mod x;\n",
        "\n/// A.\n#[tokio::test]\nasync fn a() {}\n",
    ];
    for ours in tests {
        for theirs in tests {
            for other in [CODE, &changed] {
                assert_eq!(
                    with_rust_tests(&format!("{CODE}{ours}"), &format!("{other}{theirs}")),
                    Some(format!("{CODE}{theirs}"))
                );
            }
        }
    }
}

#[test]
fn unbalanced_files_and_changed_nested_tests_are_refused() {
    for source in ["fn a() {", "fn a() { ) }", "/*", "const A: &str = \";", "mod a { #[test] fn b() {} }"] {
        assert_eq!(with_rust_tests(CODE, source), None, "{source}");
    }
}
