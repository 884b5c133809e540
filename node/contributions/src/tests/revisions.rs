//! When a session has new work to publish, also after a leader of release 0.6.0 has written the notes.

use serde_json::{Value, json};
use stratavore_model::RunnerId;
use stratavore_model::session::change::CheckStatus;

use super::Scene;
use crate::contribution::ObstacleKind;
use crate::readiness::PushedChecks;
use crate::results::Outcome;
use crate::{Activity, Files, Notes, Orders, Session, Turn};

fn files(tree: &str, base: &str) -> Option<Files> {
    Some(Files { tree: tree.into(), base: Some(base.into()) })
}

fn ended() -> Session {
    Session { turns: 1, activity: Activity::Done, files: files("t1", "b1"), ..Session::default() }
}

fn accepted() -> Session {
    Session { is_accepted: true, ..ended() }
}

/// What release 0.6.0 writes back after it has read these notes. It drops the fields that it does not know.
fn through_older_leader(notes: &Notes) -> Value {
    let mut json: Value = notes.to_json().parse().unwrap();
    assert_eq!(json["version"], 2);
    json.as_object_mut()
        .unwrap()
        .retain(|name, _| !["examined_revision", "pushed_checks"].contains(&&**name));
    if let Some(obstacle) = json["obstacle"].as_object_mut() {
        obstacle.remove("revision");
    }
    json
}

#[test]
fn only_a_run_or_a_persons_decision_makes_new_work() {
    let idle = || Session { is_live: true, activity: Activity::Idle { takes_messages: true }, ..ended() };
    let planned = |id: &str| Session { plan: Some(id.into()), ..ended() };
    // The session that was examined, the session now, whether that is new work, and whether anything is left unpublished.
    for (then, now, is_new, has_more) in [
        (ended(), ended(), false, false),
        (ended(), Session { turns: 2, ..ended() }, true, true),
        (idle(), ended(), true, true),
        (idle(), Session { files: files("t2", "b1"), ..idle() }, false, false),
        (ended(), Session { files: files("t2", "b1"), ..ended() }, false, true),
        (ended(), Session { files: None, ..ended() }, false, false),
        (ended(), accepted(), true, true),
        (accepted(), accepted(), false, false),
        (accepted(), Session { files: files("t2", "b1"), ..accepted() }, true, true),
        (accepted(), Session { files: files("t1", "b2"), ..accepted() }, true, true),
        (ended(), Session { check_run: Some(RunnerId::from_random([1; 10])), ..ended() }, true, true),
        (planned("p1"), planned("p1"), false, false),
        (planned("p1"), planned("p2"), true, true),
    ] {
        let mut row = Scene::with_pull_request().row;
        row.notes.examined = then.revision();
        assert_eq!(row.needs_examination(&now), is_new, "{then:?}\n{now:?}");
        assert_eq!(now.revision().has_more_than(&row.notes.examined), has_more, "{then:?}\n{now:?}");
    }
}

#[test]
fn publishing_waits_for_a_check_run_and_needs_no_budget() {
    // How the examination ends, whether a budget is spent, and the expected `only_checks` and `is_committed`.
    for (outcome, is_any_budget_spent, expected) in [
        (Outcome::Unfit, false, (false, false)),
        (Outcome::Unfit, true, (true, false)),
        (Outcome::Unchecked, false, (true, true)),
        (Outcome::Unchecked, true, (true, true)),
    ] {
        let Scene { mut row, mut facts, setting, .. } = Scene::with_pull_request();
        let session = Session { turns: 2, can_be_checked: true, is_any_budget_spent, ..ended() };
        facts.session = Some(session.clone());
        row.examined((&session, 0), outcome.clone(), &Turn::default(), 0);
        let run = row.advance(&facts, &setting, None).run.unwrap();
        assert_eq!((run.only_checks, run.is_committed), expected, "{outcome:?}");
        assert_eq!(row.needs_examination(&session), run.is_committed, "a check run changes no runner");

        facts.session = Some(Session { activity: Activity::Waiting("its checks run".into()), ..session });
        assert_eq!(row.advance(&facts, &setting, None), Orders::default());
    }
}

#[test]
fn a_change_of_release_neither_republishes_nor_misses_work() {
    for (session, text) in [
        (ended(), " 1 ended"),
        (accepted(), " 1 accepted"),
        (Session { plan: Some("p1".into()), ..ended() }, " 1 p1"),
        (
            Session { is_live: true, activity: Activity::Idle { takes_messages: true }, ..accepted() },
            " 1 live",
        ),
    ] {
        let mut scene = Scene::with_pull_request();
        scene.facts.session = Some(session.clone());
        scene.row.examined((&session, 0), Outcome::Published("c1".into()), &Turn::default(), 0);
        scene.row.block(ObstacleKind::Silence, "it asks", "");
        assert!(scene.step().asks.is_some());
        assert_eq!(Notes::from_json(&scene.row.notes.to_json(), 1).unwrap(), scene.row.notes);

        let stored = through_older_leader(&scene.row.notes);
        assert_eq!([&stored["examined"], &stored["obstacle"]["stage"]], [text; 2]);
        scene.row.notes = Notes::from_json(&stored.to_string(), 1).unwrap();
        assert!(!scene.row.needs_examination(&session), "{text}");
        assert_eq!(scene.step(), Orders::default(), "its question is not asked again");
        assert!(scene.row.notes.obstacle.is_some());
        assert!(scene.row.needs_examination(&Session { turns: 2, ..session }), "{text}");
    }
}

#[test]
fn the_checks_of_a_push_are_stored_in_words_that_both_releases_read() {
    use CheckStatus::{Failed, FailsOnBase, Missing, Passed, Running};
    use PushedChecks::{Accepted, NoHost, Status};
    for (checks, word, read_back) in [
        (Status(Passed), "Done", Status(Passed)),
        (Status(FailsOnBase), "Done", Status(Passed)),
        (Accepted, "Done", Status(Passed)),
        (Status(Failed), "Failed", Status(Failed)),
        (Status(Running), "Running", Status(Running)),
        (Status(Missing), "NotRun", Status(Missing)),
        (NoHost, "NoHost", NoHost),
    ] {
        let notes = Notes { pushed_checks: Some(checks), ..Notes::default() };
        assert_eq!(Notes::from_json(&notes.to_json(), 1).unwrap(), notes);
        let stored = through_older_leader(&notes);
        assert_eq!(stored["checked"], word);
        assert_eq!(Notes::from_json(&stored.to_string(), 1).unwrap().pushed_checks, Some(read_back));
    }
    assert!(Notes::from_json(&json!({"version": 2, "checked": "Other"}).to_string(), 1).is_err());
}
