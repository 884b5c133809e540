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
fn the_same_tests_with_another_database_are_listed() {
    let listed = |files: Files<'_>| Vec::from_iter(of(files).not_run.into_keys()).join("; ");
    let tests = "steps: [{run: pytest, env: {DB: '${{ matrix.db }}'}}]";
    let matrix = |axes: &str| job(&format!("strategy: {{matrix: {{{axes}}}}}, {tests}"));
    let with = |name: &str, database: &str| format!("ci.yml, job {name} (tests with {database})");
    let other_job = |image: &str| format!("  other: {{services: {{db: {image}}}, steps: [{{run: pytest}}]}}");
    for (ci, expected) in [
        (
            matrix("db: [sqlite], include: [{db: postgresql}, {db: mariadb}]"),
            [with("test", "mariadb"), with("test", "postgres")].join("; "),
        ),
        (matrix("db: [mysql, postgres]"), with("test", "mysql")),
        (matrix("db: ['postgres:15', 'postgres:16']"), String::new()),
        (matrix("python: ['3.12', '3.13']"), String::new()),
        (matrix("db: [mysql, postgres]").replace("pytest", "ruff check ."), String::new()),
        (job("steps: [{run: pytest}]") + &other_job("postgres"), with("other", "postgres")),
        (job("services: {db: postgres}, steps: [{run: pytest}]") + &other_job("postgres"), String::new()),
    ] {
        assert_eq!(listed(&[(WORKFLOW, &ci)]), expected, "{ci}");
    }
    let caller = job("strategy: {matrix: {db: [sqlite, mysql]}}, uses: ./.github/workflows/tests.yml");
    let called = "on: workflow_call\njobs: {unit: {steps: [{run: pytest}]}}";
    assert_eq!(
        listed(&[(WORKFLOW, &caller), (".github/workflows/tests.yml", called)]),
        "tests.yml, job unit (tests with mysql)"
    );
    let gitlab = "test: {script: [pytest], parallel: {matrix: [{DB: [sqlite, mysql]}]}}";
    assert_eq!(listed(&[(".gitlab-ci.yml", gitlab)]), ".gitlab-ci.yml, job test (tests with mysql)");
}

#[test]
fn the_hooks_of_pre_commit_ci_are_listed_if_the_service_is_in_use() {
    const HOOKS: &str = "repos: [{repo: a, rev: v1, hooks: [{id: typos}, {id: slow, stages: [manual]}]}]\n";
    let badge = "[![status](https://results.pre-commit.ci/badge/a.svg)]";
    for (more, readme, step, is_listed) in [
        ("", "", "npm test", false),
        ("ci: {autofix_prs: false}", "", "npm test", true),
        ("", badge, "npm test", true),
        ("ci: {skip: [typos]}", "", "npm test", false),
        ("default_stages: [pre-push]", badge, "npm test", false),
        ("", badge, "pre-commit run --all-files", false),
    ] {
        let (hooks, ci) = (format!("{HOOKS}{more}"), workflow(&["npm test", step]));
        let files = [PACKAGE, (".pre-commit-config.yaml", &hooks), ("README.md", readme), (WORKFLOW, &ci)];
        let has_entry = of(&files).not_run.contains_key("the hooks of pre-commit.ci");
        assert_eq!(has_entry, is_listed, "{more} {readme} {step}");
    }
}

#[test]
fn every_other_gate_of_ci_runs_or_is_listed() {
    for (steps, expected) in [
        ("{run: npx eslint .}", ""),
        ("{run: npx eslint --fix .}", "npx eslint --fix ."),
        ("{run: npx eslint --fix ., continue-on-error: true}", ""),
        ("{run: npx tsc --noEmit, env: {KEY: '${{ secrets.KEY }}'}}", "npx tsc --noEmit"),
        ("{run: npx eslint .}, {run: npm audit}", "npm audit"),
        ("{run: npx eslint .}, {run: git diff --exit-code}", "git diff --exit-code"),
        ("{run: npx eslint .}, {run: node scripts/contract.js}", "node scripts/contract.js"),
        ("{run: node scripts/contract.js}", "node scripts/contract.js"),
        ("{run: npm test}, {run: npx tsc --noEmit}", "npx tsc --noEmit"),
        ("{run: pre-commit run --all-files}", "pre-commit run --all-files"),
        ("{uses: golangci/golangci-lint-action@v6}", "golangci-lint run"),
        ("{uses: crate-ci/typos@v1}", "crate-ci/typos"),
        ("{run: docker build .}", "docker build ."),
        ("{run: npx eslint .}, {run: make docs}", "make docs"),
        ("{run: mkdocs build --strict}", "mkdocs build --strict"),
        ("{run: mkdocs build}, {run: mkdocs gh-deploy}", ""),
        ("{run: npx eslint .}, {run: docker run a sh -c pytest}", "docker run a sh -c pytest"),
        ("{run: npx eslint .}, {run: npx prisma migrate deploy}", "npx prisma migrate deploy"),
        ("{run: npx eslint .}, {run: node scripts/contract.js || echo Failed}", ""),
        ("{uses: actions/labeler@v5}", ""),
        ("{run: npm run build}, {run: npm publish}", ""),
        ("{run: npx eslint .}, {run: npx codecov}, {run: git fetch}", ""),
    ] {
        let listed = with_jobs(&format!("  more: {{steps: [{steps}]}}")).not_run;
        let expected = (!expected.is_empty()).then(|| format!("ci.yml, job more ({expected})"));
        assert_eq!(Vec::from_iter(listed.into_keys()), Vec::from_iter(expected), "{steps}");
    }
    assert!(
        with_jobs("  lint: {uses: acme/shared/.github/workflows/a.yml@v1}")
            .not_run
            .contains_key("ci.yml, job lint")
    );
}

