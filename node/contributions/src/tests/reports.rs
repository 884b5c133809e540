//! Reports with later replies, and how a relayed question ends.

use super::{Scene, turn};
use crate::messages::for_forge;
use crate::results::Outcome;
use crate::{OpenQuestion, Permission, Question, Turn};

fn corrected(answer: &str) -> Turn {
    Turn { later_replies: vec!["A correction.".into()], ..turn(answer, serde_json::json!({})) }
}

#[test]
fn a_question_before_later_replies_is_asked() {
    for outcome in [Outcome::Empty, Outcome::Published("c1".into())] {
        let mut scene = Scene::labelled();
        scene.end_turn(outcome, corrected("Which one?"));
        assert!(
            scene.comments.iter().any(|text| text.contains(for_forge::ANSWER_HERE)),
            "{:?}",
            scene.comments
        );
    }
}

#[test]
fn a_long_answer_does_not_push_out_its_correction() {
    for filler in ["word ", "ü", "@a #1 "] {
        let turn = corrected(&filler.repeat(30_000));
        for text in [for_forge::prose(&turn.text()), for_forge::continued("Earlier.", &turn)] {
            assert!(text.ends_with("A correction.") && text.contains("is omitted"), "{filler}");
        }
    }
}

#[test]
fn a_description_gets_only_the_new_parts_of_a_report() {
    for story in ["Made.", "Made.\n\nA correction."] {
        assert_eq!(for_forge::continued(story, &corrected("Made.")), "Made.\n\nA correction.");
    }
}

#[test]
fn an_ended_request_says_how_it_has_ended() {
    for (is_answered, words) in
        [(Some(true), "was answered"), (Some(false), "It expired"), (None, "no record")]
    {
        let mut scene = Scene::labelled();
        let asked = Question { text: "make deploy".into(), choices: Vec::new() };
        scene.session().question =
            Some(OpenQuestion { id: "q".into(), asked, permission: Some(Permission::Other) });
        scene.step();
        scene.session().question = None;
        scene.session().is_relayed_answered = is_answered;
        scene.step();
        assert!(scene.comments[0].contains(words), "{:?}", scene.comments);
    }
}
