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

#[test]
fn scripts_that_multiply_or_call_themselves_end_in_a_doubt() {
    let levels = |line: &str| {
        String::from_iter(
            (0..40).map(|n| line.replace('@', &n.to_string()).replace('%', &(n + 1).to_string())),
        )
    };
    let scripts =
        format!(r#"{{"scripts": {{{}"s40": "true"}}}}"#, levels(r#""s@": "npm run s% && npm run s%", "#));
    let workspace =
        r#"{"workspaces": ["**/**/**/**/**/**/**/**/**/**/**/**/**/**/**/**/**/**/**/**/**/**/**/**/**"]}"#;
    let cases = [
        ("package.json", scripts, "npm run s0"),
        ("package.json", workspace.to_owned(), "pnpm -r test"),
        ("Makefile", "include Makefile\nall:\n\ttrue\n".to_owned(), "make"),
        ("Makefile", levels("t@:\n\t$(MAKE) t%; $(MAKE) t%\n"), "make"),
        ("Makefile", levels("A% := $(A@)$(A@)x\n") + "all:\n\t$(A40)\n", "make"),
        ("justfile", "import 'justfile'\nall:\n  true\n".to_owned(), "just"),
        ("justfile", levels("t@: t%\n  just t%\n  just t%\n"), "just"),
        ("justfile", "all:\n  {{ {{".to_owned(), "just"),
        ("Taskfile.yml", "tasks: {default: {deps: [default], cmds: [task]}}".to_owned(), "task"),
        ("a.sh", "(".repeat(100_000), "sh a.sh"),
        ("a.sh", "export A=b\n".repeat(50_000), "sh a.sh"),
        ("a.sh", "yarn ".repeat(10_000), "sh a.sh"),
    ];
    for (file, content, command) in cases {
        let project = Project::new(&[(file, &content), ("a/b/c/d/e/f/g/h/package.json", "{}")]);
        let report = project.fail(&format!("{command} && pytest"), &[], &samples(1)[0].0).unwrap();
        assert_eq!(report.doubt, Some(stratavore_test_report::Doubt::UnknownCommand), "{content:.60}");
    }
}

#[test]
fn no_lost_line_hides_a_failure_of_a_package() {
    let project = Project::new(&[
        ("package.json", r#"{"workspaces": ["a", "b"]}"#),
        ("a/package.json", r#"{"name": "a", "version": "1", "scripts": {"test": "mocha"}}"#),
        ("b/package.json", r#"{"name": "b", "version": "1", "scripts": {"test": "mocha"}}"#),
    ]);
    let top = project.top.path().display();
    let each = |start: &str, label: &str, end: &str| {
        let body = String::from_iter(samples(1)[6].0.lines().map(|line| format!("{label}{line}\n")));
        String::from_iter(["a", "b"].map(|name| format!("{start}\n{body}{end}\n").replace('%', name)))
    };
    for (command, output) in [
        (
            "pnpm -r --no-bail test",
            each("% test$ mocha", "% test: ", "% test: Failed")
                + "ERR_PNPM_RECURSIVE_FAIL\nSummary: 2 fails, 0 passes\n",
        ),
        (
            "npm test --workspaces",
            each("> %@1 test", "", &format!("npm error code 1\nnpm error location {top}/%")),
        ),
        (
            "turbo test --continue",
            each("%:test: cache miss", "%:test: ", "%#test: ERROR command exited (1)")
                + " Tasks: 0 successful, 2 total\n",
        ),
    ] {
        let whole = project.fail(command, &[], &output).unwrap();
        assert_eq!((failures(&whole), whole.doubt), (2, None), "{output}");
        let lines: Vec<_> = output.lines().collect();
        for start in 0..lines.len() {
            // npm prints no summary, so its output can end anywhere.
            for end in [start + 1].into_iter().chain((!command.starts_with("npm")).then_some(lines.len())) {
                let damaged = [&lines[..start], &lines[end..]].concat().join("\n");
                assert!(project.fail(command, &[], &damaged).iter().all(is_safe), "{damaged}");
            }
        }
    }
}
