//! `run --continue` changes how a task goes on, and long waits reach its owner.

use stratavore_chaos::farm::text;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_stub::Fault;

use super::limits::expensive;
use super::{Night, TASK, plan, words};

#[test]
fn a_task_continues_with_another_model_a_fresh_conversation_or_a_plan() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    let farm = &night.farm;
    let last_request = || farm.stub.requests().pop().unwrap();
    farm.cli(&[
        "run",
        "--name",
        "a",
        "--model",
        "first",
        "run: touch made; echo old-$((6*7)) ;; say: The file is made.",
    ])
    .ok();
    farm.cli(&["run", "--continue", "a", "--model", "second", "Use tabs."]).ok();
    assert_eq!(last_request().model().as_deref(), Some("second"));
    assert!(last_request().body.contains("old-42"));

    farm.cli(&["run", "--continue", "a", "--fresh", "run: test -e made ;; say: It is still there."]).ok();
    let body = last_request().body;
    assert!(!body.contains("old-42"), "{body}");
    assert!(
        ["fresh conversation", "touch made", "Use tabs."].iter().all(|part| body.contains(part)),
        "{body}"
    );
    assert_eq!(last_request().model().as_deref(), Some("second"));
    assert!(farm.cli(&words("sessions show a --transcript")).ok().stdout.contains("The file is made."));

    // Only that one run begins afresh.
    farm.cli(&["run", "--continue", "a", "--plan", "say: I would rename it."]).exits(12);
    assert!(last_request().body.contains("It is still there."));

    // The approval names no step, so a later conversation needs the plan itself.
    farm.stub.teach("A better plan", "say: Step one is marzipan.");
    farm.cli(&["run", "--continue", "a", "A better plan, please."]).exits(12);
    let plan = text(&farm.session("a")["result"], "plan");
    farm.stub.teach("I approve your last plan", "say: I have begun.");
    farm.cli(&["run", "--continue", "a", "--approve", &plan]).ok();
    farm.cli(&words("run --continue a --fresh")).ok();
    farm.cli(&["run", "--continue", "a", "--fresh", "say: Done."]).ok();
    let body = last_request().body;
    assert!(body.contains("has approved this plan") && body.contains("marzipan"), "{body}");
    assert!(!body.contains("> Continue the task") && !body.contains("I approve"), "{body}");
}

#[test]
fn a_new_cost_limit_includes_what_was_spent_and_answers_the_question() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    let farm = &night.farm;
    night.run("a", "--max-cost 1", &expensive(&night, 1));
    farm.await_question("a", "limit of $1.00");
    farm.cli(&words("run --continue a --model other")).refused(5, &["still running"]);
    farm.cli(&words("run --continue a --max-cost 7.50")).ok().says(&["$7.50"]);
    farm.cli(&words("run --continue a --max-cost 9")).exits(2).says(&["has already finished"]);
    farm.cli(&words("run --continue a --max-cost 2 again")).exits(2).says(&["already spent"]);
    farm.cli(&["run", "-d", "--continue", "a", "--max-cost", "8", &expensive(&night, 3)]).ok();
    farm.await_question("a", "limit of $8.00");
}

#[test]
fn a_usage_limit_reaches_the_owner_and_can_be_retried_at_once() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    let farm = &night.farm;
    let header = "content-type: application/json\r\nretry-after: 345600";
    farm.stub.set_fault(Some(Fault::Instead {
        status: 429,
        header,
        body: r#"{"error": {"message": "Weekly limit."}}"#,
    }));
    night.run("a", "", TASK);
    let question = farm.await_question("a", "Weekly limit");
    night.await_notification("a", "type", "question.opened");
    assert_eq!(farm.stub.requests().len(), 1);
    farm.stub.set_fault(None);
    night.run("b", "", TASK);
    night.result("b", "succeeded");
    farm.cli(&["inbox", "answer", &question, "retry"]).ok();
    night.result("a", "succeeded");
}

#[test]
fn a_stopped_model_server_is_named_while_the_agent_retries() {
    let night = Night::start(SessionFarm::with_real_agents(plan(), 0), 1, &[]);
    night.farm.cli(&words("secrets remove CLAUDE_CODE_MAX_RETRIES")).ok();
    night.farm.cli(&words("providers set anthropic --url http://127.0.0.1:9 --no-key --no-test")).ok();
    night.run("a", "--agent claude", TASK);
    night.await_wait(
        "a",
        "is retrying a request, because the provider cannot be reached at http://127.0.0.1:9",
    );
}

#[test]
fn a_crashed_agent_is_started_again_but_not_for_ever() {
    let night = Night::start(SessionFarm::start(plan(), 0), 1, &[]);
    for (name, condition, outcome) in [("once", "test -e made", "succeeded"), ("always", "false", "failed")] {
        let task = format!("Crash {name}.");
        let script =
            format!("run: {condition} || {{ touch made; kill -ABRT $PPID; }} ;; say: It is written.");
        night.farm.stub.teach_task(&task, &script);
        night.run(name, "", &task);
        let result = night.result(name, outcome);
        assert_eq!(
            result["reason"].is_string() && text(&result, "reason").contains("ended early"),
            name == "always",
            "{result}"
        );
    }
}
