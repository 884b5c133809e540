//! Tests that a release's providers, test verdicts, waiting plans and cost questions keep working.

use std::path::Path;

use serde_json::json;
use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::farm::text;
use stratavore_chaos::release::stored::Stored;
use stratavore_chaos::release::unattended::{
    self, BROKEN, EXCUSED, EXPENSIVE, EXPENSIVE_PROMPT, MODEL, PLAN, PLANNED, PROVIDER_KEY, SHOWN, SUCCESSOR,
};
use stratavore_chaos::sessions::SessionFarm;
use stratavore_stub::Stub;

use super::automation::{assert_promises_kept, has_sandboxes};
use super::sessions::open_as_just_recorded;
use super::stored::{is_kept, items, shown};
use super::team::{named, read_json};

super::record_tests! {
    unattended_records:
    stored_tasks_are_shown_as_recorded_and_continue_before_finalize,
    stored_tasks_continue_after_finalize,
}

#[test]
fn everything_that_a_release_has_promised_of_unattended_tasks_is_there() {
    let farm = unattended::found(&Binaries::locate());
    if has_sandboxes(&farm) {
        assert_promises_kept(unattended::run(farm), unattended::DIRECTORY);
    }
}

/// Starts the node, and a stub that accepts only what the stored provider says.
fn start(record: &Path) -> Stored {
    stratavore_needs::require_programs(&["node"]);
    let mut stored = open_as_just_recorded(record);
    let url = text(&shown(&stored.farm, "providers.json")[0], "url");
    stored.farm.stub = Stub::start_at(url.split('/').nth(2).unwrap().parse().unwrap()).unwrap();
    stored.farm.stub.accept_only_key(PROVIDER_KEY);
    stored.farm.stub.accept_only_model(MODEL);
    stored.start_nodes("");
    stored
}

fn stored_tasks_are_shown_as_recorded_and_continue_before_finalize(record: &Path) {
    let mut stored = start(record);
    let farm = &mut stored.farm;
    let then = read_json(&record.join("export.json"));
    let now = farm.cli_until_ok(&["cluster", "export"]).json();
    for table in ["projects", "sessions", "secrets", "questions", "spending"] {
        assert!(then["tables"][table][0].is_object(), "{table}");
        is_kept(&then["tables"][table], &now["tables"][table], table);
    }
    for (file, command) in SHOWN {
        let now = farm.cli_until_ok(&Vec::from_iter(command.split(' ').chain(["-o", "json"])));
        assert!(!items(&now.stdout).is_empty(), "{file}");
        let mut then = read_json(&farm.path(file));
        if file == "prices.json" {
            // The recorded cluster uses the built-in list, which each release updates. No model may lose its price.
            let models = then["micro_usd_per_million_tokens"].as_object().unwrap().keys();
            let models = serde_json::Map::from_iter(models.map(|name| (name.clone(), serde_json::json!({}))));
            assert!(
                models.keys().all(|name| now.json()["micro_usd_per_million_tokens"][name]["input"].is_u64())
            );
            then = serde_json::json!({"micro_usd_per_million_tokens": models});
        }
        if file == "sessions.json" {
            super::stored::correct_statuses(then["items"].as_array_mut().unwrap());
        }
        is_kept(&then, &now.json(), file);
    }
    assert_tasks_continue(farm);
}

fn stored_tasks_continue_after_finalize(record: &Path) {
    let mut stored = start(record);
    stored.farm.cli_until_ok(&["cluster", "finalize"]);
    assert_tasks_continue(&mut stored.farm);
}

fn assert_tasks_continue(farm: &mut SessionFarm) {
    assert_verdicts_are_shown(farm);
    farm.start_agent(0);
    if has_sandboxes(farm) {
        assert_plan_can_be_approved(farm);
        assert_cost_limit_can_be_raised(farm);
        farm.cli(&["run", "--continue", BROKEN, "run: echo two four >>app"]).ok();
        assert_eq!(farm.session(BROKEN)["result"]["tests"][0]["verdicts"], json!({"known_failure": 1}));
    }
}

fn assert_verdicts_are_shown(farm: &SessionFarm) {
    for (name, code, verdict, test) in [(BROKEN, 10, "regression", "two"), (EXCUSED, 0, "flaky", "timing")] {
        assert_eq!(
            farm.session(name)["result"]["tests"][0]["verdicts"],
            json!({verdict: 1, "known_failure": 1})
        );
        let screen = farm.cli(&["run", "--continue", name]).exits(code).stdout;
        assert!(screen.lines().any(|line| line.contains(verdict) && line.contains(test)), "{screen}");
    }
}

fn assert_plan_can_be_approved(farm: &SessionFarm) {
    let plan = text(&named(shown(farm, "sessions.json"), PLANNED)["result"], "plan");
    assert!(farm.cli(&["run", "--continue", PLANNED]).exits(12).stdout.contains(PLAN));
    assert_eq!(farm.session(SUCCESSOR)["state"], "pending");
    farm.stub.teach("I approve your last plan", "run: echo $COLOUR >made");
    farm.cli(&["run", "--continue", PLANNED, "--approve", &plan]).ok();
    assert!(farm.request_with("I approve your last plan").contains(PLAN));
    assert!(farm.cli(&["sessions", "diff", PLANNED]).ok().stdout.contains("+green"));
    farm.cli(&["wait", SUCCESSOR, "--propagate-exit"]).ok();
}

fn assert_cost_limit_can_be_raised(farm: &SessionFarm) {
    assert!(farm.stub.requests().iter().all(|request| !request.body.contains(EXPENSIVE_PROMPT)));
    farm.stub.teach_task(EXPENSIVE_PROMPT, "run: echo banana >after");
    let question = text(&shown(farm, "inbox.json")[0], "id");
    farm.cli(&["inbox", "answer", &question, "continue"]).ok();
    farm.await_session(EXPENSIVE, "successful", |session| session["result"]["outcome"] == "succeeded");
    let diff = farm.cli(&["sessions", "diff", EXPENSIVE]).ok().stdout;
    assert!(diff.contains("+apricot") && diff.contains("+banana"), "{diff}");
}
