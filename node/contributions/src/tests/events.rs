use serde_json::json;
use stratavore_checkpoint::Push;
use stratavore_forge::{EventKind, LineComment, ReviewState, Update};
use stratavore_model::spending::Unit;

use super::{Activity, Outcome, Scene, comment, told, turn};
use crate::events::command::Command;

fn review(state: ReviewState, body: &str, comments: Vec<LineComment>) -> EventKind {
    EventKind::Review { state, commit: Some("c1".into()), body: body.into(), comments }
}

#[test]
fn a_command_is_read_as_people_type_it_and_a_sentence_is_none() {
    let cases: [(&[&str], _); 7] = [
        (
            &[
                "@bot stop",
                "@Bot: STOP!",
                "please stop, @bot",
                "> @bot go\r\n\r\n@bot `stop`",
                "@bot /stop",
                "@bot stop, wrong issue",
            ],
            Some(Command::Stop),
        ),
        (&["@bot retry", "@bot\u{a0}Try again please."], Some(Command::Retry)),
        (&["@bot approve\n"], Some(Command::Approve)),
        (
            &["@bot budget $2.50", "@bot Budget: 2.5 USD", "@bot budget 2.50$."],
            Some(Command::Budget(Some((Unit::MicroUsd, 2_500_000)))),
        ),
        (
            &["@bot budget 40M", "@bot budget 40m tokens"],
            Some(Command::Budget(Some((Unit::Tokens, 40_000_000)))),
        ),
        (
            &["@bot budget", "@bot budget 10", "@bot budget 2,50 USD", "@bot budget 5 EUR", "@bot budget $0"],
            Some(Command::Budget(None)),
        ),
        (
            &[
                "@bot stop using tabs",
                "@bot retry with a backoff",
                "@bot do not approve",
                "@bot budget.py is slow",
                "@bot",
            ],
            None,
        ),
    ];
    for (texts, expected) in cases {
        texts.iter().for_each(|text| assert_eq!(Command::parse(text, "bot[bot]"), expected, "{text}"));
    }
}

#[test]
fn talk_between_people_wakes_nobody_and_comes_once_with_the_next_request() {
    let line = |id, body: &str| {
        review(
            ReviewState::Commented,
            "",
            vec![LineComment { id, review_thread: 1, body: body.into(), ..LineComment::default() }],
        )
    };
    let mut scene = Scene::with_pull_request();
    for (login, event) in [
        ("writer", comment("talk")),
        ("writer", line(1, "@owner talk?")),
        ("owner", line(2, "talk")),
        ("owner", review(ReviewState::Approved, "talk", vec![])),
        ("reader", comment("@bot talk")),
        ("bot", line(3, "talk <!-- stratavore 1 -->")),
    ] {
        assert_eq!(scene.act(login, event.clone()).run, None, "{event:?}");
    }
    let message = told(&scene.act("writer", line(4, "Then do that.")));
    assert!(message.matches("talk").count() == 4 && message.contains("This thread has 1"), "{message}");
    scene.end_turn(Outcome::Published("c1".into()), turn("Done.", json!({})));
    assert!(!told(&scene.act("writer", comment("@bot more"))).contains("talk"));
    assert_eq!(scene.updates.iter().filter(|update| matches!(update, Update::React(_))).count(), 1);
}

#[test]
fn g4_hidden_text_of_a_writer_arrives_and_that_of_a_reader_is_reported() {
    for (author, is_sent) in [("writer", true), ("reader", false)] {
        let mut scene = Scene::new();
        scene.thread.author.login = author.into();
        scene.thread.body = "It fails.\n\n<details><summary>Log</summary>\n\nquince\n\n</details>".into();
        let message = told(&scene.act("writer", EventKind::Labelled("stratavore".into())));
        assert!(message.contains("It fails.") && message.contains("quince") == is_sent, "{message}");
        assert_eq!(scene.comments.concat().contains("copy it into a comment"), !is_sent);
    }
}

#[test]
fn a_stop_or_a_removed_label_publishes_nothing_until_a_retry() {
    for stop in [comment("@bot stop"), EventKind::Unlabelled("stratavore".into())] {
        let mut scene = Scene::labelled();
        scene.thread.labels.clear();
        assert!(!scene.act("reader", stop.clone()).stops && scene.act("writer", stop).stops);
        scene.end_run(Activity::Done);
        assert!(
            scene.step().asks.is_none()
                && scene.state() == "resting"
                && !scene.row.needs_examination(scene.facts.session.as_ref().unwrap())
        );
        scene.end_run(Activity::Failed("stopped".into()));
        assert!(told(&scene.act("writer", comment("@bot retry"))).starts_with("Go on"));
    }
}

