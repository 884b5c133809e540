//! The five loops of a leader for one project. Each has a method `round`, which its caller repeats. They run side by side, so that a
//! slow push or a paced write never delays a launch, and they meet only in the rows.
//!
//! A loop's own fields only save work: any round can be dropped at any point, and a new leader begins with none.

mod arrival;
mod blockers;
mod ci;
mod git;
mod merge;
mod poll;
mod restack;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use stratavore_checkpoint::{Examination, Merge, Push, Restack, Target, TargetSurvey, WorkflowRefusal};
use stratavore_forge::Forge;
use stratavore_journal::publishing::Image;
use stratavore_model::command::RecordPoll;
use stratavore_settings::backoff::doubled;

pub use self::arrival::ArrivalLoop;
pub use self::git::GitLoop;
pub use self::merge::MergeLoop;
pub use self::poll::PollLoop;
pub use self::write::WriteLoop;
use crate::contribution::Contribution;
use crate::facts::{Act, Facts, Orders, Setting, Turn};
use crate::merge_checks::Progress;
use crate::{default_branch, messages};

const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// It is tried again later.
    #[error("{0}")]
    Transient(String),
    /// Trying again would not help.
    #[error("{0}")]
    Refused(String),
    /// GitHub has refused a push, because the login may not change workflows.
    #[error("{answer}")]
    Workflows { cause: WorkflowRefusal, answer: String },
    /// The row has changed since it was read.
    #[error("the contribution has changed meanwhile")]
    Outdated,
    #[error(transparent)]
    Forge(#[from] stratavore_forge::Error),
}

pub type Result<T> = std::result::Result<T, Failure>;

/// What the loops need of the cluster, for one project.
pub trait Cluster: Sync {
    fn now_ms(&self) -> u64;
    fn pause(&self, duration: Duration) -> impl Future<Output = ()> + Send;
    /// `None` once the project is disconnected.
    fn setting(&self) -> Option<Setting>;
    fn contributions(&self) -> Vec<Arc<Contribution>>;
    fn contribution(&self, id: &str) -> Option<Arc<Contribution>>;
    fn facts(&self, contribution: &Contribution) -> Facts;
    /// Stores the contribution and carries out the orders in one entry. [`Failure::Refused`] says why the session cannot run.
    fn commit(
        &self,
        contribution: &Contribution,
        facts: &Facts,
        orders: Orders,
    ) -> impl Future<Output = Result<()>> + Send;
    fn record(&self, poll: RecordPoll) -> impl Future<Output = Result<()>> + Send;
    /// Gives the contribution's session its row back, if the store has it.
    fn find_session(&self, contribution: &Contribution) -> impl Future<Output = Result<()>> + Send;
    /// Has the session's host commit, merge and store its tree, without a run. Returns the conflicts that are left, if any.
    fn commit_tree(
        &self,
        contribution: &Contribution,
        merges_base: bool,
    ) -> impl Future<Output = Result<Option<String>>> + Send;
    fn examine(
        &self,
        contribution: &Contribution,
        target: Target,
    ) -> impl Future<Output = Result<Examination>> + Send;
    /// Replays the pushed change, which is on top of `fork`, on the tip of the target's base. It pushes nothing.
    fn restack(&self, target: Target, fork: String) -> impl Future<Output = Result<Restack>> + Send;
    fn push(
        &self,
        contribution: &Contribution,
        target: Target,
        push: Push,
    ) -> impl Future<Output = Result<()>> + Send;
    /// The files in which each branch conflicts with `base`.
    fn conflicts(
        &self,
        base: String,
        branches: Vec<String>,
    ) -> impl Future<Output = Result<BTreeMap<String, Vec<String>>>> + Send;
    /// `None` if the forge has no branch `target`.
    fn survey(
        &self,
        target: String,
        branches: Vec<String>,
    ) -> impl Future<Output = Result<Option<TargetSurvey>>> + Send;
    /// Merges commits that a survey or an earlier merge has named. It fails if those are gone.
    fn merge(&self, onto: String, head: String) -> impl Future<Output = Result<Merge>> + Send;
    /// Not while a node of the previous release could lead.
    fn has_merge_checks(&self) -> bool;
    /// A digest of the setup that is stored with the project. It names the checks of a target whose own file has none.
    fn stored_setup(&self) -> Option<String>;
    /// What has become of the merge check that was ordered with this id.
    fn merge_check(&self, id: &str) -> Progress;
    fn last_turn(&self, contribution: &Contribution) -> impl Future<Output = Result<Turn>> + Send;
    /// The newest screenshots in the session's journal.
    fn images(&self, contribution: &Contribution) -> impl Future<Output = Result<Vec<Image>>> + Send;
    /// [`Failure::Refused`] says why the person may not.
    fn act_as(
        &self,
        person: &str,
        contribution: &Contribution,
        act: Act,
    ) -> impl Future<Output = Result<()>> + Send;
}

