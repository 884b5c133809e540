use super::*;

fn with_jobs(jobs: &str) -> Proposal {
    let ci = job("steps: [{run: npm ci}, {run: npm test}]") + jobs;
    of(&[PACKAGE, (WORKFLOW, &ci)])
}

#[test]
fn every_suite_of_ci_runs_or_is_listed() {
    for (jobs, expected) in [
        ("  server: {steps: [{run: npx mocha server}]}", ""),
        ("  again: {steps: [{run: npm test}]}", ""),
        ("  nightly: {steps: [{run: docker compose run app npm test}]}", ""),
        ("  windows: {runs-on: windows-latest, steps: [{run: npx mocha}]}", ""),
        ("  e2e: {steps: [{run: docker compose up --exit-code-from api}]}", "ci.yml, job e2e"),
        ("  server: {steps: [{run: sudo sysctl a=1}, {run: npx mocha server}]}", "ci.yml, job server"),
        ("  api-tests: {uses: acme/ci/.github/workflows/test.yml@v1}", "ci.yml, job api-tests"),
        (
            "  lint: {steps: [{run: npx eslint}, {run: npm start &}, {run: npx mocha api}]}",
            "ci.yml, job lint (npx mocha api)",
        ),
    ] {
        let proposal = with_jobs(jobs);
        assert_eq!(Vec::from_iter(proposal.not_run.into_keys()).join("; "), expected, "{jobs}");
    }
}

#[test]
fn a_suite_that_fails_its_proof_is_listed_with_what_it_lacks() {
    let proposal = with_jobs("  server: {steps: [{uses: acme/start-queue@v1}, {run: npx mocha server}]}");
    let failed = ["npx mocha server".to_owned()];
    assert!(proposal.lost_steps(&failed)[0].contains("acme/start-queue"));
    let entry = "- suite: ci.yml, job server reason: fails in a fresh sandbox, perhaps for lack of a step";
    assert_shows(&proposal.without(&failed).unwrap(), &[entry]);
}

#[test]
fn another_ci_system_is_named() {
    for file in [".circleci/config.yml", "Jenkinsfile"] {
        let alone = of(&[PACKAGE, (file, "")]);
        assert_eq!(alone.ci_files, [file]);
        assert_shows(&alone, &["- npm test", &format!("- suite: the tests of {file}")]);
        assert_shows(
            &of(&[PACKAGE, (file, ""), (WORKFLOW, &workflow(&["npm test"]))]),
            &["is not translated;", "!not_run"],
        );
    }
}

#[test]
fn a_test_is_tried_without_the_secret_of_its_step() {
    let ci = job("steps: [{run: npx mocha api, env: {STRIPE_KEY: '${{ secrets.STRIPE }}'}}]");
    let proposal = of(&[PACKAGE, (WORKFLOW, &ci)]);
    assert_eq!(proposal.lost_steps(&["npx mocha api".into()]), ["the variable STRIPE_KEY: needs a secret"]);
}

#[test]
fn steps_keep_their_order_and_go_with_what_they_need() {
    let package = ("package.json", r#"{"scripts": {"test": "jest", "build": "tsc"}}"#);
    let migrate = "npx typeorm migration:run -d dist/source.js";
    for (steps, expected) in [
        (
            &["npm run build", migrate, "npm test"][..],
            &[&format!("- npm run build - {migrate} - npm test")[..], "!refresh"][..],
        ),
        (&[migrate, "npm run build", "npm test"], &["refresh: npx typeorm"]),
        (&["npm run build", "python manage.py migrate", "npm test"], &["refresh: python manage.py migrate"]),
        (
            &["python -m build", "mypy dist/a", "ruff check src/a.py", "pytest"],
            &["checks: - ruff check src/a.py - pytest", "`mypy dist/a`: needs the output"],
        ),
    ] {
        let steps = Vec::from_iter(steps.iter().map(|run| serde_json::json!({"run": run})));
        let ci = job(&format!("services: {{db: postgres}}, steps: {}", serde_json::json!(steps)));
        assert_shows(&of(&[package, ("src/a.py", ""), (WORKFLOW, &ci)]), expected);
    }
}

#[test]
fn a_repaired_file_runs_a_suite_under_its_name_or_with_its_command() {
    let suite = Suite { name: "ci.yml, job test".into(), command: Some("npm test".into()) };
    for (checks, count) in [
        ("[npm test]", 1),
        ("[TZ=UTC npm test -- -i]", 1),
        ("[{name: 'ci.yml, job test', run: npx jest}]", 1),
        (
            "[{name: 'ci.yml, job test [a]', run: npx jest a}, {name: 'ci.yml, job test [b]', run: npx jest b}]",
            2,
        ),
        ("[{name: 'ci.yml, job test-server', run: npx jest}]", 0),
        ("[npm run lint]", 0),
    ] {
        let repaired = CheckSettings::parse(format!("checks: {checks}").as_bytes()).unwrap();
        assert_eq!(suite.checks_in(&repaired).len(), count, "{checks}");
    }
}

#[test]
fn a_waiver_is_added_without_quotes() {
    let text = with_jobs("  e2e: {steps: [{run: docker compose up --exit-code-from api}]}").render("");
    let waived = with_waivers(&text, &["ci.yml, job e2e".into()].into()).unwrap();
    assert!(waived.contains("  waived:\n    - ci.yml, job e2e\n"), "{waived}");
    assert_eq!(CheckSettings::parse(waived.as_bytes()).unwrap().open_suites().count(), 0);
}