#[test]
fn a_check_that_lacks_the_output_of_a_step_is_listed_and_a_repair_must_account_for_it() {
    let ci =
        job("steps: [{id: key, run: 'echo key=$(openssl rand -hex 8) >> $GITHUB_OUTPUT'}, {run: pytest}, \
        {run: python manage.py makemigrations --check, env: {SECRET_KEY: '${{ steps.key.outputs.key }}'}}]");
    let proposal = of(&[PROJECT, PYTEST, ("manage.py", ""), (WORKFLOW, &ci)]);
    let failed = &proposal.check_commands()[1..];
    let name = "ci.yml, job test (python manage.py makemigrations --check)";
    for (proposal, is_listed) in [(proposal.clone(), false), (proposal.without(failed).unwrap(), true)] {
        let draft = CheckSettings::parse(proposal.render("").as_bytes()).unwrap();
        assert_eq!(draft.open_suites().any(|entry| entry.suite == name), is_listed);
        let suites = proposal.suites_of(&draft, &|_| false);
        let suites = Vec::from_iter(suites.iter().map(|suite| (suite.name.as_str(), suite.is_test)));
        assert_eq!(suites, [("ci.yml, job test", true), (name, false)]);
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
            &["commands: - ruff check src/a.py - pytest", "(mypy dist/a) reason: needs the output"],
        ),
    ] {
        let steps = Vec::from_iter(steps.iter().map(|run| serde_json::json!({"run": run})));
        let ci = job(&format!("services: {{db: postgres}}, steps: {}", serde_json::json!(steps)));
        assert_shows(&of(&[package, ("src/a.py", ""), (WORKFLOW, &ci)]), expected);
    }
}

#[test]
fn a_repaired_file_runs_a_suite_under_its_name_or_with_its_command() {
    let suite = Suite { name: "ci.yml, job test".into(), command: Some("npm test".into()), is_test: true };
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

#[test]
fn no_rule_replaces_the_main_tests_with_others() {
    let scripts = ("package.json", r#"{"scripts": {"test": "jest", "test:unit": "jest unit"}}"#);
    let ci = |command| workflow(&["pip install -e . pytest", command]);
    for files in [
        &[PROJECT, PYTEST, (WORKFLOW, &ci("pytest -n 4"))][..],
        &[PROJECT, PYTEST, (WORKFLOW, &ci("pytest integration"))],
        &[scripts],
    ] {
        let proposal = of(files);
        assert_eq!(proposal.without(&proposal.check_commands()), None, "{files:?}");
    }
}

#[test]
fn a_guess_is_no_suite_beside_those_of_ci() {
    let browser = ("web/package.json", r#"{"scripts": {"test": "playwright test"}}"#);
    let ci = workflow(&["npm test"]);
    let with_docker =
        job("steps: [{run: npm test}]") + "  e2e: {steps: [{run: docker compose run e2e npm test}]}";
    let cases: [(Files<'_>, usize, &str); 3] = [
        (&[PACKAGE], 1, "the tests of package.json"),
        (&[PACKAGE, PROJECT, PYTEST, (WORKFLOW, &ci)], 2, "ci.yml, job test"),
        (&[PACKAGE, browser, (WORKFLOW, &with_docker)], 1, "ci.yml, job test; ci.yml, job e2e"),
    ];
    for (files, checks, expected) in cases {
        let proposal = of(files);
        let draft = CheckSettings::parse(proposal.render("").as_bytes()).unwrap();
        let suites = proposal.suites_of(&draft, &|_| true);
        assert_eq!(Vec::from_iter(suites.into_iter().map(|suite| suite.name)).join("; "), expected);
        assert_eq!(proposal.checks.len(), checks, "{expected}");
    }
}

#[test]
fn the_setup_never_needs_a_directory_that_a_check_creates() {
    let steps = [
        "pip install django",
        "django-admin startproject --template . shop",
        "cd shop && pip install -r a.txt",
        "cd shop && pytest",
    ];
    let proposal = of(&[PROJECT, (WORKFLOW, &workflow(&steps))]);
    let commands = proposal.check_commands();
    assert!(commands[0].contains("startproject") && commands[1].contains("a.txt"), "{commands:?}");
}

#[test]
fn a_pinned_linter_is_installed_after_the_requirements() {
    let hooks = (".pre-commit-config.yaml", "repos: [{repo: a, rev: v0.4.1, hooks: [{id: ruff}]}]");
    let ci = workflow(&["pip install -r requirements.txt", "pre-commit run --all-files", "pytest"]);
    let proposal = of(&[PROJECT, PYTEST, hooks, ("requirements.txt", "ruff"), (WORKFLOW, &ci)]);
    assert_eq!(proposal.setup.last().unwrap().script.run, "pip install 'ruff==0.4.1'");
}
