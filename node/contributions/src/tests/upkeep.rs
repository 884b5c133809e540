//! Refused workflows, and merge commits in a repository that cannot merge them (rule G2).

use stratavore_checkpoint::{Push, WorkflowRefusal};
use stratavore_forge::Merging;

use super::{Scene, comment};
use crate::messages::REASON_BYTES_MAX;
use crate::messages::upkeep::workflows_refused;
use crate::resting::RestingCommit;
use crate::results::Outcome;
use crate::upkeep::UpdateMethod;
use crate::{Activity, Notes, Orders, Turn};

/// A letter each for merge commits, squashing, rebasing and the rule on linear history: yes, no, or hidden.
fn merging(letters: &str) -> Merging {
    let mut all = letters.chars().map(|letter| (letter != '?').then_some(letter == 'y'));
    let [by_merge_commit, by_squash, by_rebase, needs_linear_history] = [(); 4].map(|()| all.next().unwrap());
    Merging { by_merge_commit, by_squash, by_rebase, needs_linear_history }
}

#[test]
fn g2_a_branch_is_rebased_only_if_no_allowed_method_takes_its_merge_commits() {
    use UpdateMethod::{Merge, Rebase, Unknown};
    for (base, branch, expected) in [
        ("yyyn", "yyyn", Merge),
        ("ynnn", "ynnn", Merge),
        ("ynyn", "ynyn", Merge),
        ("nynn", "nynn", Merge),
        ("yyyy", "yyyn", Merge),
        ("yyy?", "yyyn", Merge),
        ("ynn?", "ynnn", Merge),
        ("y?nn", "y?nn", Merge),
        ("nnyn", "nnyn", Rebase),
        ("nny?", "nnyn", Rebase),
        ("ynyy", "ynyn", Rebase),
        ("n?yn", "n?yn", Rebase),
        ("???y", "???n", Rebase),
        // The push itself would be refused.
        ("yyyy", "yyyy", Rebase),
        ("yny?", "ynyn", Unknown),
        ("???n", "???n", Unknown),
        ("????", "????", Unknown),
    ] {
        assert_eq!(UpdateMethod::choose(merging(base), merging(branch)), expected, "{base} {branch}");
    }
}

impl Scene {
    /// Each step has a new leader.
    fn examine(&mut self, outcome: Outcome) -> Orders {
        self.row.notes = Notes::from_json(&self.row.notes.to_json(), 1).unwrap();
        self.end_turn(outcome, Turn::default())
    }

    fn push_with_merges(&mut self, commit: &str, has_merges: bool) {
        self.row.record(&Push { commit: commit.into(), has_merges, ..Push::default() });
        self.examine(Outcome::Published(commit.into()));
        self.row.compared(commit, &[]);
        self.step();
    }

    fn count_comments(&self, words: &str) -> usize {
        self.comments.iter().filter(|text| text.contains(words)).count()
    }
}

fn refusal(cause: WorkflowRefusal) -> Outcome {
    Outcome::WorkflowsRefused(cause, "refusing to allow it".into())
}

#[test]
fn g2_an_outdated_workflow_is_updated_without_a_message_and_a_lasting_refusal_comes_to_rest() {
    for mut scene in [Scene::labelled(), Scene::with_pull_request()] {
        for _ in 0..2 {
            for _ in 0..3 {
                let orders = scene.examine(refusal(WorkflowRefusal::Outdated));
                assert!(orders.run.is_some_and(|run| run.merges_base) && orders.messages.is_empty());
            }
            assert!(scene.examine(refusal(WorkflowRefusal::Outdated)).run.is_none());
            assert_eq!((scene.state(), scene.step()), ("stuck", Orders::default()));
            let session = scene.session().clone();
            assert!(!scene.row.needs_examination(&session));
            scene.act("writer", comment("@bot retry"));
            assert!(scene.row.needs_examination(&session));
        }
        assert_eq!(scene.count_comments("after three updates"), 2);
    }
}

