//! Tests of preemption to free capacity for waiting runners.

use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};

use super::{await_parked, farm, reasons, shows};

fn await_explanation(farm: &SessionFarm, runner: &str, words: &str) {
    eventually(words, TIMEOUT, || {
        let ran = farm.cli(&["explain", runner]);
        if ran.stdout.contains(words) { Ok(()) } else { Err(ran) }
    });
}

#[test]
fn a_higher_priority_parks_a_session_after_its_turn_and_never_one_that_somebody_is_attached_to() {
    let farm = farm(Plan::default().slots(3), 1);
    let plain = farm.running("web", &["--priority=-9", "--name=plain"], &["sleep", "1000"]);
    let [busy, attached] = ["busy", "attached"].map(|name| farm.chat(&["--name", name]));
    let terminal = farm.terminal(&["attach", &attached], 24, 100);
    terminal.type_bytes(b"say: I am here\r");
    farm.await_turn(&attached, 1);
    farm.say(&busy, "run: until [ -e ~/go ]; do sleep 0.1; done; echo once >>file ;; say: finished");
    farm.request_with("echo once");

    let equal = text(&farm.launch("web", &["--name=equal"], &["sleep", "1000"]), "id");
    let urgent = text(&farm.launch("web", &["--priority=5", "--name=urgent"], &["sleep", "1000"]), "id");
    await_explanation(&farm, "urgent", "busy on host-0 is to be parked for it between turns");
    farm.put("go", "");
    farm.await_runner(&urgent, "running");
    assert_eq!(await_parked(&farm, &busy), "preempted for urgent");
    assert_eq!(farm.await_turn(&busy, 1)["last_sentence"], "finished");
    for command in [&["runners"][..], &["sessions"], &["describe", &busy], &["explain", &busy]] {
        shows(&farm, command, &["parked", "preempted for urgent"]);
    }
    farm.cli(&["send", &busy, "say: again\n"]).ok();

    assert_eq!(farm.runner(&equal)["state"], "pending");
    farm.cli(&["kill", "equal", "urgent"]).ok();
    assert_eq!(farm.await_turn(&busy, 2)["turns"], 2);
    assert!(farm.request_with("say: again").contains("finished"));
    assert_eq!(farm.beside(&busy, "cat file"), "once\n");
    assert_eq!(reasons(&farm, "runner.parked"), ["preempted for urgent"]);
    assert_eq!(farm.runner(&plain)["restarts"], 0);
}

#[test]
fn a_task_out_of_budget_yields_its_slot_to_any_priority_and_finishes_when_the_budget_is_raised() {
    let farm = farm(Plan::default().slots(1), 1);
    let budget = |amount| farm.cli(&["budget", "set", "--scope=project:web", "monthly", amount]).ok();
    budget("100");
    let command = [&CLAUDE[..], &["-p", "say: finished"]].concat();
    let task =
        farm.running("web", &["--from", ".", "--priority=9", "--name=task", "--isolation=process"], &command);
    farm.await_session("task", "parked", |it| it["state"] == "parked");
    assert_eq!(farm.runner(&task)["state"], "running", "no other runner needs its slot");

    farm.project("other");
    let low = farm.running("other", &["--priority=-9"], &["sleep", "1000"]);
    assert!(await_parked(&farm, "task").contains("budget of 100 tokens (project:web)"));
    assert_eq!(farm.runner(&task)["reason"], "budget");
    farm.cli(&["kill", &low]).ok();
    farm.await_runner(&low, "terminated");
    // The parked task has a higher priority than this runner, but must not block it.
    let behind = farm.launch("other", &["--priority=-9"], &["true"]);
    farm.await_runner(&text(&behind, "id"), "terminated");
    shows(&farm, &["explain", "task"], &["parked: budget", "budget set"]);
    assert_eq!((farm.runner(&task)["restarts"].as_u64(), farm.stub.requests().len()), (Some(1), 0));

    budget("10M");
    assert!(farm.request_with("Continue.").contains("say: finished"));
    farm.await_session("task", "done", |it| it["state"] == "resting");
    assert_eq!(farm.runner(&task)["exit"]["code"], 0);
    farm.exact_bill("project");
}
