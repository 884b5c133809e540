//! Selects the checkpoints that a merge needs from a graph of tasks. It chooses no base: git does that.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Checkpoint;

/// One run of a task that a successor builds on, directly or not.
#[derive(Debug, Clone, Default)]
pub struct TaskRun {
    /// The positions of the earlier runs whose files it began with.
    pub after: Vec<usize>,
    /// The files with which its chain of tasks began.
    pub root: Checkpoint,
    /// The files that it has left. `None` if they were deleted.
    pub work: Option<Checkpoint>,
}

/// A checkpoint that counts as a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Snapshot {
    pub(super) checkpoint: Checkpoint,
    /// Positions of earlier snapshots.
    pub(super) parents: BTreeSet<usize>,
    /// A chain of tasks began with it.
    pub(super) is_root: bool,
}

/// The work of one predecessor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tip {
    pub name: String,
    /// Its position among the runs or, in a plan, among the snapshots.
    pub at: usize,
}

/// The history that git does not have: the uncommitted work of a task's predecessors, and that which they share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MergePlan {
    pub(super) snapshots: Vec<Snapshot>,
    pub(super) tips: Vec<Tip>,
    /// The files of a task that several of them build on were deleted.
    pub(super) lacks_ancestor: bool,
}

impl MergePlan {
    /// The runs of `tips` must have their work.
    #[must_use]
    pub fn new(runs: &[TaskRun], tips: &[Tip]) -> Self {
        let mut plan = Self::default();
        // For each run, the snapshots that stand for it.
        let mut stand_ins: Vec<BTreeSet<usize>> = Vec::new();
        for (at, run) in runs.iter().enumerate() {
            let mut parents = BTreeSet::from_iter(run.after.iter().flat_map(|at| &stand_ins[*at]).copied());
            if run.after.is_empty() {
                parents.insert(plan.add_root(&run.root));
            }
            // A worktree is made from a commit, without what was uncommitted.
            if run.work.as_ref().is_some_and(|work| work.worktree().is_some()) {
                parents.clear();
            }
            // Only a run at which the graph forks can be a base.
            let is_needed = tips.iter().any(|tip| tip.at == at)
                || runs.iter().filter(|other| other.after.contains(&at)).count() > 1;
            plan.lacks_ancestor |= is_needed && run.work.is_none();
            stand_ins.push(match run.work.as_ref().filter(|_| is_needed) {
                Some(work) => [plan.add(work, parents)].into(),
                None => parents,
            });
        }
        let in_plan = |tip: &Tip| Some(Tip { name: tip.name.clone(), at: *stand_ins[tip.at].first()? });
        plan.tips = tips.iter().filter_map(in_plan).collect();
        plan
    }

    /// The position of the first predecessor that no other builds on. The successor has its settings and branches.
    #[must_use]
    pub fn first(&self) -> usize {
        let earlier = self.ancestors_of_tips();
        self.tips.iter().position(|tip| !earlier.contains(&tip.at)).unwrap_or(0)
    }

    pub fn checkpoints(&self) -> impl Iterator<Item = &Checkpoint> {
        self.snapshots.iter().map(|snapshot| &snapshot.checkpoint)
    }

    /// Whether the successor needs other files than those in the checkpoint of one predecessor.
    #[must_use]
    pub fn changes_files(&self) -> bool {
        let [only] = &self.tips[..] else { return true };
        self.snapshots.get(only.at).is_some_and(|snapshot| snapshot.checkpoint.worktree().is_some())
    }

    pub(super) fn is_valid(&self) -> bool {
        !self.tips.is_empty()
            && self.tips.iter().all(|tip| tip.at < self.snapshots.len())
            && self.snapshots.iter().enumerate().all(|(at, snapshot)| snapshot.parents.last() < Some(&at))
    }

    pub(super) fn add(&mut self, checkpoint: &Checkpoint, parents: BTreeSet<usize>) -> usize {
        self.snapshots.push(Snapshot { checkpoint: checkpoint.clone(), parents, is_root: false });
        self.snapshots.len() - 1
    }

    pub(super) fn add_root(&mut self, checkpoint: &Checkpoint) -> usize {
        let is_same = |known: &Snapshot| known.is_root && known.checkpoint.commit == checkpoint.commit;
        self.snapshots.iter().position(is_same).unwrap_or_else(|| {
            let at = self.add(checkpoint, BTreeSet::new());
            self.snapshots[at].is_root = true;
            at
        })
    }

    fn ancestors_of_tips(&self) -> BTreeSet<usize> {
        let mut open = Vec::from_iter(self.tips.iter().map(|tip| tip.at));
        let mut found = BTreeSet::new();
        while let Some(at) = open.pop() {
            open.extend(self.snapshots[at].parents.iter().filter(|parent| found.insert(**parent)));
        }
        found
    }
}
