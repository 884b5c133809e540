//! What a merge leaves out, for every way in which a run can end beside it.

use stratavore_model::RunnerId;
use stratavore_model::forge::LeftOut;

use super::*;
use crate::Files;
use crate::resting::RestingCommit;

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

/// What the model does in a run of the cluster's.
#[derive(Debug, Clone, Copy)]
enum Model {
    IsUnused,
    /// Its host does not say what it does.
    IsUncounted,
    BeginsTurn,
    EndsTurn,
}

impl Scene {
    /// The pull request has the tree `pushed`. The session has `before`, and then `after` once it has taken in a person's commit.
    fn with_run_for_foreign_commit(before: &str, model: Model, after: &str) -> Self {
        let mut scene = Self::with_pull_request();
        let steps = if matches!(model, Model::IsUncounted) { 0 } else { 5 };
        scene.session().steps = steps;
        scene.store_tree("pushed");
        scene.end_turn(Outcome::Published("c1".into()), Turn::default());
        scene.store_tree(before);
        scene.row.saw_head("theirs", 0);
        let turns = scene.session().turns;
        assert!(scene.step().run.is_some());
        let session = scene.session();
        session.runner = Some(RunnerId::from_random([1; 10]));
        (session.turns, session.steps) = match model {
            Model::IsUnused | Model::IsUncounted => (turns, steps),
            Model::BeginsTurn => (turns, steps + 2),
            Model::EndsTurn => (turns + 1, steps + 4),
        };
        scene.store_tree(after);
        scene
    }

    fn mentions(&self, words: &str) -> bool {
        self.comments.iter().any(|text| text.contains(words))
    }
}

#[test]
fn g9_a_run_of_the_clusters_leaves_work_behind_only_if_the_model_or_a_person_has_edited() {
    let stopped = || Activity::Failed("stopped".into());
    // The files before the run, the model's part, the files afterwards, how the run ends, and whether work is left.
    for (before, model, after, activity, has_work) in [
        ("pushed", Model::IsUnused, "with theirs", Activity::Done, false),
        ("pushed", Model::IsUnused, "with theirs", stopped(), false),
        ("pushed", Model::IsUnused, "pushed", stopped(), false),
        ("pushed", Model::BeginsTurn, "pushed", stopped(), false),
        ("pushed", Model::EndsTurn, "pushed", Activity::Done, false),
        ("pushed", Model::BeginsTurn, "half repaired", stopped(), true),
        ("pushed", Model::EndsTurn, "repaired", Activity::Done, true),
        ("pushed", Model::IsUncounted, "with theirs", stopped(), true),
        ("pushed", Model::IsUnused, "pushed", Activity::Unstored, true),
        ("edited", Model::IsUnused, "with theirs", Activity::Done, true),
        ("edited", Model::IsUnused, "edited", stopped(), true),
    ] {
        for is_merged in [true, false] {
            let case = format!("{before} {model:?} {after} {activity:?} merged: {is_merged}");
            let mut scene = Scene::with_run_for_foreign_commit(before, model, after);
            scene.thread.pull_request.as_mut().unwrap().is_merged = is_merged;
            scene.thread.closed_at = Some(10);
            assert!(scene.act("writer", comment("Thanks.")).stops, "{case}");
            scene.end_run(activity.clone());
            scene.step();
            let is_published_again = has_work && is_merged && activity == Activity::Done;
            assert!(scene.mentions("The session has ended"), "{case}");
            assert_eq!(scene.row.has_missed_turn(), is_published_again, "{case}");
            assert_eq!(scene.mentions("does not include"), is_published_again, "{case}");
            assert_eq!(scene.mentions("unpublished work"), has_work && !is_published_again, "{case}");
        }
    }
}

#[test]
fn g9_a_commit_that_the_host_merges_at_rest_is_no_work_but_a_persons_edit_is() {
    // The files before the host's merge, those during its check run, and whether work is left.
    for (before, during_check, has_work) in
        [("pushed", "with theirs", false), ("edited", "with theirs", true), ("pushed", "edited", true)]
    {
        for is_last_run_woken in [true, false] {
            let case = format!("{before} {during_check} woken: {is_last_run_woken}");
            let mut scene = Scene::with_pull_request();
            let session = scene.session();
            (session.is_last_run_woken, session.can_be_committed_at_rest) = (is_last_run_woken, true);
            scene.store_tree("pushed");
            scene.end_turn(Outcome::Published("c1".into()), Turn::default());
            scene.store_tree(before);
            scene.row.saw_head("theirs", 0);
            assert!(scene.step().run.is_none(), "{case}");
            scene.store_tree("with theirs");
            scene.end_turn(Outcome::Committed, Turn::default());
            scene.row.notes.resting_commit = Some(RestingCommit::Checking);
            scene.row.notes.examined = scene.facts.revision();
            scene.session().check_run = Some(RunnerId::from_random([2; 10]));
            scene.store_tree(during_check);
            scene.merge();
            assert!(scene.mentions("The session has ended"), "{case}");
            let is_noted = scene.row.status.left_out().is_some() || scene.mentions("unpublished work");
            assert_eq!(is_noted, has_work, "{case}");
        }
    }
}

#[test]
fn g9_a_chat_that_outlasts_the_merge_is_not_done() {
    let mut scene = Scene::with_further_run(false);
    scene.session().activity = Activity::Idle { takes_messages: true };
    scene.merge();
    assert_eq!(scene.row.status.left_out(), Some(LeftOut::Chat));
}
