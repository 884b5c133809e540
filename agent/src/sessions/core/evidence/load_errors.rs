//! Tells why the tests of one side of a change cannot be imported or compiled with the code of the other.

use std::collections::BTreeSet;
use std::path::Path;

use stratavore_checkpoint::Comparison;
use stratavore_test_report::{Doubt, Test};

use super::{Finding, mentions};

pub(super) const MISSING_MODULE: [&str; 4] =
    ["ModuleNotFoundError", "Cannot find module", "Cannot find package", "cannot load such file"];
/// With one of these, or of the others here, the tests have probably not got as far as an assertion.
const LOAD_ERRORS: [&str; 7] = [
    "ImportError",
    "error during collection",
    "errors during collection",
    "does not provide an export named",
    "Test suite failed to run",
    "[setup failed]",
    "An error occurred while loading ",
];
/// Each with the extensions of the compiler's sources.
const COMPILE_ERRORS: [(&str, &[&str]); 8] = [
    ("could not compile", &["rs"]),
    ("[build failed]", &["go"]),
    ("cannot find symbol", &["java", "kt"]),
    (" cannot be applied to given types", &["java", "kt"]),
    ("error: package ", &["java", "kt"]),
    ("[ERROR] COMPILATION ERROR", &["java", "kt"]),
    (": error TS", &["ts", "tsx", "mts", "cts"]),
    (" - error TS", &["ts", "tsx", "mts", "cts"]),
];
/// The words around the name of a module that is missing, or that lacks a name.
const AROUND_MODULE: [(&str, &str); 18] = [
    ("No module named '", "'"),
    ("' from '", "' ("),
    ("AttributeError: module '", "' has no attribute"),
    ("Cannot find module '", "'"),
    ("Cannot find package '", "'"),
    ("The requested module '", "'"),
    ("Failed to resolve import \"", "\""),
    ("cannot load such file -- ", " "),
    ("unlinked crate `", "`"),
    ("undeclared crate or module `", "`"),
    ("can't find crate for `", "`"),
    ("no required module provides package ", ";"),
    ("missing go.sum entry for module providing package ", " "),
    (": package ", " is not in "),
    (": package ", " does not exist"),
    ("] package ", " does not exist"),
    (" location: package ", " "),
    ("Could not find a declaration file for module '", "'"),
];
const SCRIPT_EXTENSIONS: [&str; 8] = [".js", ".jsx", ".mjs", ".cjs", ".ts", ".tsx", ".mts", ".cts"];

pub(super) fn has_not_loaded(found: &Finding) -> bool {
    match &found.report {
        Some(report) if report.doubt.is_none() => false,
        // To `node --test`, a script whose top-level assertion fails has not loaded.
        Some(report) if report.doubt == Some(Doubt::LoadError) && !mentions(found, &["ERR_ASSERTION"]) => {
            true
        }
        _ => {
            mentions(found, &LOAD_ERRORS)
                || mentions(found, &MISSING_MODULE)
                || mentions(found, &COMPILE_ERRORS.map(|(mark, _)| mark))
        }
    }
}

/// Whether a runner has listed a file that does not load as if it were a failed test.
pub(super) fn stands_for_file(Test { name, file, .. }: &Test) -> bool {
    let has_title = name.contains("::") || name.contains(" > ");
    name.starts_with("unittest.loader.")
        || name.ends_with("Test suite failed to run")
        || (!has_title && file.as_ref().is_some_and(|file| name.contains(file.as_str())))
}

/// The changed files without which the tests do not load. Empty if the output names no cause, or also one outside the change.
pub(super) fn needed_files(found: &Finding, comparison: &Comparison) -> Vec<String> {
    // A Rust file can have both code and tests.
    let is_code =
        |path: &&String| !comparison.tests.contains(path) || path.ends_with(".rs") && path.contains("src/");
    let code = Vec::from_iter(comparison.changed.iter().filter(is_code));
    let mut needed = Vec::new();
    for module in &failed_imports(found) {
        let before = needed.len();
        needed.extend(code.iter().copied().filter(|path| provides(path, module, &comparison.tests)).cloned());
        if needed.len() == before {
            return Vec::new();
        }
    }
    // No dependency is missing, and the same tests compile with the change.
    for (mark, extensions) in COMPILE_ERRORS {
        if needed.is_empty() && mentions(found, &[mark]) {
            let is_compiled =
                |path: &&String| path.rsplit('.').next().is_some_and(|end| extensions.contains(&end));
            needed.extend(code.iter().copied().filter(is_compiled).cloned());
        }
    }
    needed.sort();
    needed.dedup();
    needed
}

