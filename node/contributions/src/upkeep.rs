//! Brings a branch into the shape in which the forge takes it (rule G2): with its base's workflows if the login may not change any, and
//! without merge commits if the repository could not merge those. The session's host does the work, and needs the model only for conflicts.

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::{Push, WorkflowRefusal};
use stratavore_forge::{Forge, Merging};

use crate::contribution::{Contribution, ObstacleKind};
use crate::facts::Session;
use crate::marker::digest;
use crate::messages::upkeep as texts;

/// How often in a row a push that was refused for its workflows is made again before a person is asked.
const REPEATS_MAX: u32 = 3;

/// How a branch gets the new commits of its base.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum UpdateMethod {
    Merge,
    Rebase,
    /// The forge hides a setting that decides it. The base is merged, since that replaces no commit, and people are told.
    Unknown,
}

impl UpdateMethod {
    pub(crate) const fn choose(base: Merging, branch: Merging) -> Self {
        let Merging { by_merge_commit, by_squash, by_rebase, needs_linear_history } = base;
        match (by_merge_commit, needs_linear_history) {
            _ if matches!(branch.needs_linear_history, Some(true)) => Self::Rebase,
            _ if matches!(by_squash, Some(true)) => Self::Merge,
            (Some(false), _) | (_, Some(true)) => Self::Rebase,
            (Some(true), Some(false)) => Self::Merge,
            // GitHub cannot require a linear history while merge commits are the only method.
            (Some(true), None) if matches!((by_squash, by_rebase), (Some(false), Some(false))) => Self::Merge,
            _ => Self::Unknown,
        }
    }

    pub(crate) async fn read(forge: &dyn Forge, base: &str, branch: &str) -> stratavore_forge::Result<Self> {
        Ok(Self::choose(forge.branch_rules(base).await?.merging, forge.branch_rules(branch).await?.merging))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Rebase {
    Ordered,
    /// The branch was pushed with its merge commits. Only a person's next request has it tried again.
    Failed,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Upkeep {
    /// It is read whenever the branch has a merge commit or is about to get one, so that other pushes cost no request.
    pub(crate) method: Option<UpdateMethod>,
    rebase: Option<Rebase>,
    /// Of the last push that was attempted.
    has_merges: bool,
    /// The pull request has a comment about its merge commits.
    is_told: bool,
    /// The pushes in a row that were refused for their workflows.
    refusals: u32,
}

impl Upkeep {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn is_rebased(&self) -> bool {
        self.method == Some(UpdateMethod::Rebase)
    }

    /// Whether the host ends each commit with a rebase.
    pub(crate) fn host_rebases(&self) -> bool {
        self.is_rebased() && self.rebase != Some(Rebase::Failed)
    }

    /// Whether the branch has merge commits that the repository does not take, and that only a person can remove.
    pub(crate) fn blocks_merge(&self) -> bool {
        self.is_rebased() && self.has_merges && self.rebase == Some(Rebase::Failed)
    }

    pub(crate) fn allow_another_rebase(&mut self) {
        self.rebase.take_if(|step| *step == Rebase::Failed);
    }

    /// Whether a push with merge commits waits for a rebase. That is ordered once, so that a branch which cannot be rebased is published.
    pub(crate) fn awaits_rebase(&self, method: UpdateMethod) -> bool {
        method == UpdateMethod::Rebase && self.rebase.is_none()
    }

    /// Somebody else has pushed, and may have rebased the branch.
    pub(crate) const fn forget_shape(&mut self) {
        (self.rebase, self.has_merges, self.is_told) = (None, false, false);
    }

    pub(crate) const fn record(&mut self, push: &Push) {
        self.has_merges = push.has_merges;
    }

    pub(crate) fn published(&mut self) {
        self.refusals = 0;
        self.rebase = (self.has_merges && self.is_rebased()).then_some(Rebase::Failed);
        self.is_told &= self.has_merges;
    }
}

impl Contribution {
    pub(crate) fn order_rebase(&mut self, session: &Session) {
        self.notes.upkeep.rebase = Some(Rebase::Ordered);
        // That has been undone, by the merge commit that is now to go.
        if let Some(why) = self.notes.refused_rewrite.take() {
            let key = format!("rebase-{}", digest(&format!("{} {why}", self.status.pushed)));
            self.say(self.thread(), key, texts::rebased_instead(&why));
        }
        self.order_update(session);
    }

    /// The host of a live session does it as a part of the next examination.
    const fn order_update(&mut self, session: &Session) {
        self.notes.merges_base = true;
        self.notes.needs_run |= !session.is_live;
    }

    /// `answer` is in GitHub's words. Returns whether the same work is to be examined again at once.
    pub(crate) fn workflows_refused(
        &mut self,
        session: &Session,
        cause: &WorkflowRefusal,
        answer: &str,
    ) -> bool {
        let refusals = std::mem::take(&mut self.notes.upkeep.refusals) + 1;
        let can_pass = matches!(cause, WorkflowRefusal::Outdated | WorkflowRefusal::TimedOut);
        if !can_pass || refusals > REPEATS_MAX {
            let reason = texts::workflows_refused(cause, &self.status.base, &session.name);
            let quote = if matches!(cause, WorkflowRefusal::Changed(_)) { "" } else { answer };
            self.block(ObstacleKind::Refusal, &reason, quote);
            return false;
        }
        self.notes.upkeep.refusals = refusals;
        if *cause == WorkflowRefusal::TimedOut {
            return true;
        }
        self.order_update(session);
        session.is_live
    }

    /// Says once on the pull request that its merge commits may keep it from being merged.
    pub(crate) fn tell_of_merge_commits(&mut self) {
        let Upkeep { method, rebase, has_merges, is_told, .. } = self.notes.upkeep;
        let text = match (method, rebase) {
            _ if is_told || !has_merges => return,
            (Some(UpdateMethod::Rebase), Some(Rebase::Failed)) => texts::not_rebased(&self.status.base),
            (Some(UpdateMethod::Unknown), _) => texts::merged_unknowingly(&self.status.base),
            _ => return,
        };
        self.notes.upkeep.is_told = true;
        self.say(self.pull_request(), format!("merges-{:.12}", self.status.pushed), text);
    }
}
