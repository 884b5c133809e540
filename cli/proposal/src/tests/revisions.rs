use super::*;

#[test]
fn a_failing_lint_is_given_up_and_the_tests_never() {
    let proposal =
        of(&[("Cargo.toml", ""), (WORKFLOW, &workflow(&["cargo clippy", "cargo test --features a"]))]);
    for form in [Form::Current, Form::Release040] {
        let first = Proposal { form, ..proposal.clone() };
        let second = first.without(&first.check_commands()).unwrap();
        assert_is_read_back(&second);
        assert_shows(&second, &["cargo test --no-fail-fast # These fail"]);
        assert_eq!(second.without(&second.check_commands()), None);
        assert_eq!(second.without(&["the services".into()]), None);
    }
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
fn without_services_a_job_stays_only_if_it_has_the_only_tests() {
    let ci =
        job("env: {DB: a}, services: {db: postgres}, steps: [{run: alembic upgrade head}, {run: pytest db}]");
    for (other, expected) in [
        ("", ["pytest db", "DB: a", "!services:"]),
        ("  unit: {steps: [{run: pytest}]}", ["job test: no Docker", "!DB", "!refresh"]),
    ] {
        let mut proposal = of(&[PROJECT, PYTEST, (WORKFLOW, &(ci.clone() + other))]);
        proposal.leave_out_services("no Docker");
        assert_shows(&proposal, &expected);
    }
}

#[test]
fn tests_win_when_there_are_too_many_checks() {
    let lints = String::from_iter((0..20).map(|number| format!("mypy a{number}\n")));
    assert_shows(&of(&[(WORKFLOW, &workflow(&[&lints, "pytest"]))]), &["- mypy a14 - pytest", "at most 16"]);
}
