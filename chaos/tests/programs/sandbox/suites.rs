//! Tests that every gate of CI runs or is waived by name, also after CI has changed, and how `init` repairs a draft that leaves one out.

use stratavore_needs as needs;

use super::languages::Channel;
use super::{Farm, words};

const APPLICATION: &str = r#"mkdir -p .github/workflows client server; printf '__pycache__\nmade\n' >.gitignore
printf 'import unittest\nclass T(unittest.TestCase):\n  def test_it(self): pass\n' >client/test_a.py
printf 'import os, unittest\nclass T(unittest.TestCase):\n  def test_it(self): assert os.path.exists("made")\n' >server/test_a.py
cat >.github/workflows/ci.yml <<'END'
on: pull_request
jobs:
  client:
    steps: [{run: python3 -m unittest discover client}]
  server:
    services: {search: {image: 'elasticsearch:8'}}
    steps: [{run: python3 -m unittest discover server}]
END
git add .; git commit -qm application"#;
const SERVER: &str = "ci.yml, job server";

#[test]
fn a_suite_that_does_not_run_is_in_every_result_and_only_a_person_waives_it() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop(APPLICATION);
    farm.cli(&words("init --project web --yes --no-repair")).ok().says(&[
        "needs the service search, and the project's sandboxes have no docker",
        "--waive 'ci.yml, job server'",
    ]);
    farm.laptop("git add .; git commit -qm ready");
    let run = |task: &str| farm.cli(&["run", "--project", "web", task]).ok().stdout;
    let own_waiver = format!("run: sed -i 's/^checks:/&\\n  waived: [\"{SERVER}\"]/' .stratavore.yaml");
    for task in ["run: touch new", &own_waiver] {
        let shown = run(task);
        assert!(shown.contains(&format!("1 gate of CI does not run: `{SERVER}`")), "{shown}");
    }
    farm.cli(&["init", "--project", "web", "--waive", SERVER]).ok();
    let shown = run("run: touch new");
    assert!(shown.contains(&format!("not run: {SERVER}")) && !shown.contains("warning"), "{shown}");
}

#[test]
fn a_repair_accounts_for_every_suite_and_can_try_its_draft() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop(APPLICATION);
    let client = "- python3 -m unittest discover client";
    let repair = |checks: &str| {
        farm.laptop("rm -f .stratavore.yaml");
        let file = format!(
            "workspace: {{setup: touch made}}\\nchecks:\\n  commands:\\n  {client}\\n  {checks}\\n#%s"
        );
        let script = format!(
            "run: printf '{file}' $(date +%N) >.stratavore.yaml; stratavore-agent try ;; say: It needs no search."
        );
        farm.stub.teach("Repair .stratavore.yaml", &script);
        farm.cli(&words("init --project web --yes --repair --repair-limit 2")).ok()
    };
    for (checks, cause) in [
        ("", "no check named"),
        (
            r#"- {name: "ci.yml, job server", run: python3 -m unittest discover .github || true}"#,
            "no check named",
        ),
        (r#"not_run: ["ci.yml, job server"]\n  waived: ["ci.yml, job server"]"#, "it changes more than"),
    ] {
        repair(checks).says(&[cause, "the file from before it is used", "does not run, so a task can break"]);
    }
    let ran = repair(r#"- {name: "ci.yml, job server", run: python3 -m unittest discover server}"#);
    let ran = ran.says(&[
        "for at most $2.00",
        "| it needs no search.",
        "ci.yml, job server: not run -> 1 test",
        "all tests that pass: 1 -> 2",
    ]);
    assert!(!ran.stderr.contains("does not run, so"), "{ran}");
    let request = farm.request_with("tests: 1 passed, 0 failed");
    assert!(
        request.contains("- .github/workflows/ci.yml") && request.contains("the service search"),
        "{request}"
    );
}

#[test]
fn a_broken_setup_does_not_run_again_for_its_repair() {
    let Some(farm) = Farm::start(1) else { return };
    let seen = farm.web_server(80);
    farm.laptop("echo 'test -e README' >test.sh; git add .; git commit -qm test");
    farm.laptop("printf 'workspace: {setup: curl -s listed.test/setup; false}\\nchecks: sh test.sh' >.stratavore.yaml");
    farm.stub.teach("Repair .stratavore.yaml", "run: echo 'checks: sh test.sh' >.stratavore.yaml");
    farm.cli(&words("init --project web --yes --repair --allow listed.test")).ok();
    assert_eq!(seen.lock().matches("GET ").count(), 1);
}

#[test]
fn tests_that_lack_their_database_never_become_known_failures() {
    let Some(farm) = Farm::start(1) else { return };
    let test = r#"import unittest\nclass T(unittest.TestCase):\n  def test_ok(self): pass\n  def test_db(self): raise OSError("connect ECONNREFUSED 127.0.0.1:5432")\n"#;
    farm.laptop(&format!(
        "printf '{test}' >test_a.py; echo 'checks: python3 -B -m unittest' >.stratavore.yaml"
    ));
    let ran = farm
        .cli(&words("init --project web --record-failures"))
        .exits(1)
        .says(&["cannot reach postgres on port 5432"]);
    assert!(!ran.stderr.contains("already fail"), "{ran}");
}

#[test]
fn generated_files_pass_the_repositorys_formatter() {
    let modules = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/ui/node_modules/prettier");
    needs::require_programs(&["node"]);
    let Some(farm) = Farm::start(1) else { return };
    let script = r#"echo node_modules >.gitignore; printf "vendor\n*.json" >.prettierignore; echo 'singleQuote: true' >.prettierrc; mkdir -p .github/workflows
echo '{ "scripts": { "test": "node --test" } }' >package.json; echo "require('node:test')('a', () => {});" >a.test.js
cat >.github/workflows/ci.yml <<'END'
on: pull_request
jobs:
  test:
    steps:
      - run: mkdir -p node_modules/.bin
      - run: ln -s ../../vendor/bin/prettier.cjs node_modules/.bin/prettier
      - run: node_modules/.bin/prettier --check .
      - run: npm test
END
git add .; git commit -qm application"#;
    farm.laptop(&format!("cp -rL {} vendor\n{script}", modules.display()));
    farm.cli(&words("init --project web --yes")).ok().says(&["passed: node_modules/.bin/prettier --check ."]);
    farm.laptop(
        "grep -q \"CI: 'true'\" .stratavore.yaml; node vendor/bin/prettier.cjs --check .stratavore.yaml",
    );
}

#[test]
fn a_repair_names_the_checks_that_it_has_removed() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop("echo 'test -e README' >test.sh; git add .; git commit -qm test");
    farm.laptop("echo 'checks: [sh test.sh, ruff check --no-such-option]' >.stratavore.yaml");
    farm.stub.teach("Repair .stratavore.yaml", "run: echo 'checks: sh test.sh' >.stratavore.yaml");
    farm.cli(&words("init --project web --yes --repair"))
        .ok()
        .says(&["has removed or changed these checks: ruff check --no-such-option\n"]);
}

