//! Which comments join a run that is under way.

use super::*;

/// A run that a comment on the pull request has started.
fn working() -> Scene {
    let mut scene = Scene::with_pull_request();
    let person = scene.act("writer", comment("@bot rename it")).run.unwrap().person;
    (scene.session().person, scene.session().takes_corrections) = (person, true);
    scene
}

#[test]
fn g5_a_comment_joins_only_a_guarded_run_of_the_same_person() {
    type Edit = fn(&mut Session);
    let cases: [(&str, Edit, bool); 6] = [
        ("@bot wrong file", |_| {}, true),
        ("@bot wrong file, see ![this](a.png)", |_| {}, false),
        ("@bot wrong file", |session| session.is_guarded = false, false),
        ("@bot wrong file", |session| session.person = "another".into(), false),
        ("@bot wrong file", |session| session.is_planning = true, false),
        ("@bot wrong file", |session| session.takes_corrections = false, false),
    ];
    for (number, (text, change, joins)) in cases.into_iter().enumerate() {
        let mut scene = working();
        change(scene.session());
        let orders = scene.act("writer", comment(text));
        assert_eq!((told(&orders).contains("wrong file"), orders.run), (joins, None), "case {number}");
        assert_eq!(scene.row.notes.waiting.is_empty(), joins, "case {number}");
        assert_eq!(told(&scene.step()), "", "case {number}");
    }
    assert_eq!(told(&working().act("reader", comment("@bot wrong file"))), "");
}

#[test]
fn the_model_is_told_to_answer_both_if_the_run_has_a_request_already() {
    for (is_answering, is_persons_task) in [(true, false), (false, true), (false, false)] {
        let mut scene = working();
        scene.row.notes.answering.take_if(|_| !is_answering);
        scene.session().is_persons_task = is_persons_task;
        let text = told(&scene.act("writer", comment("@bot wrong file")));
        assert!(text.contains("wrong file"), "{text}");
        assert_eq!(text.contains("answer both"), is_answering || is_persons_task, "{text}");
    }
}

#[test]
fn a_comment_that_has_just_missed_its_run_starts_another() {
    let mut scene = working();
    scene.act("writer", comment("@bot wrong file"));
    scene.end_run(Activity::Failed(crate::UNREAD_MESSAGE.into()));
    assert!(scene.step().run.is_some());
    assert_eq!(scene.state(), "working");
}
