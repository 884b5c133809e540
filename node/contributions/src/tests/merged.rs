//! What a merge leaves out, for every way in which a run can end beside it.

use stratavore_model::forge::LeftOut;

use super::*;
use crate::Files;

impl Scene {
    fn store_tree(&mut self, tree: &str) {
        self.session().files = Some(Files { tree: tree.into(), base: None });
    }

    /// The pull request has the tree `merged`, and another run is under way.
    fn with_further_run(is_woken: bool) -> Self {
        let mut scene = Self::with_pull_request();
        scene.store_tree("merged");
        scene.end_turn(Outcome::Published("c1".into()), Turn::default());
        scene.begin_run(is_woken);
        scene
    }

    fn begin_run(&mut self, is_woken: bool) {
        let session = self.session();
        session.turns += 1;
        (session.activity, session.is_live) = (Activity::Working, true);
        (session.is_woken, session.is_last_run_woken) = (is_woken, is_woken);
    }

    fn merge(&mut self) -> Orders {
        self.thread.pull_request.as_mut().unwrap().is_merged = true;
        self.thread.closed_at = Some(10);
        self.act("writer", comment("Thanks."))
    }
}

#[test]
fn g9_a_merge_says_what_it_leaves_out_however_the_run_ends() {
    use LeftOut::{Files, Reply, Turn};
    let failed = || Activity::Failed("an error, a limit or a stop".into());
    // Failed checks and a closing question are `Done` here.
    for (is_woken, activity, tree, expected) in [
        (false, Activity::Done, "edited", Some(Turn)),
        (false, Activity::Done, "merged", Some(Reply)),
        (false, failed(), "edited", Some(Files)),
        (false, failed(), "merged", Some(Reply)),
        (false, Activity::Unstored, "merged", Some(Files)),
        (true, Activity::Done, "edited", Some(Turn)),
        (true, failed(), "edited", None),
        (true, failed(), "merged", None),
    ] {
        let case = format!("{is_woken} {activity:?} {tree}");
        let mut scene = Scene::with_further_run(is_woken);
        assert_eq!(scene.merge().stops, is_woken, "{case}");
        // A run that was told to stop takes a while to end.
        scene.session().is_woken = false;
        scene.step();
        assert_eq!(scene.row.status.left_out(), (!is_woken).then_some(LeftOut::Undecided), "{case}");
        scene.store_tree(tree);
        scene.end_run(activity);
        scene.step();
        // Reading the thread again changes nothing.
        scene.merge();
        assert_eq!(scene.row.status.left_out(), expected, "{case}");
        assert_eq!(scene.row.has_missed_turn(), expected == Some(Turn), "{case}");
    }
}

#[test]
fn g9_a_finished_turn_is_left_out_if_the_merge_stops_the_run_that_commits_it() {
    let mut scene = Scene::with_further_run(false);
    scene.store_tree("edited");
    scene.end_turn(Outcome::Unfit, Turn::default());
    scene.begin_run(true);
    assert!(scene.merge().stops);
    scene.end_run(Activity::Failed("stopped".into()));
    scene.step();
    assert_eq!(scene.row.status.left_out(), Some(LeftOut::Files));
    assert!(scene.comments.iter().any(|text| text.contains("To get its unpublished work")));
}

#[test]
fn g9_a_persons_last_commit_is_no_work_that_the_merge_has_missed() {
    for (case, tree_before, further_turns, expected) in [
        ("the run only takes the commit in", "merged", 0, None),
        ("the model repairs a check", "merged", 1, Some(LeftOut::Turn)),
        ("a person had edited the session's files", "edited", 0, Some(LeftOut::Turn)),
    ] {
        let mut scene = Scene::with_pull_request();
        scene.store_tree("merged");
        scene.end_turn(Outcome::Published("c1".into()), Turn::default());
        scene.store_tree(tree_before);
        scene.row.saw_head("theirs", 0);
        let turns = scene.session().turns;
        assert!(scene.step().run.is_some(), "{case}");
        scene.begin_run(true);
        scene.session().turns = turns + further_turns;
        scene.merge();
        scene.store_tree("with theirs");
        scene.end_run(Activity::Done);
        scene.step();
        assert_eq!(scene.row.status.left_out(), expected, "{case}");
        let mentions_work = |text: &String| text.contains("does not include") || text.contains("unpublished");
        assert_eq!(scene.comments.iter().any(mentions_work), expected.is_some(), "{case}");
    }
}

#[test]
fn g9_a_chat_that_outlasts_the_merge_is_not_done() {
    let mut scene = Scene::with_further_run(false);
    scene.session().activity = Activity::Idle { takes_messages: true };
    scene.merge();
    assert_eq!(scene.row.status.left_out(), Some(LeftOut::Chat));
}