#[test]
fn a_proven_draft_outlasts_a_stopped_repair() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop(APPLICATION);
    farm.stub.teach("Repair .stratavore.yaml", "run: echo 'checks: exit 1' >.stratavore.yaml; sleep 600");
    let mut terminal = farm.terminal(&words("init --project web --yes"), 200, 200);
    terminal.shows("sleep 600");
    farm.cli(&words("kill web-setup")).ok();
    terminal.shows("wrote .stratavore.yaml");
    assert_eq!(terminal.wait().code(), Some(0));
    farm.laptop("grep -q 'discover client' .stratavore.yaml");
}

const SHOP: &str = r#"mkdir -p .github/workflows; echo 'lts/*' >.nvmrc; echo 1 >price; echo update-notifier=false >.npmrc
echo '{"scripts": {"test": "node --test unit.js", "test:contract": "node --test contract.js"}}' >package.json
echo "require('node:test')('unit', () => {})" >unit.js
echo "require('node:test')('price', () => require('assert').equal(require('fs').readFileSync('price'), 1))" >contract.js
cat >.github/workflows/ci.yml <<'END'
on: pull_request
jobs:
  test:
    steps: [{uses: actions/setup-node@v4, with: {node-version-file: .nvmrc}}, {run: npm test}]
END
git add .; git commit -qm application"#;

#[test]
fn the_file_follows_ci_and_the_version_file() {
    needs::require_programs(&["node"]);
    let Some(farm) = Farm::start(1) else { return };
    let _channel = Channel::start(&farm, None);
    farm.cli(&words("projects set web --evidence=false")).ok();
    farm.laptop(SHOP);
    farm.cli(&words("init --project web --yes")).ok().says(&["node: .nvmrc", "using node.js"]);
    farm.laptop("sed -i '0,/- npm test/s//- TZ=UTC npm test # ours/' .stratavore.yaml; git add .; git commit -qm ready");
    let run = |task: &str| farm.cli(&["run", "--project", "web", task]);

    farm.laptop(r"printf '\357\273\277# new\r\nv98\r\n' >.nvmrc; echo '# why' >>.github/workflows/ci.yml; git commit -qam node");
    let newer = run("run: node -v >version-$(node -v)");
    assert!(newer.stdout.contains("version-98.1.0") && !newer.stdout.contains("out of date"), "{newer}");
    // That Node.js can only print its version.
    farm.laptop("git checkout HEAD~ .nvmrc");

    let jobs = r"  contract: {steps: [run: 'npm run test:contract']}\n  lint: {steps: [run: sh lint.sh]}\n";
    farm.laptop(&format!(
        "printf \"{jobs}\" >>.github/workflows/ci.yml; echo false >lint.sh; git add .; git commit -qm jobs"
    ));
    let stale = run("run: echo 2 >price");
    for part in ["is out of date", "ci.yml now runs `npm run test:contract`", "run `stratavore init`"] {
        assert!(stale.stdout.contains(part), "{stale}");
    }

    farm.cli(&words("init --project web")).exits(5).says(&["is out of date", "init --yes"]);
    let ran = farm
        .cli(&words("init --project web --yes --no-repair"))
        .ok()
        .says(&["listed as not run", "--repair or --waive"]);
    assert!(ran.stdout.contains("wrote .stratavore.yaml"), "{ran}");
    farm.laptop("grep -q 'TZ=UTC npm test # ours' .stratavore.yaml; git commit -qam current");
    let broken = run("run: echo 2 >price");
    assert!(broken.code != Some(0) && broken.stdout.contains("1 failed"), "{broken}");
    assert!(broken.stdout.contains("1 gate of CI does not run: `ci.yml, job lint (sh lint.sh)`"), "{broken}");
    assert!(!broken.stdout.contains("out of date"), "{broken}");

    farm.laptop("echo newest >.nvmrc; git commit -qam typo");
    let unknown = run("run: touch new");
    assert!(unknown.stdout.contains(".nvmrc: cannot use `newest`"), "{unknown}");
}