/// What a round works with.
pub struct Project<'a, C> {
    pub cluster: &'a C,
    pub forge: &'a dyn Forge,
    pub setting: Setting,
}

impl<C> std::fmt::Debug for Project<'_, C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Project").field("setting", &self.setting).finish_non_exhaustive()
    }
}

impl<C: Cluster> Project<'_, C> {
    fn with_newest_setting(&self) -> Result<Self> {
        let newest = self.cluster.setting().ok_or(Failure::Outdated)?;
        let mut setting = self.setting.clone();
        setting.forge.rules = newest.forge.rules;
        setting.forge.login.default_branch = newest.forge.login.default_branch;
        setting.base_branch = newest.base_branch;
        Ok(Self { setting, ..*self })
    }

    fn facts(&self, contribution: &Contribution) -> Facts {
        let mut facts = self.cluster.facts(contribution);
        facts.is_at_cap = contribution.is_at_cap(&self.setting, || self.cluster.contributions());
        facts.stack = crate::stack::survey(contribution, &facts, self.cluster, &self.setting);
        if contribution.session.is_none() {
            let of_stack =
                facts.stack.as_ref().and_then(|stack| messages::stack::before_start(stack.place()));
            facts.blockade =
                contribution.ready_blocker(&facts, self.cluster, &self.setting).err().or(of_stack);
        }
        facts
    }

    /// Changes the newest row, and commits that together with what follows from it (rule G1).
    async fn update(&self, id: &str, change: impl Fn(&mut Contribution)) -> Result<()> {
        let mut refusal = None::<String>;
        loop {
            let before = self
                .cluster
                .contribution(id)
                .unwrap_or_else(|| Arc::new(Contribution { id: id.into(), ..Contribution::default() }));
            let mut contribution = Box::new((*before).clone());
            change(&mut contribution);
            // Only a thread on the forge makes a contribution here.
            if contribution.revision == 0
                && contribution.status.issue_url.is_empty()
                && contribution.status.url.is_empty()
            {
                return Ok(());
            }
            let facts = self.facts(&contribution);
            let orders = contribution.advance(&facts, &self.setting, refusal.as_deref());
            if *contribution == *before && orders == Orders::default() {
                return Ok(());
            }
            match self.cluster.commit(&contribution, &facts, orders).await {
                // Without a newer row to read, the next attempt would be the same.
                Err(Failure::Outdated) if self.cluster.contribution(id).is_some_and(|row| row != before) => {}
                Err(Failure::Refused(reason)) if refusal.is_none() => refusal = Some(reason),
                result => return result,
            }
        }
    }

    /// Records a new default branch. Returns whether there is one, which outdates the setting and the rows that were read.
    async fn follow_default_branch(&self) -> Result<bool> {
        let Some(change) = default_branch::find_change(self.forge, &self.setting.forge).await? else {
            return Ok(false);
        };
        self.cluster.record(change).await?;
        // A cluster of the previous version keeps the old name.
        Ok(self.cluster.setting().is_none_or(|now| now.forge.login != self.setting.forge.login))
    }

    /// Shows why the contribution waits. If even that fails, the next attempt shows it.
    async fn show_problem(&self, id: &str, failure: &Failure) {
        self.update(id, |contribution| {
            contribution.notes.problem = messages::cut(&failure.to_string(), messages::REASON_BYTES_MAX)
        })
        .await
        .ok();
    }
}

/// Follows the sessions and the inbox.
#[derive(Debug, Default)]
pub struct SessionLoop {
    /// The revision and facts for which each contribution has been advanced.
    seen: BTreeMap<String, (u64, Facts)>,
}

impl SessionLoop {
    pub async fn round(&mut self, project: &Project<'_, impl Cluster>) {
        let seen = std::mem::take(&mut self.seen);
        for contribution in project
            .cluster
            .contributions()
            .into_iter()
            .filter(|contribution| !contribution.notes.outbox.has_posted_closing_comment)
        {
            let now = (contribution.revision, project.facts(&contribution));
            if seen.get(&contribution.id) == Some(&now)
                || project.update(&contribution.id, |_| {}).await.is_ok()
            {
                self.seen.insert(contribution.id.clone(), now);
            }
        }
    }
}

/// For each contribution whose last attempt has failed: when that was, and how many attempts had failed before it.
#[derive(Debug, Default)]
struct Retries(BTreeMap<String, (u64, u32)>);

impl Retries {
    fn is_due(&self, id: &str, now_ms: u64) -> bool {
        self.0.get(id).is_none_or(|(failed_at, earlier)| {
            Duration::from_millis(now_ms.abs_diff(*failed_at))
                >= doubled(RETRY_PAUSE_MIN, *earlier, RETRY_PAUSE_MAX)
        })
    }

    fn note(&mut self, id: &str, has_worked: bool, now_ms: u64) {
        let earlier = self.0.remove(id).map_or(0, |(_, earlier)| earlier.saturating_add(1));
        self.0.extend((!has_worked).then(|| (id.into(), (now_ms, earlier))));
    }
}
