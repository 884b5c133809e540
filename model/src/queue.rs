//! The order in which the pending runners of one project start. The scheduler iterates over them in this order.
//!
//! A *batch* is the runners of one launch that must start together. A runner's field `queued` is its [`QueuePlace`]: the log index at which
//! it became pending, and an ordinal within that log entry.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::iter::Peekable;
use std::sync::Arc;

use crate::fit::Need;
use crate::id::RunnerId;
use crate::project::ProjectRecord;
use crate::reply::{Code, Rejected};
use crate::runner::{QueuePlace, RunnerRecord, RunnerSpec, RunnerState};

/// Priorities range from minus this value to this value.
pub const PRIORITY_MAX: i32 = 9;

/// One level of priority counts as this much waiting time, so a runner of low priority is overtaken only for a limited time.
pub const PRIORITY_STEP_MS: u64 = 60 * 60_000;

/// Pending runners of a project: one level for each priority, each in order of arrival.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PriorityLevels(BTreeMap<i32, BTreeMap<(QueuePlace, RunnerId), Pending>>);

/// A pending runner. It holds the row itself, because among a million runners a lookup by id takes longer than finding a host.
type Pending = (Fingerprint, Arc<RunnerRecord>);

/// A hash of what a runner needs of its host; see [`Need::fingerprint`].
type Fingerprint = u64;

/// Iterates over a project's pending runners of all priorities, in the order in which they should start.
#[derive(Debug)]
pub struct InOrder<'a> {
    /// The runners that are still to come, for each priority.
    levels: Vec<Peekable<btree_map::Values<'a, (QueuePlace, RunnerId), Pending>>>,
    /// The fingerprints given to [`Self::skip_all`].
    skipped: BTreeSet<Fingerprint>,
}

impl InOrder<'_> {
    /// From now on skips runners whose need has this fingerprint, without reading their rows.
    pub fn skip_all(&mut self, fingerprint: Fingerprint) {
        self.skipped.insert(fingerprint);
    }
}

impl<'a> Iterator for InOrder<'a> {
    type Item = &'a RunnerRecord;

    fn next(&mut self) -> Option<Self::Item> {
        self.levels.retain_mut(|level| {
            while level.next_if(|(fingerprint, _)| self.skipped.contains(fingerprint)).is_some() {}
            level.peek().is_some()
        });
        let sort_key = |runner: &RunnerRecord| {
            let head_start = i128::from(runner.spec.priority) * i128::from(PRIORITY_STEP_MS);
            (i128::from(runner.created_at.0) - head_start, runner.queued)
        };
        let next_level = match self.levels.len() {
            1 => 0,
            _ => {
                let levels = self.levels.iter_mut().enumerate();
                levels.filter_map(|(at, level)| Some((sort_key(&level.peek()?.1), at))).min()?.1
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

    /// The first runner of each priority level.
    pub(crate) fn heads(&self) -> impl Iterator<Item = &RunnerRecord> {
        self.0.values().filter_map(|level| Some(&*level.values().next()?.1))
    }

    pub(crate) fn in_order(&self) -> InOrder<'_> {
        let levels = self.0.values().map(|level| level.values().peekable()).collect();
        InOrder { levels, skipped: BTreeSet::new() }
    }

    /// The runners in the same batch as `runner`, which are adjacent in the queue.
    pub(crate) fn batch_of<'a>(
        &'a self,
        runner: &RunnerRecord,
    ) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        let (batch, lowest_id) = (runner.batch(), RunnerId::from_random([0; RunnerId::LENGTH]));
        let from_batch_on = self
            .0
            .get(&runner.spec.priority)
            .zip(batch)
            .into_iter()
            .flat_map(move |(level, first)| level.range((first, lowest_id)..));
        from_batch_on.map(|(_, (_, other))| &**other).take_while(move |other| other.batch() == batch)
    }
}

impl RunnerRecord {
    /// Identifies the runner's batch by the queue position of the batch's first runner. Only a runner's first start belongs to a batch.
    #[must_use]
    pub fn batch(&self) -> Option<QueuePlace> {
        let is_in_batch = self.spec.together && self.state == RunnerState::Pending && self.restarts == 0;
        // `self.ordinal` is the runner's position among the runners of its launch.
        is_in_batch
            .then(|| QueuePlace { ordinal: self.queued.ordinal.saturating_sub(self.ordinal), ..self.queued })
    }
}

impl RunnerSpec {
    /// The slots, thousandths of a core and bytes of memory that the runner reserves.
    #[must_use]
    pub fn resources(&self) -> [u128; 3] {
        [self.slots.into(), self.cpu_milli.into(), self.memory_bytes.into()]
    }
}

/// Refuses a batch that is larger than the project's quota of runners. It could never start, and would block the quota for ever.
pub(crate) fn check_batch(project: &ProjectRecord, spec: &RunnerSpec, count: usize) -> Result<(), Rejected> {
    let ProjectRecord { name, max_runners, .. } = project;
    // `spec.god` is an operator's reason for exempting the launch from quotas. It is empty for a normal launch.
    if !spec.together || !spec.god.is_empty() || count <= *max_runners as usize {
        return Ok(());
    }
    let message = format!("{count} runners cannot start together: project {name} may have {max_runners}");
    Err(Rejected::new(
        Code::QuotaReached,
        message,
        format!("raise it with `stratavore quotas set {name} max-runners {count}`"),
    ))
}
