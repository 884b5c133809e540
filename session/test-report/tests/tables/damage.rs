//! Damaged and oversized input.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use stratavore_test_report::{Report, Status, from_junit, from_output, with_rust_tests};

use crate::Project;

/// Each runner's output for `count` failures, and its exit code.
fn samples(count: usize) -> Vec<(String, i32)> {
    let each =
        |line: &str| (1..=count).map(|number| line.replace('@', &number.to_string())).collect::<String>();
    let node = format!(
        "# tests {count}\n# suites 0\n# pass 0\n# fail {count}\n# cancelled 0\n# skipped 0\n# todo 0\n"
    );
    let rule = "-".repeat(70);
    vec![
        (
            format!(
                "= test session starts =\n= FAILURES =\n{}= short test summary info =\n{}= {count} failed in 1s =\n",
                each("__ t@ __\nE x\n"),
                each("FAILED a.py::t@ - x\n")
            ),
            1,
        ),
        (
            format!(
                "{}{rule}\nRan {count} tests in 1s\n\nFAILED (failures={count})\n",
                each(&("=".repeat(70) + "\nFAIL: t@ (a.A)\nx\n"))
            ),
            1,
        ),
        (
            format!(
                "TAP version 13\n{}1..{count}\n{node}",
                each("# Subtest: t@\nnot ok @ - t@\n  ---\n  error: x\n  ...\n")
            ),
            1,
        ),
        (
            format!(
                "{}{}\n✖ failing tests:\n\n{}",
                each("✖ t@ (1ms)\n"),
                node.replace('#', "ℹ"),
                each("test at a.js:1:1\n✖ t@ (1ms)\n  x\n\n")
            ),
            1,
        ),
        (
            format!(
                "FAIL a.js\n{}Test Suites: 1 failed, 1 total\nTests: {count} failed, {count} total\n",
                each("  ● t@\n    x\n")
            ),
            1,
        ),
        (
            format!(
                " RUN  v1\n⎯ Failed Tests ⎯\n{} Test Files  1 failed (1)\n      Tests  {count} failed ({count})\n",
                each(" FAIL  a.js > t@\nx\n⎯\n")
            ),
            1,
        ),
        (format!("  0 passing (1ms)\n  {count} failing\n\n{}", each("  @) s\n       t@:\n     x\n")), 1),
        (
            format!(
                "running {count} tests\n{}failures:\n{}\ntest result: FAILED. 0 passed; {count} failed; 0 ignored\nerror: 1 target failed:\n",
                each("---- t@ stdout ----\nx\n"),
                each("    t@\n")
            ),
            101,
        ),
        (each("--- FAIL: T (1s)\n    x\nFAIL\nFAIL\tp@\t1s\n") + "FAIL\n", 1),
    ]
}

fn failures(report: &Report) -> usize {
    report.tests.iter().filter(|test| test.status == Status::Failed).count()
}

fn is_safe(report: &Report) -> bool {
    report.doubt.is_some() || failures(report) >= 2
}

fn splice(text: &str, at: Index, removed: usize, inserted: &str) -> String {
    let start = text.floor_char_boundary(at.index(text.len()));
    format!("{}{inserted}{}", &text[..start], &text[text.floor_char_boundary(start + removed)..])
}

#[test]
fn no_truncation_hides_a_failure() {
    for (output, code) in samples(2) {
        assert_eq!(from_output(&output, Some(code)).unwrap().doubt, None, "{output}");
        for (end, _) in output.char_indices() {
            assert!(from_output(&output[..end], Some(code)).iter().all(is_safe), "{}", &output[..end]);
        }
    }
    let xml = crate::junit::XML.as_bytes();
    assert!((0..xml.len()).all(|end| from_junit(&xml[..end]).doubt.is_some()));
}

#[test]
fn a_test_is_found_after_an_unfinished_line_of_django() {
    let output =
        format!("  Applying a.0001...t (a.A.t) ... ok\n\n{}\nRan 1 test in 1s\n\nOK\n", "-".repeat(70));
    assert_eq!(from_output(&output, Some(0)).unwrap().tests[0].name, "a.A.t");
}

#[test]
fn large_reports_name_every_failure() {
    let count = 2000;
    for (output, code) in samples(count) {
        let report = from_output(&output, Some(code)).unwrap();
        assert_eq!((failures(&report), report.doubt), (count, None));
    }
}

#[test]
fn names_and_messages_are_limited() {
    let case = format!(
        "<testcase name='{}'><failure>{}</failure></testcase>",
        "n".repeat(1100),
        ("é".repeat(500) + "\n").repeat(5)
    );
    let report = from_junit(format!("<testsuite>{}</testsuite>", case.repeat(1100)).as_bytes());
    assert!(report.tests[0].name.len() <= 1024);
    assert_eq!(report.tests[0].message.as_ref().unwrap().len(), 4003);
    assert_eq!(report.tests[1099].message, None);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_mutation_hides_a_failure(
        at: Index,
        removed in 0..12_usize,
        inserted in select(&["", "\n", " ", "é", "\x1b]", "4294967295", "'", "$(", "<", "&", "\n1 passed in 1s\n"][..]),
    ) {
        let damage = |text: &str| splice(text, at, removed, inserted);
        for (output, code) in samples(2) {
            prop_assert!(from_output(&damage(&output), Some(code)).iter().all(is_safe), "{}", damage(&output));
        }
        prop_assert!(is_safe(&from_junit(damage(crate::junit::XML).as_bytes())));

        let code = damage(crate::rust_tests::CODE);
        prop_assert!(with_rust_tests(&code, &code).is_none_or(|same| same == code));
        let project = Project::new(&[("Makefile", &damage("A := b\ntest: c\n\t@jest $(A)\nc:\n"))]);
        for command in ["make", &damage("(cd a && B=\"$(c)\" timeout 1 npx -p d mocha -R e 2>&1)")] {
            project.fail(command, &[], "  0 passing (1ms)\n  1 failing");
            stratavore_test_report::select(project.invocation(command), &[damage("a/test/a.js")]);
        }
    }
}
