//! A comment and an interrupt reach the run that the forge has started.

use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::{Kind, TestForge};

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
fn a_comment_during_the_checks_does_not_replace_the_answer_to_the_issue() {
    let files = [(".stratavore.yaml", "project: {name: web}\nchecks: 'test ! -e slow || sleep 1000'\n")];
    let farm =
        ForgeFarm::start(SessionFarm::start(Plan::default(), 1), TestForge::start(Kind::Gitea), &files);
    let (issue, name) = farm.assign("Lists crash", "run: touch slow ;; say: Lists work now.");
    farm.await_session(&name, "checking", |session| session["checks"]["state"] == "running");
    mention(&farm, issue, "rename it", "run: mv slow fast ;; say: It is renamed.");
    let pull = farm.await_ready(&name);
    assert!(
        pull.body.contains("Lists work now.\n\nAfter a later comment:\n\nIt is renamed."),
        "{}",
        pull.body
    );
}
