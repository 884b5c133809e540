use super::{Scene, comment, told, turn};
use crate::PlanStep;
use crate::events::command::asks_for_plan;
use crate::results::Outcome;

fn propose(scene: &mut Scene, id: &str, text: &str) {
    scene.session().is_planning = true;
    scene.session().plan = Some(id.into());
    scene.end_turn(Outcome::Planned("Approve it.".into()), turn(text, serde_json::json!({})));
}

#[test]
fn plan_counts_as_the_first_word_after_a_mention() {
    for (text, expected) in [
        ("@bot plan", true),
        ("It is slow. @bot, please Plan: a cache", true),
        ("@bot the plan is fine", false),
        ("@bot planets", false),
        ("> @bot plan\n\n@bot do it", false),
    ] {
        assert_eq!(asks_for_plan(text, "bot"), expected, "{text}");
    }
}

#[test]
fn a_plan_is_shown_whole_corrected_by_a_reply_and_approved_by_the_command() {
    for mut scene in [Scene::new(), Scene::with_pull_request()] {
        assert_eq!(scene.act("writer", comment("@bot plan")).run.unwrap().plan, Some(PlanStep::Propose));
        propose(&mut scene, "1", &"One more step.\n\n".repeat(4000));
        assert_eq!(scene.comments.concat().matches("One more step.").count(), 4000);
        assert_eq!(scene.state(), "resting");
        let orders = scene.act("writer", comment("Yes, go ahead."));
        assert!(told(&orders).contains("go ahead"));
        assert_eq!(orders.run.unwrap().plan, None);

        // This one was written before the second plan, and is read after it.
        scene.add("writer", comment("@bot approve"));
        propose(&mut scene, "2", "Another plan.");
        assert_eq!(scene.act("stranger", comment("@bot approve")).run, None);
        let orders = scene.act("writer", comment("@bot approve"));
        assert_eq!(orders.run.unwrap().plan, Some(PlanStep::Approve("2".into())));
        assert_eq!(scene.act("writer", comment("@bot approve")).run, None);
        assert!(scene.row.notes.waiting.is_empty());
    }
}