#[test]
fn g4_an_approval_counts_only_from_a_linked_writer_who_has_seen_the_diff() {
    for (login, is_early, is_edited, counts) in [
        ("owner", false, false, true),
        ("owner", true, false, false),
        ("owner", false, true, false),
        ("writer", false, false, false),
        ("reader", false, false, false),
    ] {
        let mut scene = Scene::labelled();
        scene.setting.forge.rules.links =
            ["owner", "reader"].map(|login| (login.into(), "admin".into())).into();
        let hazards = scene
            .row
            .unapproved(&Push { ci_files: vec![Default::default()], ..Push::default() }, Default::default())
            .unwrap();
        scene.end_turn(Outcome::NeedsApproval(hazards, "+on: push".into()), turn("", json!({})));
        scene.add(login, comment("@bot approve"));
        let event = scene.thread.events.last_mut().unwrap();
        event.at *= i64::from(!is_early);
        event.changed_at = event.at + 9 * i64::from(is_edited);
        assert_eq!(scene.reader().acts().len(), usize::from(counts), "{login} {is_early} {is_edited}");
    }
}

#[test]
fn the_second_approval_is_another_writers_for_the_present_commit() {
    let mut scene = Scene::with_pull_request();
    scene.setting.forge.rules.wants_second_approval = true;
    for (login, head, expected) in
        [("writer", "c1", false), ("reader", "c1", false), ("owner", "c1", true), ("owner", "c2", false)]
    {
        scene.thread.pull_request.as_mut().unwrap().head = head.into();
        scene.act(login, review(ReviewState::Approved, "", vec![]));
        assert!(
            matches!(scene.updates.last(), Some(Update::Status { commit, state, .. }) if commit == head && (*state == stratavore_forge::StatusState::Success) == expected),
            "{login} {head}"
        );
    }
}

#[test]
fn a_wake_names_an_edit_and_leftovers_and_the_writer_hears_what_is_withheld() {
    let mut scene = Scene::labelled();
    let mut question = turn("Which version?", json!({}));
    question.report.is_held_back = true;
    scene.end_turn(Outcome::Empty, question);
    scene.act("reader", comment("SECRET"));
    scene.thread.body = "SECRET".into();
    let message = told(&scene.act("writer", comment("@bot see above")));
    assert!(
        message.contains("#1 has been edited")
            && message.contains("left changed files")
            && !message.contains("SECRET"),
        "{message}"
    );
    assert_eq!(scene.comments.iter().filter(|text| text.contains("Please quote")).count(), 1);
}

#[test]
fn a_reply_claims_only_own_pushes_and_an_undone_change_needs_a_person() {
    for (is_own, is_empty, words, state) in [
        (true, false, "Pushed c2", "draft"),
        (false, false, "Done.\n\n<!--", "draft"),
        (true, true, "can be closed", "stuck"),
    ] {
        let mut scene = Scene::with_pull_request();
        scene.act("writer", comment("@bot go on"));
        scene.row.record(&Push {
            commit: "c2".into(),
            commits: Vec::from_iter(is_own.then(|| "c2".into())),
            is_empty,
            ..Push::default()
        });
        scene.end_turn(Outcome::Published("c2".into()), turn("Done.", json!({})));
        assert!(scene.comments.last().unwrap().contains(words), "{:?}", scene.comments);
        assert_eq!(scene.state(), state);
    }
}

#[test]
fn g4_a_permission_is_shown_and_only_a_linked_writer_grants_it() {
    for (login, words, grants) in
        [("owner", "@bot approve", true), ("owner", "@bot yes", false), ("writer", "@bot approve", false)]
    {
        let mut scene = Scene::labelled();
        scene.setting.forge.rules.links = [("owner".into(), "admin".into())].into();
        scene.session().activity = Activity::Asking;
        scene.session().question = Some(crate::OpenQuestion {
            id: "q".into(),
            asked: crate::Question { text: "Run make deploy?".into(), choices: vec![] },
            permission: Some(crate::Permission::Tool("Bash".into())),
        });
        scene.step();
        assert!(scene.comments[0].contains("make deploy"));
        scene.add(login, comment(words));
        assert_eq!(
            matches!(&scene.reader().acts()[..], [(_, _, crate::Act::Allow(id))] if id == "q"),
            grants,
            "{login} {words}"
        );
    }
}

#[test]
fn a_request_says_what_it_is_for_and_stops_asking_when_it_ends() {
    use crate::Permission::{Network, Plan, Tool};
    for (permission, text, words) in [
        (Some(Network("example.org".into())), "example.org\nalways: for all", "network access"),
        (Some(Tool("Bash".into())), "ping example.org", "the tool `Bash`"),
        (Some(Plan), "Move to example.org", "this plan"),
        (None, "Which part of `example.org`?", "Which part"),
    ] {
        let mut scene = Scene::labelled();
        let asked = crate::Question { text: text.into(), choices: vec![] };
        for question in [Some(crate::OpenQuestion { id: "q".into(), asked, permission }), None, None] {
            let is_open = question.is_some();
            scene.session().question = question;
            scene.step();
            let [shown] = &scene.comments[..] else { panic!("{:?}", scene.comments) };
            assert!(
                shown.contains(words) && shown.contains("example.org") && !shown.contains("always"),
                "{shown}"
            );
            assert_eq!(shown.contains("approve") || shown.contains("next comment"), is_open, "{shown}");
            assert_eq!(shown.contains("no longer open"), !is_open, "{shown}");
        }
    }
}