/// The modules that are missing, or that lack a name.
pub(super) fn failed_imports(found: &Finding) -> Vec<String> {
    let messages = found.failed_tests().filter_map(|test| test.message.as_deref());
    let lines = messages.chain(found.output.as_deref()).flat_map(str::lines);
    BTreeSet::from_iter(lines.filter_map(module_in)).into_iter().map(String::from).collect()
}

fn module_in(line: &str) -> Option<&str> {
    AROUND_MODULE.iter().find_map(|(before, after)| {
        let (_, rest) = line.split_once(*before)?;
        match rest.split_once(*after) {
            Some((module, _)) => Some(module),
            None if *after == " " => Some(rest),
            None => None,
        }
    })
}

/// Whether the file is `module`, or a part of it.
fn provides(path: &str, module: &str, tests: &[String]) -> bool {
    let stem = Path::new(path).with_extension("").to_string_lossy().replace('-', "_");
    let parts = Vec::from_iter(stem.split('/'));
    let module = SCRIPT_EXTENSIONS.iter().find_map(|end| module.strip_suffix(*end)).unwrap_or(module);
    let is_path = ["./", "../", "/", "@/", "~/", "#"].iter().any(|start| module.starts_with(*start));
    let module = module.replace('-', "_");
    if is_path {
        // Compilers and aliases change the directories.
        return !module.contains("node_modules")
            && module.rsplit('/').next().is_some_and(|name| parts.contains(&name));
    }
    if path.ends_with(".go") {
        return stem.rsplit_once('/').is_some_and(|(package, _)| module.ends_with(&format!("/{package}")));
    }
    let wanted = Vec::from_iter(module.split(['.', '/']));
    // The library `requests` is not the project's `shop/requests.py`.
    let is_root = |dirs: &[&str]| {
        let prefix = dirs.join("/") + "/";
        dirs.last().is_none_or(|dir| ["src", "lib", "crates", "packages", "java"].contains(dir))
            || tests.iter().any(|test| test.replace('-', "_").starts_with(&prefix))
    };
    (0..parts.len()).any(|at| parts[at..].starts_with(&wanted) && (wanted.len() > 1 || is_root(&parts[..at])))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case has an output, the changed file, and whether the output shows that the tests need that file.
    fn expect(cases: &[(&str, &str, bool)]) {
        for &(output, changed, is_needed) in cases {
            let comparison = Comparison {
                tests: vec!["tests/new".into()],
                changed: ["tests/new".into(), changed.into()].into(),
                ..Comparison::default()
            };
            let found = Finding::new("test", "exited with 1".into(), Some(output.into()));
            assert!(has_not_loaded(&found), "{output}");
            let expected = Vec::from_iter(is_needed.then_some(changed));
            assert_eq!(needed_files(&found, &comparison), expected, "{output}");
        }
    }

    #[test]
    fn only_an_import_error_about_the_change_itself_shows_that_the_tests_need_it() {
        expect(&[
            ("E   ModuleNotFoundError: No module named 'shop.refund'", "shop/refund.py", true),
            ("ModuleNotFoundError: No module named 'shop'", "src/shop/__init__.py", true),
            (
                "ImportError: cannot import name 'refund' from 'shop' (/w/shop/__init__.py)",
                "shop/refund.py",
                true,
            ),
            ("ImportError: cannot import name 'count' from 'cart' (/w/cart.py)", "cart.py", true),
            ("ImportError: cannot import name 'Self' from 'typing' (/usr/lib/typing.py)", "cart.py", false),
            ("ModuleNotFoundError: No module named 'requests'", "shop/requests.py", false),
            (
                "ModuleNotFoundError: No module named 'cart'\nModuleNotFoundError: No module named 'yaml'",
                "cart.py",
                false,
            ),
            ("ImportError: libz.so.1: cannot open shared object file", "cart.py", false),
            ("# Error: Cannot find module '../count'", "count.js", true),
            ("Error: Cannot find module '/w/count.mjs' imported from /w/test/b.test.mjs", "count.mjs", true),
            ("Error: Cannot find module '../dist/count.js'", "src/count.ts", true),
            (
                "SyntaxError: The requested module '../cart.mjs' does not provide an export named 'b'",
                "cart.mjs",
                true,
            ),
            ("Error: Cannot find package 'left-pad' imported from /w/test/c.test.mjs", "cart.mjs", false),
            ("Error: Cannot find module '/w/node_modules/cart'", "cart.js", false),
            ("cannot load such file -- shop/refund (LoadError)", "lib/shop/refund.rb", true),
            (
                "An error occurred while loading ./spec/a_spec.rb.\nNameError:\n  uninitialized constant A",
                "lib/a.rb",
                false,
            ),
        ]);
    }

    #[test]
    fn a_compile_error_shows_that_the_tests_need_the_change_unless_a_library_is_missing() {
        let rust = "error: could not compile `shop` (test \"cart\")";
        let go = |error: &str| format!("# shop\na_test.go:3:8: {error}\nFAIL\tshop [setup failed]\nFAIL");
        let java = "src/main/java/shop/refund/Refund.java";
        let maven = |error: &str| format!("[ERROR] COMPILATION ERROR : \n[ERROR] /w/A.java:[3,17] {error}");
        let tsc = |name: &str| {
            format!(
                "a.test.ts(2,17): error TS2307: Cannot find module '{name}' or its corresponding type declarations."
            )
        };
        expect(&[
            (
                "a.test.ts(1,9): error TS2305: Module '\"./cart\"' has no exported member 'b'.",
                "cart.ts",
                true,
            ),
            (&tsc("./count"), "count.ts", true),
            (&tsc("left-pad"), "cart.ts", false),
            (&format!("error[E0432]: unresolved import `shop::count`\n{rust}"), "src/lib.rs", true),
            (
                &format!("  |     ^^^^^ use of unresolved module or unlinked crate `serde`\n{rust}"),
                "src/lib.rs",
                false,
            ),
            (
                &format!("  |     ^^^^ use of unresolved module or unlinked crate `cart`\n{rust}"),
                "src/cart.rs",
                true,
            ),
            (&format!("error[E0463]: can't find crate for `serde`\n{rust}"), "src/lib.rs", false),
            (rust, "Cargo.toml", false),
            ("./a_test.go:3:9: undefined: Count\nFAIL\tshop [build failed]", "count.go", true),
            (&go("no required module provides package x.org/y; to add it:"), "a.go", false),
            (
                &go("no required module provides package example.com/shop/refund; to add it:"),
                "refund/a.go",
                true,
            ),
            (&go("package shop/refund is not in std (/usr/lib/go/src/shop/refund)"), "refund/a.go", true),
            (
                &go("missing go.sum entry for module providing package x.org/z (imported by shop); to add:"),
                "a.go",
                false,
            ),
            ("A.java:1: error: package org.mockito does not exist", java, false),
            ("A.java:1: error: package shop.refund does not exist", java, true),
            ("A.java:1: error: package shop does not exist", java, true),
            (
                "A.java:1: error: cannot find symbol\n  symbol:   method b()\n  location: class Cart",
                java,
                true,
            ),
            ("A.java:1: error: method a in class Cart cannot be applied to given types;", java, true),
            (
                &maven("package org.junit does not exist\n[ERROR] /w/A.java:[9,2] cannot find symbol"),
                java,
                false,
            ),
            (&maven("cannot find symbol\n[ERROR]   location: package org.mockito"), java, false),
            (&maven("package shop.refund does not exist"), java, true),
        ]);
    }
}
