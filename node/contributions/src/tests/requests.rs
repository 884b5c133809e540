use serde_json::json;
use stratavore_forge::{EventKind, PullRequest, Thread, ThreadId};
use stratavore_journal::publishing::RULE_MARK;

use super::{Outcome, Scene, comment, told, turn};
use crate::events::command::rules;
use crate::messages::for_forge::description;
use crate::referred::Threads;

fn on_their_pull_request() -> Scene {
    let request = PullRequest {
        head: "c1".into(),
        branch: "theirs".into(),
        base: "main".into(),
        ..PullRequest::default()
    };
    let thread = Thread {
        id: ThreadId::pull_request(2),
        url: "u".into(),
        pull_request: Some(request),
        ..Thread::default()
    };
    Scene { thread, ..Scene::new() }
}

#[test]
fn only_a_writers_standing_request_for_the_bots_review_begins_one() {
    let [asks, takes_back] =
        [EventKind::ReviewRequested, EventKind::ReviewRequestRemoved].map(|kind| kind("bot".into()));
    for (events, begins) in [
        (vec![("writer", asks.clone())], true),
        (vec![("writer", asks.clone()), ("writer", takes_back.clone()), ("owner", asks.clone())], true),
        (vec![("writer", asks.clone()), ("writer", takes_back)], false),
        (vec![("reader", asks.clone())], false),
        (vec![("bot", asks)], false),
        (vec![("writer", EventKind::ReviewRequested("owner".into()))], false),
    ] {
        let mut scene = on_their_pull_request();
        for (login, kind) in &events {
            scene.add(login, kind.clone());
        }
        assert_eq!(scene.reader().begins_work(), begins, "{events:?}");
        assert_eq!(scene.reader().admitted().count(), usize::from(begins), "{events:?}");
    }
}

#[test]
fn a_review_never_hides_that_the_checks_have_not_run() {
    let mut scene = on_their_pull_request();
    assert!(
        told(&scene.act("writer", EventKind::ReviewRequested("bot".into()))).contains("requests your review")
    );
    assert!(scene.row.commit_rules(&scene.setting).reviews);
    scene.end_turn(Outcome::Empty, turn("Fine.", json!({"kind": "review"})));
    assert!(scene.comments[0].contains("checks were not run"), "{:?}", scene.comments);
    scene.act("writer", comment("@bot what is this for"));
    assert!(!scene.row.commit_rules(&scene.setting).reviews);
}

#[test]
fn a_rule_is_what_follows_a_mention_and_remember() {
    for (text, expected) in [
        ("@bot remember: use `_x`\nfor state\n\nThanks.", vec!["use `_x` for state"]),
        ("Bad name. @Bot please remember this", vec!["this"]),
        ("@bot remember a\n@bot remember b", vec!["a", "b"]),
        ("@bot remember why we did it?", vec![]),
        ("> @bot remember a\n\n@bot I remember that", vec![]),
        ("@bot look\n\n```\n\n@bot remember a\n\n```", vec![]),
    ] {
        assert_eq!(rules(text, "bot"), expected, "{text}");
    }
    let orders = Scene::with_pull_request().act("writer", comment("@bot remember: be brief"));
    assert!(told(&orders).contains(&format!("\n{RULE_MARK} be brief")));
}

#[test]
fn a_pull_request_closes_what_its_task_was_to_settle_and_nothing_else() {
    let thread = |id, closes| json!({"id": id, "closes": closes, "admitted": {"digest": "", "at": 0}});
    let threads = json!([thread("#1", true), thread("#7", true), thread("#8", false)]).to_string();
    for (closes_issue, expected) in [
        (true, "Closes #1.\n\nCloses #7.\n\nRefers to #8."),
        (false, "Part of #1.\n\nPart of #7.\n\nRefers to #8."),
    ] {
        let mut scene = Scene::labelled();
        scene.session().threads = Threads::of_spec(&threads);
        scene.step();
        let statement = json!({"description": "Made.\nFixes #7", "closes_issue": closes_issue});
        scene.end_turn(Outcome::Published("c1".into()), turn("Made.", statement));
        assert_eq!(description(&scene.row, &scene.setting), Some(format!("Made.\n\n{expected}")));
    }
}
