//! What a host makes of a setup task, and of the stored setup.

use stratavore_stub::Fault;

use super::{
    CI, LINT_JOB, REPAIR, SessionFarm, TIMEOUT, WORKFLOW, api, await_setup, eventually, laptop_farm, start,
    text, words,
};

/// Each installation leaves another stamp, and the test passes only if `MODE` is that of its own.
const STAMPED: &str = r#"mkdir -p .github/workflows; printf 'stamp\nnode_modules\n' >.gitignore; echo update-notifier=false >.npmrc
echo '{"name": "a", "scripts": {"postinstall": "date +%s%N >stamp", "test": "sh test.sh"}}' >package.json
echo '{"name": "a", "lockfileVersion": 3, "packages": {"": {"name": "a"}}}' >package-lock.json
echo 'test -s stamp && test "$MODE" = "$(cat stamp)" || { echo "MODE is not the stamp"; exit 1; }' >test.sh
printf 'on: pull_request\njobs: {test: {steps: [{run: npm ci --no-audit}, {run: npm test}]}}' >.github/workflows/ci.yml
git add .; git commit -qm application"#;
const USE_STAMP: &str = r#"run: sed -i "s/- npm test/- MODE=$(cat stamp) npm test/" .stratavore.yaml"#;

fn stamped_farm() -> SessionFarm {
    stratavore_needs::require_programs(&["npm"]);
    let farm = start();
    farm.repository();
    farm.laptop(STAMPED);
    farm
}

fn has_model_read(farm: &SessionFarm, text: &str) -> bool {
    farm.stub.requests().iter().any(|request| request.body.contains(text))
}

#[test]
fn the_proofs_the_repair_and_the_first_task_share_one_installation() {
    let farm = stamped_farm();
    farm.stub
        .teach(REPAIR, &format!("{USE_STAMP}; echo >>test.sh ;; run: stratavore-agent try ;; say: Done."));
    let first = farm
        .cli(&["run", "--project", "web", "run: sh test.sh; MODE=$(cat stamp) sh test.sh && touch new"])
        .ok();
    assert!(first.stdout.contains("MODE=") && first.stdout.contains("new"), "{first}");
    for seen in ["MODE is not the stamp", "have run here already", "the check has passed"] {
        assert!(has_model_read(&farm, seen), "{seen}");
    }
    let change = farm.cli(&words("sessions diff web-setup")).ok();
    assert!(change.stdout.contains("MODE=") && !change.stdout.contains("a/test.sh"), "{change}");
}

#[test]
fn a_repair_gets_the_downloads_of_a_failed_installation_and_passes_on_none_of_its_own() {
    let farm = stamped_farm();
    farm.laptop(
        r#"echo 'mkdir -p ~/.npm/_cacache; echo ${WHO:-proof} >>~/.npm/_cacache/seen; test -n "$READY" && cp ~/.npm/_cacache/seen stamp' >install.sh
echo '{"name": "a", "scripts": {"postinstall": "sh install.sh", "test": "sh test.sh"}}' >package.json
echo 'test "$(echo $(cat stamp))" = "proof proof"' >test.sh; git add .; git commit -qm installer"#,
    );
    let repair = [
        "run: sed -i 's/npm ci/READY=1 npm ci/' .stratavore.yaml",
        "run: WHO=agent stratavore-agent try -- 'echo cached: $(cat stamp).'",
        "run: cp .stratavore.yaml /tmp/own; sed -i 's/^  env:/&\\n    REGION: eu/' .stratavore.yaml; stratavore-agent try -- true; cp /tmp/own .stratavore.yaml",
    ];
    farm.stub.teach(REPAIR, &repair.join(" ;; "));
    farm.cli(&words("init --project web --yes")).ok().says(&["passed: npm test"]);
    for seen in ["cached: proof agent.", "so the proof will install everything again"] {
        assert!(has_model_read(&farm, seen), "{seen}");
    }
}

