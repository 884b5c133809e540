//! Budgets bind tasks whose requests no proxy can hold back.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};

use super::{events, farm_with_real_agents, run, set_budget};

fn launch(farm: &SessionFarm, name: &str, flags: &[&str], prompt: &str) {
    drop(farm.launch(
        "web",
        &[&["--name", name, "--isolation=process"], flags].concat(),
        &[&CLAUDE[..], &["-p", prompt]].concat(),
    ));
}

fn await_parked(farm: &SessionFarm, name: &str) {
    farm.await_session(name, "parked", |session| session["state"] == "parked");
}

fn await_success(farm: &SessionFarm, name: &str) -> serde_json::Value {
    let session = farm.await_session(name, "resting", |session| session["state"] == "resting");
    farm.cli(&["wait", name]).ok();
    session
}

fn tasks_wait_for_the_budget_and_then_finish(farm: &SessionFarm) {
    set_budget(farm, 10, "");
    launch(
        farm,
        "long",
        &["--from", ".", "--check", "touch checked"],
        "run: tail -f /dev/null ;; say: never",
    );
    launch(farm, "next", &["--after", "long"], "say: followed");
    await_parked(farm, "long");
    let requests = farm.stub.requests().len();
    launch(farm, "late", &["--from", "."], "say: one answer");
    await_parked(farm, "late");
    run(farm, "wait long --timeout 1s").exits(8);
    assert_eq!(farm.session("next")["state"], "pending");
    assert_eq!(farm.stub.requests().len(), requests);

    set_budget(farm, 100_000_000, "");
    await_success(farm, "long");
    assert!(farm.request_with("Continue.").contains("say: never"));
    farm.beside("long", "test -e checked");
    assert_eq!(await_success(farm, "late")["last_sentence"], "one answer");
    await_success(farm, "next");
}

fn farm_without_proxy() -> SessionFarm {
    let mut farm = farm_with_real_agents(Plan::default(), 0);
    farm.environment.push(("STRATAVORE_AGENT__MODEL_PROXY".into(), "off".into()));
    farm.add_host();
    farm.environment.pop();
    farm
}

#[test]
fn tasks_on_a_host_without_the_proxy_are_parked_and_go_on_as_tasks() {
    tasks_wait_for_the_budget_and_then_finish(&farm_without_proxy());
}

#[test]
fn tasks_on_foundry_are_parked_and_go_on_as_tasks() {
    let farm = farm_with_real_agents(Plan::default(), 1);
    farm.secret("CLAUDE_CODE_USE_FOUNDRY", "1");
    farm.secret("ANTHROPIC_FOUNDRY_BASE_URL", &farm.stub.url());
    farm.secret("ANTHROPIC_FOUNDRY_API_KEY", "made-up-foundry-key");
    tasks_wait_for_the_budget_and_then_finish(&farm);
}

#[test]
fn a_task_that_is_parked_by_its_last_answer_is_still_checked() {
    let farm = farm_without_proxy();
    set_budget(&farm, 10, "");
    let check = "until test -e go; do sleep 0.1; done; touch checked";
    launch(&farm, "task", &["--from", ".", "--check", check], "say: all done");
    await_parked(&farm, "task");
    eventually_true("the task to be stored", TIMEOUT, || events(&farm, "session.stored") == 1);
    farm.beside("task", "touch go");
    set_budget(&farm, 100_000_000, "");
    await_success(&farm, "task");
    farm.beside("task", "test -e checked");
}
