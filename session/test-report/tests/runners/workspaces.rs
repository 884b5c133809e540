//! Several packages behind one command.

use stratavore_test_report::Status::{Failed, Passed};
use stratavore_test_report::{Doubt, Policy, Report, TestVerdict, judge};

use crate::fixture::{Fixture, Runner, for_each_runner};

/// pnpm shortens this one in its labels.
const LONG: &str = "b-with-a-name-that-is-longer-than-the-labels";
const PNPM: &str = "pnpm -r --no-bail --no-sort --stream test";
const TURBO: &str = "turbo run test --continue --force";

/// Both packages have the same file with the same titles, and `old` fails in the first.
pub(crate) fn workspace(runner: Runner) -> Fixture {
    let fixture = Fixture::workspace(runner, &["a", LONG]);
    fixture.write_package_tests("packages/a", "x", &[("old", Failed), ("other", Passed)]);
    fixture.write_package_tests(&format!("packages/{LONG}"), "x", &[("old", Passed), ("other", Passed)]);
    fixture
}

pub(crate) fn add_turbo(fixture: &Fixture) {
    fixture.edit("package.json", r#""name": "root""#, r#""name": "root", "packageManager": "npm@11.0.0""#);
    fixture.write("turbo.json", r#"{"tasks": {"test": {"dependsOn": ["^build"]}, "build": {}}}"#);
}

fn failures(report: &Report) -> Vec<&str> {
    report.tests.iter().filter(|test| test.status == Failed).map(|test| test.name.as_str()).collect()
}

for_each_runner!(each_package_is_counted_and_named: Node20 as node20, Node as node, Tape as tape, Jest as jest, Vitest as vitest, Mocha as mocha);

fn each_package_is_counted_and_named(runner: Runner) {
    let mut fixture = workspace(runner);
    let name = format!("packages/a > {}", runner.name("x", "old"));
    for (pnpm, command) in [(10, PNPM), (12, PNPM), (10, "npm test --workspaces"), (10, TURBO)] {
        fixture.pnpm = pnpm;
        if command == TURBO {
            add_turbo(&fixture);
        }
        let report = fixture.run(command).unwrap();
        assert_eq!(
            (failures(&report), report.counts.passed, &report.doubt),
            (vec![&*name], 3, &None),
            "{command}"
        );
        let file = report.tests.iter().find(|test| test.name == name).unwrap().file.as_deref();
        if !matches!(runner, Runner::Mocha | Runner::Tape) {
            assert_eq!(file, Some("packages/a/test/x.test.js"), "{command}");
        }
    }
}

#[test]
fn a_known_failure_excuses_only_its_own_package() {
    let fixture = workspace(Runner::Vitest);
    let policy = Policy {
        known_failures: ["packages/a > test/x.test.js > suite > old".to_owned()].into(),
        ..Policy::default()
    };
    let base = fixture.run("pnpm test").unwrap();
    for (status, expected) in
        [(Passed, vec![]), (Failed, vec![format!("packages/{LONG} > test/x.test.js > suite > old")])]
    {
        fixture.write_package_tests(&format!("packages/{LONG}"), "x", &[("old", status), ("other", Passed)]);
        let change = fixture.run("pnpm test").unwrap();
        let judgement = judge(&[&change, &change], &[&base], &policy);
        assert_eq!(judgement.doubt, None);
        assert!(judgement.tests.iter().any(|one| one.verdict == TestVerdict::KnownFailure));
        assert_eq!(
            Vec::from_iter(judgement.tests.into_iter().filter(|one| one.counts).map(|one| one.test.name)),
            expected
        );
    }
}

#[test]
fn pnpm_is_trusted_only_if_it_ran_every_package() {
    let mut fixture = workspace(Runner::Mocha);
    let stopped = Some(Doubt::StoppedEarly);
    fixture.edit("package.json", "pnpm -r --no-bail --no-sort test", "echo nothing");
    let in_package = "packages/a > suite > old";
    fixture.write("Makefile", &format!(".PHONY: test\ntest:\n\t{PNPM}\n"));
    for (pnpm, command, name, passed, doubt) in [
        (10, "pnpm -r test", in_package, 1, stopped.clone()),
        (12, "pnpm -r test", in_package, 1, stopped.clone()),
        (10, "pnpm -r --no-bail test", in_package, 3, None),
        (10, "pnpm -r --no-bail --workspace-concurrency=1 test", in_package, 3, None),
        (10, "pnpm --filter './packages/*' --no-bail run test", in_package, 3, None),
        (12, "pnpm --filter '...@shop/a' --no-bail --parallel test", in_package, 3, None),
        (12, "pnpm --filter '!@shop/b*' --no-bail test", in_package, 1, None),
        (10, "pnpm --filter '*' --no-bail --no-sort run test", in_package, 3, None),
        (10, "pnpm --no-bail --stream --color -r run test", in_package, 3, None),
        (12, "pnpm --no-bail --no-sort --stream --color -r run test", in_package, 3, None),
        (12, "make test", in_package, 3, None),
        (10, &format!("{PNPM} && mocha"), in_package, 3, stopped.clone()),
        (
            12,
            "pnpm -r --no-bail --no-sort --workspace-concurrency=1 test",
            in_package,
            3,
            Some(Doubt::UnknownCommand),
        ),
        // One named package keeps the names that its own directory gives.
        (10, "pnpm --filter @shop/a test", "suite > old", 1, None),
        (12, "pnpm -F ./packages/a test", "suite > old", 1, None),
        (12, "pnpm -F @shop/a exec mocha", "suite > old", 1, None),
        (10, "npm test -w @shop/a", "suite > old", 1, None),
        (10, "npm test --workspace=packages/a", "suite > old", 1, None),
    ] {
        fixture.pnpm = pnpm;
        let report = fixture.run(command).unwrap();
        assert_eq!(
            (failures(&report), report.counts.passed, &report.doubt),
            (vec![name], passed, &doubt),
            "{pnpm}: {command}"
        );
    }
    // pnpm 12 skips the packages that depend on a failed one, and labels nothing if they form a chain.
    fixture.pnpm = 12;
    assert_eq!(fixture.run("pnpm -r --no-bail test").unwrap().doubt, stopped);
    assert_eq!(fixture.run(PNPM).unwrap().doubt, None);
    fixture.write_package_tests("packages/a", "x", &[("old", Passed)]);
    fixture.write_package_tests(&format!("packages/{LONG}"), "x", &[("old", Failed)]);
    let report = fixture.run("pnpm -r --no-bail test").unwrap();
    assert_eq!((failures(&report), &report.doubt), (vec![&*format!("packages/{LONG} > suite > old")], &None));
}

#[test]
fn a_package_that_fails_for_another_reason_is_never_excused() {
    for script in ["false", "mocha && false", "mocha missing.js", "frobnicate", "mocha; kill -SEGV $$"] {
        let mut fixture = workspace(Runner::Mocha);
        fixture.edit(&format!("packages/{LONG}/package.json"), "mocha test/", script);
        for (pnpm, command) in [(10, PNPM), (12, PNPM), (10, "npm test --workspaces"), (10, TURBO)] {
            fixture.pnpm = pnpm;
            if command == TURBO {
                add_turbo(&fixture);
            }
            assert!(fixture.run(command).unwrap().doubt.is_some(), "{script} behind {command}");
        }
    }
}

#[test]
fn a_runner_that_crashes_after_its_summary_is_never_excused() {
    let mut fixture = workspace(Runner::Mocha);
    fixture.write("packages/a/crash.js", "process.on('exit', () => process.kill(process.pid, 'SIGKILL'))");
    // After `cd`, the shell waits for the runner, and does not become it.
    fixture.edit("packages/a/package.json", "mocha test/", "cd . && mocha -r ./crash.js test/");
    for pnpm in [10, 12] {
        fixture.pnpm = pnpm;
        assert!(fixture.run(PNPM).unwrap().doubt.is_some(), "{pnpm}");
    }
}

#[test]
fn npm_is_followed_through_packages_without_a_version() {
    let fixture = workspace(Runner::Mocha);
    fixture.edit("package.json", "pnpm -r --no-bail --no-sort test", "npm test --workspaces --if-present");
    fixture.write("packages/c/package.json", r#"{"name": "c"}"#);
    for name in ["a", LONG] {
        fixture.edit(&format!("packages/{name}/package.json"), r#""version""#, r#""note""#);
    }
    let report = fixture.run("npm test").unwrap();
    assert_eq!(
        (failures(&report), report.counts.passed, &report.doubt),
        (vec!["packages/a > suite > old"], 3, &None)
    );
}

#[test]
fn turbo_is_trusted_only_if_it_ran_every_task() {
    let fixture = workspace(Runner::Mocha);
    add_turbo(&fixture);
    fixture.write(".gitignore", ".turbo\n");
    fixture.execute("git init", &[]);
    fixture.edit("packages/a/package.json", r#""test":"#, r#""build": "test ! -e ../../broken", "test":"#);
    for (command, doubt) in [
        ("turbo test --continue", None),
        ("turbo test --continue", Some(Doubt::Replayed)),
        ("turbo test --continue --output-logs=new-only", Some(Doubt::Replayed)),
        ("turbo run test --force", Some(Doubt::StoppedEarly)),
        ("turbo run test --filter @shop/a", None),
        ("npx turbo run build test --continue=always --force --log-order=grouped", None),
        ("turbo run build && turbo run test --continue --force", None),
        ("touch broken && turbo run test --continue --force", Some(Doubt::UnknownCommand)),
    ] {
        let report = fixture.run(command).unwrap();
        assert_eq!(
            (failures(&report), &report.doubt),
            (vec!["packages/a > suite > old"], &doubt),
            "{command}"
        );
    }
    fixture.remove("broken");
    fixture.write_package_tests("packages/a", "x", &[("old", Passed)]);
    for doubt in [None, Some(Doubt::Replayed)] {
        let report = fixture.run("turbo run test").unwrap();
        assert_eq!((report.counts.passed, report.doubt), (3, doubt));
    }
}

#[test]
fn the_files_of_a_cargo_workspace_are_found_in_their_packages() {
    let fixture = Fixture::new(Runner::Cargo);
    fixture.write("Cargo.toml", "[workspace]\nmembers = ['crates/*']\nresolver = '2'\n");
    for name in ["shop-a", "shop-b"] {
        fixture.write(
            &format!("crates/{name}/Cargo.toml"),
            &format!("[package]\nname = '{name}'\nedition = '2021'\n"),
        );
        fixture.write(&format!("crates/{name}/src/lib.rs"), "");
        fixture.write_package_tests(&format!("crates/{name}"), "x", &[("same", Failed)]);
    }
    let report = fixture.run("cargo test --workspace --no-fail-fast").unwrap();
    let tests = Vec::from_iter(report.tests.iter().map(|test| (test.name.as_str(), test.file.as_deref())));
    assert_eq!(
        tests,
        [
            ("shop_a (tests/x.rs) > same", Some("crates/shop-a/tests/x.rs")),
            ("shop_b (tests/x.rs) > same", Some("crates/shop-b/tests/x.rs"))
        ]
    );
    assert_eq!(report.doubt, None);
    assert_eq!(fixture.run("cargo test --workspace").unwrap().doubt, Some(Doubt::StoppedEarly));
}
