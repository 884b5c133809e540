//! The order in which the pending runners of one project start. The scheduler iterates over the pending runners in this order.
//!
//! A runner's field `queued` is its [`QueuePlace`], which gives the order of arrival. It consists of the index of the Raft log
//! entry that made the runner pending, and an ordinal that orders the runners of that entry.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::iter::Peekable;
use std::sync::Arc;

use crate::apply::reply::{Code, Rejected};
use crate::host::fit::Need;
use crate::id::RunnerId;
use crate::project::ProjectRecord;
use crate::runner::{QueuePlace, RunnerRecord, RunnerSpec, RunnerState};

/// Priorities range from `-PRIORITY_MAX` to `PRIORITY_MAX`.
pub const PRIORITY_MAX: i32 = 9;

/// The runner that has waited longest starts first, and each step up in priority counts as having waited this much longer. A
/// runner with a higher priority therefore overtakes an older runner only if it was created soon enough after that runner.
pub const PRIORITY_STEP_MS: u64 = 60 * 60_000;

/// The pending runners of a project, grouped by priority. Each group is called a *level*, and is sorted by arrival.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PriorityLevels(BTreeMap<i32, BTreeMap<(QueuePlace, RunnerId), QueueEntry>>);

/// A pending runner. The entry holds the runner's record, not just its id: with a million runners, looking up the record would
/// take the scheduler longer than choosing a host for the runner.
type QueueEntry = (Fingerprint, Arc<RunnerRecord>);

/// A hash of a runner's requirements for a host; see [`Need::fingerprint`].
type Fingerprint = u64;

/// Iterates over a project's pending runners of all priorities, in the order in which they should start.
#[derive(Debug)]
pub struct RunnersInStartOrder<'a> {
    /// The runners that are still to come, for each priority.
    levels: Vec<Peekable<btree_map::Values<'a, (QueuePlace, RunnerId), QueueEntry>>>,
    /// The fingerprints given to [`Self::skip_fingerprint`].
    skipped: BTreeSet<Fingerprint>,
}

impl RunnersInStartOrder<'_> {
    /// Makes the iterator skip all remaining runners with this fingerprint, without reading their records.
    pub fn skip_fingerprint(&mut self, fingerprint: Fingerprint) {
        self.skipped.insert(fingerprint);
    }
}

impl<'a> Iterator for RunnersInStartOrder<'a> {
    type Item = &'a RunnerRecord;

    fn next(&mut self) -> Option<Self::Item> {
        self.levels.retain_mut(|level| {
            while level.next_if(|(fingerprint, _)| self.skipped.contains(fingerprint)).is_some() {}
            level.peek().is_some()
        });
        // Compare the first runner of each level. The oldest one goes next, but a higher priority makes a runner count as older.
        let sort_key = |runner: &RunnerRecord| {
            let head_start = i128::from(runner.spec.priority) * i128::from(PRIORITY_STEP_MS);
            (i128::from(runner.created_at.0) - head_start, runner.queued)
        };
        let next_level = match self.levels.len() {
            1 => 0,
            _ => {
                let levels = self.levels.iter_mut().enumerate();
                levels.filter_map(|(index, level)| Some((sort_key(&level.peek()?.1), index))).min()?.1
            }
        };
        self.levels[next_level].next().map(|(_, runner)| &**runner)
    }
}

impl PriorityLevels {
    pub(crate) fn insert(&mut self, runner: &Arc<RunnerRecord>) {
        self.0
            .entry(runner.spec.priority)
            .or_default()
            .insert((runner.queued, runner.id), (Need::of(runner).fingerprint(), Arc::clone(runner)));
    }

    pub(crate) fn remove(&mut self, runner: &RunnerRecord) {
        let Some(level) = self.0.get_mut(&runner.spec.priority) else { return };
        level.remove(&(runner.queued, runner.id));
        if level.is_empty() {
            self.0.remove(&runner.spec.priority);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn first_of_each_level(&self) -> impl Iterator<Item = &RunnerRecord> {
        self.0.values().filter_map(|level| Some(&*level.values().next()?.1))
    }

    pub(crate) fn in_order(&self) -> RunnersInStartOrder<'_> {
        let levels = self.0.values().map(|level| level.values().peekable()).collect();
        RunnersInStartOrder { levels, skipped: BTreeSet::new() }
    }

    /// The runners in the same batch as `runner`. The runners of a batch are adjacent in the queue.
    pub(crate) fn batch_of<'a>(
        &'a self,
        runner: &RunnerRecord,
    ) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        let (batch, lowest_id) = (runner.batch(), RunnerId::from_random([0; RunnerId::LENGTH]));
        let entries_from_batch_start = self
            .0
            .get(&runner.spec.priority)
            .zip(batch)
            .into_iter()
            .flat_map(move |(level, batch_start)| level.range((batch_start, lowest_id)..));
        entries_from_batch_start
            .map(|(_, (_, other))| &**other)
            .take_while(move |other| other.batch() == batch)
    }
}

impl RunnerRecord {
    /// Identifies the runner's batch by the `QueuePlace` of the batch's first runner. Returns `None` if the runner is not waiting
    /// in a batch. A restarted runner is never in a batch.
    #[must_use]
    pub fn batch(&self) -> Option<QueuePlace> {
        let is_in_batch = self.spec.together && self.state == RunnerState::Pending && self.restarts == 0;
        // The runners of a launch have consecutive places in the queue, and `self.ordinal` is this runner's index among them.
        // Going back that many places therefore gives the place of the launch's first runner.
        is_in_batch
            .then(|| QueuePlace { ordinal: self.queued.ordinal.saturating_sub(self.ordinal), ..self.queued })
    }
}

impl RunnerSpec {
    /// What the runner reserves on its host: slots, thousandths of a CPU core, and bytes of memory.
    #[must_use]
    pub fn resources(&self) -> [u128; 3] {
        [self.slots.into(), self.cpu_milli.into(), self.memory_bytes.into()]
    }
}

/// Refuses a batch that has more runners than the project's quota allows. Such a batch could never start, and the runners queued
/// behind it would wait forever.
pub(crate) fn check_batch(project: &ProjectRecord, spec: &RunnerSpec, count: usize) -> Result<(), Rejected> {
    let ProjectRecord { name, max_runners, .. } = project;
    if !spec.together || !spec.exemption.is_empty() || count <= *max_runners as usize {
        return Ok(());
    }
    let message = format!(
        "{count} runners cannot start together: project {name} may have {max_runners} runners at most"
    );
    Err(Rejected::new(
        Code::QuotaReached,
        message,
        format!("raise the quota with `stratavore quotas set {name} max-runners {count}`"),
    ))
}
