use super::*;

#[test]
fn a_failing_lint_is_given_up_and_the_tests_never() {
    let proposal =
        of(&[("Cargo.toml", ""), (WORKFLOW, &workflow(&["cargo clippy", "cargo test --features a"]))]);
    assert_eq!(proposal.without(&proposal.check_commands()), None);
    let second = proposal.without(&proposal.check_commands()[..1]).unwrap();
    assert_is_read_back(&second);
    assert_shows(&second, &["cargo test --features a --no-fail-fast # These fail"]);
    assert_eq!(second.without(&second.check_commands()), None);
    assert_eq!(second.without(&["the services".into()]), None);
}

#[test]
fn a_package_that_loses_its_last_check_is_unchecked() {
    let ci = workflow(&["npm ci", "npm test"]) + "  web: {steps: [{run: cd web && npm ci && npx eslint}]}";
    let proposal = of(&[PACKAGE, ("web/package.json", "{}"), (WORKFLOW, &ci)]);
    for next in [proposal.without(&["cd web && npx eslint".into()]), proposal.without_setup_step(2)] {
        assert_shows(&next.unwrap(), &["setup: npm ci", "unchecked: [web]"]);
    }
    assert_eq!([0, 1, 3].map(|number| proposal.without_setup_step(number)), [None, None, None]);
}

#[test]
fn tests_win_when_there_are_too_many_checks() {
    let lints = String::from_iter((0..20).map(|number| format!("mypy a{number}\n")));
    assert_shows(&of(&[(WORKFLOW, &workflow(&[&lints, "pytest"]))]), &["- mypy a14 - pytest", "at most 16"]);
}

#[test]
fn a_file_without_a_setup_is_completed_with_the_stored_one() {
    let (stored, own) =
        ("# Ours\nquotas:\n  max_runners: 1\nchecks: make\n", "# Ours\nquotas: {max_runners: 2}\n");
    for (own, expected) in [
        ("", stored),
        (own, "# Ours\nquotas: {max_runners: 2}\nchecks: make\n"),
        ("# Nothing yet", "# Nothing yet\n# Ours\nchecks: make\n"),
        ("Checks: ls\n", "Checks: ls\n"),
        ("checks:\n", "checks:\n"),
        ("workspace: {}\n", "workspace: {}\n"),
        ("quotas: [\n", "quotas: [\n"),
    ] {
        let text = with_stored_setup(own, stored);
        assert_eq!(text, expected);
        assert_eq!(with_stored_setup(own, &text), text);
    }
}
