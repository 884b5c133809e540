use super::*;

const LOCK: (&str, &str) = ("package-lock.json", "");
const WEB: (&str, &str) = ("web/package.json", r#"{"scripts": {"test": "mocha", "build": "vite build"}}"#);

#[test]
fn a_back_end_and_a_front_end() {
    let ci = "
on: pull_request
jobs:
  api:
    env: {DATA: '${{ github.workspace }}/data', CODECOV_TOKEN: '${{ secrets.CODECOV }}'}
    steps:
      - uses: actions/checkout@v4
      - {uses: actions/setup-python@v5, with: {python-version: '3.13'}}
      - run: sudo apt-get update && sudo apt-get install -y libpq-dev
      - run: pip install . && mkdir data
      - run: pytest
  web:
    defaults: {run: {working-directory: ./web}}
    steps: [{run: npm ci}, {run: npm test}]
  ship:
    steps: [{run: flyctl deploy}]";
    let files = [
        PROJECT,
        PYTEST,
        WEB,
        (".nvmrc", "v22.14.0"),
        ("mobile/package.json", "{}"),
        (".forgejo/workflows/deploy.yml", ci),
    ];
    let expected = r#"workspace:
  tools:
    node: .nvmrc
    python: "3.13" # .forgejo/workflows/deploy.yml
  packages: [libpq-dev]
  env:
    CI: "true"
    DATA: "${WORKSPACE}/data"
  setup:
    - pip install -e .
    - mkdir -p data
    - cd web && npm ci
checks:
  commands:
    - pytest
    - dir: web
      run: npm test
  unchecked: [mobile]
# Left out:
# - deploy.yml, job ship: publishes, pushes or deploys
"#;
    assert_eq!(of(&files).render(""), expected);
}

#[test]
fn commands_are_adapted_or_left_out() {
    let package =
        r#"{"scripts": {"test": "jest", "build": "tsc", "lint": "eslint --fix", "ship": "make out"}}"#;
    let cases: &[(&[&str], &str)] = &[
        (
            &["cp .env.example .env", "npm run build", "npm test"],
            "- cp .env.example .env checks: - npm run build - npm test",
        ),
        (&["npm test", "npm run ship"], "`npm run ship`: publishes"),
        (&["npm run lint", "npm test"], "`npm run lint`: rewrites"),
        (&["npm test", "git diff --exit-code"], "--exit-code`: depends on commits"),
        (&["mkdir a", "npx jest --key ${{ secrets.KEY }}"], "- mkdir -p a checks: - npm test"),
        (&["npm test -- --shard=1/4 2>&1 | tee log"], "- npm test notes"),
        (&["echo A=b >> $GITHUB_ENV", "npm test"], "A: b"),
        (
            &["A_SECRET=$(openssl rand -hex 8); echo A_SECRET=$A_SECRET >> $GITHUB_ENV", "npm test"],
            r#"export A_SECRET="$(openssl rand -hex 8)" && npm test"#,
        ),
        (
            &["A=$(hostname); B=$A-b; echo C=$B-c >> $GITHUB_ENV", "npm test"],
            r#"export A="$(hostname)" && export B="$A-b" && export C="$B-c" && npm test"#,
        ),
        (
            &["source .venv/bin/activate; echo $VIRTUAL_ENV/bin >> $GITHUB_PATH", "npm test"],
            r#".venv/bin/activate" && export PATH="$VIRTUAL_ENV/bin:$PATH" && npm test"#,
        ),
        (&["echo $PWD/bin >> $GITHUB_PATH", "npm test"], r#"export PATH="$PWD/bin:$PATH" && npm test"#),
        (&["export OPENAI_API_KEY=none\nnpm test"], "- OPENAI_API_KEY=none npm test"),
        (&["for a in b c; do\n  pytest $a\ndone"], "- | set -e for a in b c; do"),
        (&["cat > .env <<END\nA=it's\nEND\nnpm test"], "A=it's END checks: - npm test"),
        (&["if [ a = b ]; then\n pytest x\nelse\n pytest y\nfi"], "checks: - pytest y"),
        (&["case b in\n a) pytest x;;\n b) pytest y;;\nesac"], "checks: - pytest y"),
        (&["pytest tests/{a,b}"], "bash -c 'pytest tests/{a,b}'"),
        (&["pipx install poetry==2.1.1", "poetry run pytest"], "setup: - pip install poetry==2.1.1"),
        (&["curl https://astral.sh/uv/0.9.1/install.sh | sh", "uv run pytest"], "pip install 'uv==0.9.1'"),
        (&["uv pip install --system .", "pytest"], "uv pip install -e . --python"),
        (&["tox"], "checks: - tox -e py"),
        (&["poetry add --group dev left==1", "pytest"], "- poetry run pip install left==1"),
        (&["pipenv graph", "gulp coverage"], "checks: - gulp coverage"),
        (&["cargo test --test '*'"], "- cargo test --test '*'"),
        (&["npx playwright install --with-deps firefox", "npx playwright test"], "install firefox checks:"),
        (&["npx playwright install firefox", "pytest", "npx playwright test"], "install firefox || true"),
        (
            &["docker compose run app npm test"],
            "- npm test not_run: - suite: ci.yml, job test reason: needs Docker",
        ),
    ];
    for (commands, expected) in cases {
        assert_shows(
            &of(&[
                ("package.json", package),
                ("Makefile", "out:\n\tnpm publish"),
                (WORKFLOW, &workflow(commands)),
            ]),
            &[expected],
        );
    }
}

#[test]
fn a_script_that_names_no_interpreter_gets_the_shell_of_ci() {
    for (command, script, expected) in [
        ("./ci/test.sh a", "pytest {a,b}", "- bash ./ci/test.sh a"),
        ("ci/test.sh", "#!/bin/sh\npytest", "- ci/test.sh"),
        ("sh ci/test.sh", "pytest", "- sh ci/test.sh"),
    ] {
        assert_shows(&of(&[("ci/test.sh", script), (WORKFLOW, &workflow(&[command]))]), &[expected]);
    }
}

#[test]
fn conditions_are_evaluated_for_a_pull_request_on_linux() {
    for (condition, runs) in [
        ("github.event_name == 'PULL_REQUEST'", true),
        ("github.repository == 'a/b' && github.ref == 'refs/heads/main'", false),
        ("needs.changes.outputs.web == 'true' || failure()", true),
        ("!(runner.os != 'Windows')", false),
        ("contains(github.event.pull_request.labels.*.name, 'slow')", false),
        ("secrets.KEY != ''", false),
        ("${{ contains(fromJSON('[1, 2]'), 2) && '3' > 2 }}", true),
    ] {
        let ci = job(&format!("if: \"{condition}\", steps: [{{run: pytest}}]"));
        assert_eq!(of(&[(WORKFLOW, &ci)]).has_tests(), runs, "{condition}");
    }
    for trigger in ["[release]", "{push: {tags: [v1]}}", "{pull_request: {types: [closed]}}"] {
        assert!(!of(&[(WORKFLOW, &workflow(&["pytest"]).replace("[push]", trigger))]).has_tests());
    }
}

#[test]
fn a_matrix_gives_one_environment_and_all_of_the_work() {
    for (matrix, key, expected) in [
        ("python: ['3.9', '3.13', '3.14-dev', pypy3.11]", "python", "pytest 3.13"),
        ("python: ['3.12', '3.13'], exclude: [{python: '3.13'}]", "python", "pytest 3.12"),
        ("node: [18, 20.x, 22]", "node", "pytest 20.x"),
        ("db: [mysql, postgres, sqlite]", "db", "pytest sqlite"),
        ("include: [{os: macos-14, a: b}, {os: ubuntu-latest, a: c}]", "a", "pytest c"),
        ("package: [a, b], python: ['3.12', '3.13']", "package", "pytest a; pytest b"),
    ] {
        let ci = job(&"strategy: {matrix: {AXES}}, steps: [{run: 'pytest ${{ matrix.KEY }}'}]"
            .replace("AXES", matrix)
            .replace("KEY", key));
        assert_eq!(of(&[(WORKFLOW, &ci), (".nvmrc", "20.1.0")]).check_commands().join("; "), expected);
    }
}

#[test]
fn a_job_of_browser_tests_is_left_out_when_its_download_fails() {
    let package = ("package.json", r#"{"scripts": {"test": "vitest", "test:e2e": "playwright test"}}"#);
    let browser = workflow(&["npm i", "npx playwright install", "npm run test:e2e --shard=1/3"]);
    let unit = workflow(&["npm i", "npm test"]);
    let proposal = of(&[package, (WORKFLOW, &unit), (".github/workflows/e2e.yml", &browser)]);
    assert_shows(&proposal, &["playwright install chromium", "!|| true", "test:e2e"]);
    let smaller = proposal.without_setup_step(proposal.setup.len()).unwrap();
    assert_eq!(smaller.check_commands(), ["npm test"]);
    assert_shows(&smaller, &["not_run: - suite: e2e.yml, job test", "!playwright install"]);
}

#[test]
fn the_databases_of_other_rows_are_named_as_left_out() {
    for (matrix, expected) in [
        ("db: [mysql, postgres, sqlite]", Some("mysql, postgres")),
        ("include: [{db: postgres}, {db: mysql}]", Some("mysql")),
        ("db: ['postgres:15', 'postgres:16']", None),
        ("suite: [postgres, mysql]", None),
    ] {
        let ci = job(&"strategy: {matrix: {AXES}}, steps: [{run: pytest}]".replace("AXES", matrix));
        let omitted = of(&[(WORKFLOW, &ci)]).omitted;
        let other = omitted.iter().find(|omission| omission.reason == Reason::OtherEnvironment);
        assert_eq!(other.and_then(|other| Some(other.what.split_once(" with ")?.1)), expected, "{matrix}");
    }
}

#[test]
fn local_actions_reusable_workflows_and_agent_setups_are_followed() {
    let called = "on: {workflow_call: {inputs: {node: {default: 20}}}}\njobs:\n  a:\n    steps:
      - {uses: ./prepare, with: {version: '${{ inputs.node }}'}}
      - {run: pnpm test, working-directory: '${{ inputs.dir }}'}";
    let action = "runs:\n  using: composite\n  steps:
    - {uses: pnpm/action-setup@v4, with: {version: 9}}
    - {uses: actions/setup-node@v4, with: {node-version: '${{ inputs.version }}'}}";
    let proposal = of(&[
        WEB,
        (WORKFLOW, &job("uses: ./.github/workflows/called.yml, with: {dir: web}")),
        (".github/workflows/called.yml", called),
        (
            ".github/workflows/copilot-setup-steps.yml",
            "jobs: {copilot-setup-steps: {steps: [{run: touch .env}]}}",
        ),
        ("prepare/action.yml", action),
    ]);
    assert_shows(
        &proposal,
        &["node: \"20\"", "setup: - npm install -g pnpm@9", "- touch .env", "dir: web run: pnpm test"],
    );
}

#[test]
fn gitlab_jobs_inherit_and_reach_their_services_on_localhost() {
    let ci = r#"
include: {local: /ci/base.yml}
default: {image: 'python:$PYTHON-slim'}
test:
  extends: .database
  parallel: {matrix: [{PYTHON: ['3.11', '3.12']}]}
  rules: [{if: '$CI_COMMIT_TAG =~ /^v/', when: never}, {if: '$CI_PIPELINE_SOURCE == "merge_request_event"'}]
  script: [!reference [.install, script], python manage.py migrate, pytest]
tagged: {only: [tags], script: pytest slow}"#;
    let base = "
.install: {script: [pip install -r a.txt]}
.database:
  services: ['postgres:16']
  variables: {POSTGRES_PASSWORD: a, URL: 'postgres://postgres:$POSTGRES_PASSWORD@postgres/b'}";
    let expected = [
        "python: \"3.12\"",
        "postgres://postgres:a@localhost/b",
        "setup: pip install -r a.txt",
        "refresh: python manage.py migrate",
        "services: postgres: version: \"16\" password: a",
        "!slow",
    ];
    assert_shows(&of(&[(".gitlab-ci.yml", ci), ("ci/base.yml", base)]), &expected);
}

#[test]
fn every_package_is_installed_once_and_checked() {
    let workspace = [
        ("package.json", "{}"),
        ("pnpm-workspace.yaml", "packages: ['*']"),
        WEB,
        ("api/package.json", WEB.1),
    ];
    let ci = workflow(&["pnpm install", "pnpm -r test"]);
    let hook = ("package.json", r#"{"scripts": {"test": "mocha", "postinstall": "cd web && yarn"}}"#);
    let watching = ("package.json", r#"{"scripts": {"test": "jest --watchAll"}}"#);
    let cases: [(Files<'_>, &[&str]); 5] = [
        (&workspace, &["pnpm@10 - pnpm install --no-lockfile checks:", "dir: api", "dir: web"]),
        (
            &[&workspace[..], &[(WORKFLOW, &ci)]].concat(),
            &["- pnpm install checks: - pnpm -r --no-bail --no-sort --stream test notes"],
        ),
        (&[PROJECT, PYTEST, WEB, (WORKFLOW, &workflow(&["pytest"]))], &["- pytest - dir: web run: npm test"]),
        (&[hook, LOCK, WEB, ("web/yarn.lock", "")], &["install -g yarn - npm ci"]),
        (&[watching], &["npm test -- --watchAll=false"]),
    ];
    for (files, expected) in cases {
        assert_shows(&of(files), expected);
    }
}

#[test]
fn services_come_from_ci_first_and_are_never_the_product() {
    let compose =
        ("compose.yml", "services:\n  app: {image: acme/shop, ports: [80]}\n  db: {image: quay.io/db}");
    let ports = ("compose.override.yml", "services: {db: {ports: ['1:1']}}");
    let ci =
        job("services: {db: {image: 'postgres:16', options: --health-cmd ready}}, steps: [{run: npm test}]");
    assert_eq!(of(&[PACKAGE, compose]).services, None);
    let merged = of(&[PACKAGE, compose, ports]);
    assert_shows(&merged, &["{files: [compose.yml, compose.override.yml], only: [db]}"]);
    assert!(merged.services.unwrap().destinations.keys().eq(["@docker", "quay.io"]));
    assert_shows(
        &of(&[PACKAGE, compose, ports, (WORKFLOW, &ci.replace("postgres:16", "rabbitmq:3"))]),
        &["services: compose.stratavore.yaml", "test: ready"],
    );
    let script = ("test.sh", "sql() { psql -c \"$1\"; }\n[ \"$(sql 'select 1')\" = 1 ]");
    assert_shows(
        &of(&[script, (WORKFLOW, &ci.replace("npm test", "sh test.sh"))]),
        &["postgres: \"16\" checks: - sh test.sh"],
    );
}

#[test]
fn versions_are_read_from_version_files_and_manifests() {
    for (file, content, expected) in [
        (".nvmrc", "# ours\nlts/iron", "node: \"20\""),
        (".python-version", "3.12.4\n3.11", "python: \"3.12.4\""),
        (".tool-versions", "nodejs 22\njava temurin-21.0.2+13", "java: \"21\""),
        ("mise.toml", "[tools]\nnode = {version = '24'}", "node: \"24\""),
        (".ruby-version", "ruby-3.3.1", "ruby: \"3.3.1\""),
        ("pyproject.toml", "[project]\nrequires-python = '>=3.12,<4'", "python: \">=3.12,<4\""),
        ("go.mod", "module a\ngo 1.24.1", "go: \">=1.24.1\""),
        ("pom.xml", "<java.version>1.8</java.version>", "java: \">=8\""),
        ("rust-toolchain.toml", "[toolchain]\nchannel = '1.90'", "rust: \"1.90\""),
        ("composer.json", r#"{"require": {"php": "^8.3"}}"#, "uses php ^8.3"),
    ] {
        let files = [
            PACKAGE,
            PROJECT,
            PYTEST,
            ("pom.xml", ""),
            ("Cargo.toml", ""),
            ("Gemfile", ""),
            ("spec/a_spec.rb", ""),
            (file, content),
        ];
        let proposal = of(&files);
        let Some((name, version)) = expected.split_once(": ") else {
            assert_shows(&proposal, &[expected]);
            continue;
        };
        assert_shows(&proposal, &[&format!("{name}: {file}")]);
        let mut settings = Settings::parse(proposal.render("").as_bytes()).unwrap();
        read_version_files(&mut settings, &|_| Ok(content.into()));
        assert_eq!(settings.tools[&Tool::from_key(name).unwrap()].to_string(), version.trim_matches('"'));
    }
}

#[test]
fn a_job_that_would_disturb_or_repeat_the_main_tests_is_left_out() {
    let package = (
        "package.json",
        r#"{"scripts": {"test": "node --import ./setup.js test.js", "test-old-deps": "node old/test.js"}}"#,
    );
    for (steps, expected) in [
        ("{run: cp .env.e2e .env}, {run: npx playwright test}", "job other: would overwrite"),
        ("{run: deno install}, {run: deno lint}", "job other: would overwrite"),
        ("{run: npm ci --omit=dev}, {run: npx eslint .}", "!--omit"),
        ("{run: npx eslint .}, {run: npm run test-old-deps}", "- npx eslint ."),
        ("{run: npm ci}, {run: cp .env.test .env}, {run: npx eslint .}", "- npx eslint ."),
    ] {
        let main = job(
            "strategy: {matrix: {target: [test, test-old-deps]}}, steps: [{run: npm ci}, {run: cp .env.test .env}, {run: 'npm run ${{ matrix.target }}'}]",
        );
        let ci = format!("{main}  other: {{steps: [{steps}]}}");
        assert_shows(
            &of(&[package, LOCK, (WORKFLOW, &ci)]),
            &[expected, "- cp .env.test .env", "!- npm run test-old-deps"],
        );
    }
}

#[test]
fn manifests_find_a_nested_django_project_and_a_front_end_beside_it() {
    let files = [
        ("requirements.txt", "django"),
        ("src/manage.py", ""),
        ("src/shop/tests.py", UNITTEST),
        ("package.json", r#"{"scripts": {"build": "vite build"}}"#),
    ];
    assert_shows(&of(&files), &["python src/manage.py test src", "- npm run build"]);
}

#[test]
fn a_matrix_over_the_operand_of_the_tests_gives_a_check_for_each() {
    let ci = job("strategy: {matrix: {a: [one, two]}}, steps: [{run: 'pytest ${{ matrix.a }}'}]");
    assert_shows(&of(&[PROJECT, PYTEST, (WORKFLOW, &ci)]), &["- pytest one", "- pytest two"]);
}

#[test]
fn an_unknown_command_of_a_setup_step_is_no_check() {
    for (name, is_setup) in
        [("Install Node.js", true), ("Setup the tools", true), ("Install and verify", false)]
    {
        for command in ["frob", "node -p 'frob(package)'"] {
            let ci = job(&format!(
                "steps: [{{name: {name}, run: \"echo a\\nif [ -d cache ]; then {command}; fi\"}}, {{run: pytest}}]"
            ));
            let tests_come_first = if is_setup { "checks: - pytest" } else { "!checks: - pytest" };
            assert_shows(&of(&[PROJECT, PYTEST, (WORKFLOW, &ci)]), &["frob", tests_come_first]);
        }
    }
}