#[test]
fn g2_a_timeout_is_only_pushed_again_and_other_refusals_go_to_a_person_at_once() {
    let changed = WorkflowRefusal::Changed(vec![".github/workflows/ci.yml".into()]);
    for (cause, pushes, words) in [
        (WorkflowRefusal::TimedOut, 4, "timing out"),
        (changed, 1, "the session has changed .github/workflows/ci.yml"),
        (WorkflowRefusal::Unexplained, 1, "has changed none"),
    ] {
        let mut scene = Scene::with_pull_request();
        scene.session().turns += 1;
        for left in (0..pushes).rev() {
            assert!(scene.examine(refusal(cause.clone())).run.is_none());
            let session = scene.session().clone();
            assert_eq!(scene.row.needs_examination(&session), left > 0, "{cause:?}");
        }
        let detail = &scene.row.status.detail;
        assert!(
            scene.state() == "stuck" && detail.contains(words) && detail.contains("`workflow`"),
            "{detail}"
        );
    }
    let longest = WorkflowRefusal::Changed(vec!["w".repeat(500); 1000]);
    assert!(workflows_refused(&longest, "main", &"s".repeat(64)).len() <= REASON_BYTES_MAX);
}

#[test]
fn g2_the_base_is_merged_beside_a_live_program_and_by_a_run_if_the_host_cannot() {
    let mut scene = Scene::with_pull_request();
    scene.session().is_live = true;
    scene.session().activity = Activity::Idle { takes_messages: true };
    let session = scene.session().clone();
    scene.row.examined((&session, 0), refusal(WorkflowRefusal::Outdated), &Turn::default(), 0);
    assert!(
        scene.step().run.is_none() && scene.row.notes.merges_base && scene.row.needs_examination(&session)
    );

    let mut scene = Scene::with_pull_request();
    scene.session().can_be_committed_at_rest = true;
    assert!(scene.examine(refusal(WorkflowRefusal::Outdated)).run.is_none());
    assert!(scene.row.notes.merges_base && scene.row.notes.resting_commit == Some(RestingCommit::Due));
    assert!(scene.examine(Outcome::Unfit).run.unwrap().merges_base);
}

#[test]
fn g2_a_rebase_is_tried_once_and_merge_commits_that_stay_are_named_once() {
    let mut scene = Scene::with_pull_request();
    scene.row.notes.upkeep.method = Some(UpdateMethod::Rebase);
    let awaits = |scene: &Scene| scene.row.notes.upkeep.awaits_rebase(UpdateMethod::Rebase);
    assert!(awaits(&scene) && scene.examine(Outcome::NeedsRebase).run.is_some());
    assert!(scene.row.commit_rules(&scene.setting).rebases);

    // The forge takes no forced push.
    scene.row.record(&Push { commit: "c2".into(), ..Push::default() });
    scene.examine(Outcome::RewriteRefused("it is protected".into()));
    for commit in ["c3", "c4"] {
        assert!(!awaits(&scene));
        scene.push_with_merges(commit, true);
        assert!(!scene.row.commit_rules(&scene.setting).rebases);
        assert_eq!(scene.count_comments("rebase it yourself"), 1);
        super::ci::report(&mut scene, &[("a", stratavore_forge::CiState::Passed)], &[], 0);
        assert_eq!((scene.state(), scene.row.notes.outbox.is_marked_ready), ("stuck", false));
    }

    scene.row.saw_head("theirs", 0);
    assert!(awaits(&scene), "a person may have rebased it");
    scene.push_with_merges("c5", true);
    scene.act("writer", comment("@bot go on"));
    assert!(awaits(&scene) && scene.row.commit_rules(&scene.setting).rebases);
}

#[test]
fn g2_a_merge_commit_is_named_if_the_forge_hides_whether_it_takes_one() {
    for (method, has_merges, comments) in
        [(UpdateMethod::Unknown, true, 1), (UpdateMethod::Unknown, false, 0), (UpdateMethod::Merge, true, 0)]
    {
        let mut scene = Scene::with_pull_request();
        scene.row.notes.upkeep.method = Some(method);
        assert!(!scene.row.notes.upkeep.awaits_rebase(method));
        scene.push_with_merges("c2", has_merges);
        scene.push_with_merges("c3", has_merges);
        assert_eq!(scene.count_comments("This branch has a merge commit"), comments, "{method:?}");
    }
}
