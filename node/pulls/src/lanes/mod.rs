//! The four loops of a leader for one project. Each has a method `round`, which its caller repeats. They run side by side, so that a
//! slow push or a paced write never delays a launch, and they meet only in the rows.
//!
//! A lane's own fields only save work: any round can be dropped at any point, and a new leader begins with none.

mod git;
mod poll;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use stratavore_checkpoint::Examination;
use stratavore_forge::Forge;
use stratavore_model::command::RecordPoll;

pub use self::git::GitLane;
pub use self::poll::PollLane;
pub use self::write::WriteLane;
use crate::facts::{Facts, Orders, Setting};
use crate::pull::Pull;
use crate::words;

const FIRST_RETRY_MS: u64 = 1000;
const LAST_RETRY_MS: u64 = 60_000;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// It is tried again later.
    #[error("{0}")]
    Passing(String),
    /// Trying again would not help.
    #[error("{0}")]
    Refused(String),
    /// The row has changed since it was read.
    #[error("the pull has changed meanwhile")]
    Outdated,
    #[error(transparent)]
    Forge(#[from] stratavore_forge::Error),
}

pub type Result<T> = std::result::Result<T, Failure>;

/// What the lanes need of the cluster, for one project.
pub trait Cluster: Sync {
    fn now_ms(&self) -> u64;
    fn pulls(&self) -> Vec<Arc<Pull>>;
    fn pull(&self, id: &str) -> Option<Arc<Pull>>;
    fn facts(&self, pull: &Pull) -> Facts;
    /// Stores the pull and carries out the orders in one entry. [`Failure::Refused`] says why the session cannot run.
    fn commit(&self, pull: &Pull, facts: &Facts, orders: Orders) -> impl Future<Output = Result<()>> + Send;
    fn record(&self, poll: RecordPoll) -> impl Future<Output = Result<()>> + Send;
    /// Gives the pull's session its row back, if the store has it.
    fn find_session(&self, pull: &Pull) -> impl Future<Output = Result<()>> + Send;
    /// Has the host of a live session commit, merge and store its tree. Returns the conflicts that are left, if any.
    fn commit_tree(
        &self,
        pull: &Pull,
        merges_base: bool,
    ) -> impl Future<Output = Result<Option<String>>> + Send;
    fn examine(&self, pull: &Pull) -> impl Future<Output = Result<Examination>> + Send;
    fn push(
        &self,
        pull: &Pull,
        commit: String,
        over: Option<String>,
    ) -> impl Future<Output = Result<()>> + Send;
    /// The files in which each branch conflicts with `base`.
    fn conflicts(
        &self,
        base: String,
        branches: Vec<String>,
    ) -> impl Future<Output = Result<BTreeMap<String, Vec<String>>>> + Send;
    /// The model's last answer in each turn, without secrets.
    fn answers(&self, pull: &Pull) -> impl Future<Output = Result<Vec<String>>> + Send;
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
    /// Changes the newest row, and commits that together with what follows from it (rule G1).
    async fn update(&self, id: &str, change: impl Fn(&mut Pull)) -> Result<()> {
        let mut refusal = None::<String>;
        loop {
            let before =
                self.cluster.pull(id).unwrap_or_else(|| Arc::new(Pull { id: id.into(), ..Pull::default() }));
            let mut pull = Box::new((*before).clone());
            change(&mut pull);
            // Only a thread on the forge makes a pull here.
            if pull.revision == 0 && pull.status.issue_url.is_empty() && pull.status.url.is_empty() {
                return Ok(());
            }
            let facts = self.cluster.facts(&pull);
            let orders = pull.advance(&facts, &self.setting, refusal.as_deref());
            if *pull == *before && orders == Orders::default() {
                return Ok(());
            }
            match self.cluster.commit(&pull, &facts, orders).await {
                // Without a newer row to read, the next attempt would be the same.
                Err(Failure::Outdated) if self.cluster.pull(id).is_some_and(|row| row != before) => {}
                Err(Failure::Refused(reason)) if refusal.is_none() => refusal = Some(reason),
                result => return result,
            }
        }
    }

    /// Shows why the pull waits. If even that fails, the next attempt shows it.
    async fn show_problem(&self, id: &str, failure: &Failure) {
        self.update(id, |pull| {
            pull.notes.problem = words::cut(&failure.to_string(), words::REASON_BYTES_MAX)
        })
        .await
        .ok();
    }
}

/// Follows the sessions and the inbox.
#[derive(Debug, Default)]
pub struct SessionLane {
    /// The revision and facts for which each pull has been advanced.
    seen: BTreeMap<String, (u64, Facts)>,
}

impl SessionLane {
    pub async fn round(&mut self, project: &Project<'_, impl Cluster>) {
        let seen = std::mem::take(&mut self.seen);
        for pull in project.cluster.pulls().into_iter().filter(|pull| !pull.notes.outbox.has_taken_leave) {
            let now = (pull.revision, project.cluster.facts(&pull));
            if seen.get(&pull.id) == Some(&now) || project.update(&pull.id, |_| {}).await.is_ok() {
                self.seen.insert(pull.id.clone(), now);
            }
        }
    }
}

/// For each pull whose last attempt has failed: when that was, and how long the next one waits.
#[derive(Debug, Default)]
struct Retries(BTreeMap<String, (u64, u64)>);

impl Retries {
    fn is_due(&self, id: &str, now_ms: u64) -> bool {
        self.0.get(id).is_none_or(|(failed_at, pause)| now_ms.abs_diff(*failed_at) >= *pause)
    }

    fn note(&mut self, id: &str, has_worked: bool, now_ms: u64) {
        let pause = self.0.remove(id).map_or(FIRST_RETRY_MS, |(_, pause)| LAST_RETRY_MS.min(2 * pause));
        self.0.extend((!has_worked).then(|| (id.into(), (now_ms, pause))));
    }
}