#[test]
fn a_lint_that_fails_without_any_change_does_not_undo_a_repair() {
    let farm = laptop_farm();
    let ci = "on: pull_request\njobs:\n  test:\n    steps: [{run: mkdir -p data}, {run: cp missing data/a}, {run: python3 -B -m unittest}]\n";
    std::fs::write(farm.work().join(WORKFLOW), [ci, LINT_JOB].concat()).unwrap();
    farm.laptop("touch BAD; echo data >.gitignore; git add .; git commit -qm lint");
    farm.stub.teach(REPAIR, "run: sed -i 's/cp missing/cp price/' .stratavore.yaml ;; say: Done.");
    farm.cli(&words("init --project web --yes")).ok().says(&["1 passed", "(sh lint.sh)", "does not run"]);
    assert!(has_model_read(&farm, "no file has passed yet"));
    let file = farm.laptop("cat .stratavore.yaml");
    assert!(file.contains("cp price") && file.contains("- suite: ci.yml, job lint (sh lint.sh)"), "{file}");
}

#[test]
fn the_environment_of_a_stored_setup_is_kept_warm() {
    let farm = stamped_farm();
    farm.laptop("echo 'test -s stamp' >test.sh; git commit -qam test");
    farm.cli(&["init", &super::move_to_origin(&farm)]).ok();
    farm.cli(&words("environments clear --project shop")).ok();
    farm.cli(&words("projects set shop --isolation sandbox --keep-warm 1")).ok();
    eventually("the base branch's environment", TIMEOUT, || {
        let listed = farm.cli(&["environments"]).ok();
        if listed.stdout.contains("npm ci") { Ok(()) } else { Err(listed) }
    });
    farm.cli(&["run", "--project", "shop", "run: touch new"]).ok();
    let log = farm.cli(&words("logs shop-1")).ok();
    assert!(!log.stdout.contains("building the environment"), "{log}");
}

#[test]
fn at_its_cost_limit_a_repair_is_proved_as_far_as_it_has_got() {
    let farm = stamped_farm();
    // Each request then costs dollars.
    farm.stub.set_fault(Some(Fault::Replace(
        "\"input_tokens\":",
        "\"cache_read_input_tokens\":10000000,\"input_tokens\":",
    )));
    farm.stub.teach(REPAIR, &format!("{USE_STAMP}{}", " ;; run: true".repeat(20)));
    farm.cli(&words("init --project web --yes --repair-limit 1"))
        .ok()
        .says(&["the coding agent was stopped", "passed: mode="]);
}

#[test]
fn a_task_changes_the_stored_setup_only_through_a_file_that_is_proved() {
    let farm = laptop_farm();
    let run = |task: &str| farm.cli(&["run", "--project", "web", task]);
    let first =
        run("run: test ! -e .stratavore.yaml && test -s /workspace/.agent/stored-setup.yaml && touch new")
            .ok();
    assert!(first.stdout.contains("(added)"), "{first}");
    let edit = |line: &str| {
        format!(
            "run: sed '0,/- python3 .*/s//&\\n    - {line}/' /workspace/.agent/stored-setup.yaml >.stratavore.yaml"
        )
    };
    let misspelt = run(&edit("sh lnit.sh")).exits(10);
    assert!(misspelt.stdout.contains("does not work as edited"), "{misspelt}");
    let weakened = run("run: echo 'checks: ls' >.stratavore.yaml; echo 2 >price").exits(10);
    assert!(weakened.stdout.contains("1 failed"), "{weakened}");
    let extended = run(&edit("sh lint.sh"));
    assert!(extended.stdout.contains("the edited .stratavore.yaml works"), "{extended}");
    assert!(!text(&await_setup(&api(&farm), "stored", "web-setup")["stored"], "text").contains("lint.sh"));
}

#[test]
fn an_update_tells_a_task_that_ci_has_changed() {
    let farm = laptop_farm();
    farm.cli(&words("init --project web")).ok();
    farm.laptop("git add .; git commit -qm setup");
    let first = farm.cli(&["run", "--project", "web", "--name", "early", "run: touch new"]).ok();
    assert!(!first.stdout.contains("out of date"), "{first}");
    std::fs::write(farm.work().join(WORKFLOW), [CI, LINT_JOB].concat()).unwrap();
    farm.laptop("git commit -qam lint");
    let updated = farm.cli(&words("sessions update early"));
    assert!(updated.stdout.contains("now runs `sh lint.sh`"), "{updated}");
}
