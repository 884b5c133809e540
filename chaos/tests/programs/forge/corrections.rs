//! A comment and an interrupt reach the run that the forge has started.

use serde_json::json;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::forge::team::state;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_test_forge::{Kind, ReviewState, TestForge};

use super::mention;
use crate::sessions::corrections::UNTIL_HELD;

#[test]
fn s11_a_comment_joins_the_running_turn_and_an_interrupt_leaves_no_pull_request_stuck() {
    let files = [(".stratavore.yaml", "project: {name: web}\nchecks: 'true'\n")];
    let farm =
        ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(Kind::Gitea), &files);
    let (issue, name) = farm.assign("Lists crash", &format!("run: echo one >one; {UNTIL_HELD}"));
    farm.request_with("Lists crash");
    mention(&farm, issue, "wrong file", "run: echo two >two; echo began-$((1 + 1)) ;; run: sleep 1000");
    assert_eq!(farm.request_with("began-2").matches("wrong file").count(), 1);
    assert_eq!(farm.session(&name)["turns"], 0);
    farm.cli(&["run", "-c", &name, "-d", "--interrupt", "run: echo three >three"]).ok();
    let pull = farm.await_ready(&name);
    for file in ["one", "two", "three"] {
        assert_eq!(farm.repo.file(&pull.branch, file).unwrap().trim(), file);
    }
}

#[test]
fn a_message_during_the_checks_does_not_replace_the_answer_on_the_forge() {
    let files = [(".stratavore.yaml", "project: {name: web}\nchecks: 'test ! -e slow || sleep 1000'\n")];
    let farm =
        ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(Kind::Gitea), &files);
    let (issue, name) = farm.assign("Lists crash", "run: touch slow ;; say: Lists work now.");
    let await_checks = |answer: &str| {
        farm.await_session(&name, "checking", |session| {
            session["checks"]["state"] == "running" && session["last_sentence"] == answer
        })
    };
    await_checks("Lists work now.");
    mention(&farm, issue, "rename it", "run: mv slow fast ;; say: It is renamed.");
    let pull = farm.await_ready(&name);
    let report = "Lists work now.\n\nAfter a later comment:\n\nIt is renamed.";
    assert!(pull.body.contains(report), "{}", pull.body);

    mention(&farm, pull.number, "and the maps", "run: touch slow ;; say: Maps work now.");
    await_checks("Maps work now.");
    farm.cli(&["run", "-c", &name, "-d", "run: mv slow quick ;; say: It is quick."]).ok();
    let reply = farm.await_comment(pull.number, "It is quick.");
    assert!(reply.contains("Maps work now.\n\nAfter a later message:\n\nIt is quick."), "{reply}");
    assert!(!reply.contains("Lists work now."), "{reply}");
}

/// The comment comes with the review or with the first tool call, depending on whether it is passed on before the run begins.
#[test]
fn a_review_and_a_comment_for_a_queued_run_both_reach_the_model_and_are_both_answered() {
    let farm = super::farm(Kind::Gitea);
    let (_, name) = farm.assign("Plant a garden", "run: echo rhubarb >plants ;; say: Rhubarb is planted.");
    let pull = farm.await_ready(&name);
    farm.line("hosts cordon host-0");
    let remarks = [("plants", 1, "add sorrel")];
    farm.repo.review("writer", pull.number, ReviewState::ChangesRequested, "Nearly.", &remarks);
    farm.await_pull(&name, "working", "the session waits");

    let thread = farm.repo.line_comments(pull.number)[0].1.id;
    let stated = state(json!({"replies": [{"thread": thread, "body": "Sorrel is there now."}]}));
    let sorrel = "run: echo sorrel >>plants";
    let quince = format!("run: echo quince >>plants ;; {stated} ;; say: Both are planted.");
    farm.stub.teach("add sorrel", &format!("{sorrel}; {UNTIL_HELD}"));
    let comment = mention(&farm, pull.number, "add quince", &quince);
    farm.stub.teach("\n\n[Stratavore] This has come while", &format!("{sorrel} ;; {quince}"));
    eventually_true("a reaction", TIMEOUT, || farm.repo.reactions(comment) == ["bot"]);
    farm.line("hosts uncordon host-0");

    let reply = farm.await_comment(pull.number, "Both are planted.");
    assert!(!reply.contains("Rhubarb is planted."), "{reply}");
    let request = farm.request_with("add quince");
    let counts = ["> add sorrel", "add quince", "answer both"].map(|words| request.matches(words).count());
    assert_eq!(counts, [1; 3], "{request}");
    assert_eq!(farm.repo.file(&pull.branch, "plants").unwrap(), "rhubarb\nsorrel\nquince\n");
    farm.await_ready(&name);
    let lines = farm.repo.line_comments(pull.number);
    assert!(
        matches!(&lines[..], [_, (_, reply)] if reply.body.starts_with("Sorrel is there now.")),
        "{lines:?}"
    );
    assert_eq!(farm.session(&name)["turns"], 2);
}
