//! The leader's loop that assigns queued runners to hosts. Whenever a Raft entry is applied and runners are
//! queued, it asks the scheduler for a plan and proposes it. It is driven by state changes, with a slow timer
//! only as a fallback. Runners that are queued while a proposal is in flight are planned together in the next
//! round.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use stratavore_model::command::{Assign, Placement as Placed};
use stratavore_model::{Command, EventKind, HostId, Millis, RefusedPlacement, Reply, RunnerId, State};
use stratavore_raft::AppliedBatch;
use stratavore_scheduler::Plan;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

use crate::leader::Term;
use crate::leader::planning_input::{QueuePlan, StateClock, plan_queue};

/// Fallback in case a wake-up is ever missed.
const FALLBACK_INTERVAL: Duration = Duration::from_secs(5);

/// After a plan that places nothing, the loop pauses this many times as long as the plan took. A long queue
/// that fits nowhere thus uses about a tenth of a core.
const DELAY_FACTOR: u32 = 10;

/// The upper limit of that pause, unless the plan itself took longer. Also the pause after a failed proposal.
const DELAY_MAX: Duration = Duration::from_millis(100);

/// When to plan again.
enum NextRound {
    AtOnce,
    /// After `delay`, as soon as any entry is applied.
    OnChange {
        delay: Duration,
    },
    /// After `delay`, as soon as an entry is applied that may have freed capacity or queued a runner.
    OnUsefulChange {
        delay: Duration,
        /// The changes applied since just before the plan was made.
        changes: broadcast::Receiver<Arc<AppliedBatch>>,
        /// The longest wait: the fallback interval, or less if a runner's back-off ends sooner. A back-off is the pause before
        /// an automatic restart.
        timeout: Duration,
    },
}

impl NextRound {
    /// As soon as something is applied.
    const ON_NEXT_CHANGE: Self = Self::OnChange { delay: Duration::ZERO };
}

/// A plan with its timing.
struct Planned {
    plan: Plan,
    /// How long the plan took to compute.
    took: Duration,
    /// The time until a wait ends that holds back a queued runner, such as its back-off.
    due: Option<Duration>,
    /// The time on the cluster's replicated clock for which the plan was made.
    at: Millis,
}

/// Counters of placement, for the metrics.
#[derive(Debug, Clone, Default)]
pub(crate) struct PlacementCounters {
    inner: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Counters {
    placed: AtomicU64,
    /// Placements that the state machine refused when it applied them.
    refused: AtomicU64,
    rounds: AtomicU64,
    /// The time spent planning, over all rounds.
    nanoseconds: AtomicU64,
}

/// A sample of the counters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PlacementFigures {
    pub(crate) placed: u64,
    pub(crate) refused: u64,
    pub(crate) rounds: u64,
    pub(crate) seconds: f64,
}

impl PlacementCounters {
    pub(crate) fn figures(&self) -> PlacementFigures {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        PlacementFigures {
            placed: read(&self.inner.placed),
            refused: read(&self.inner.refused),
            rounds: read(&self.inner.rounds),
            seconds: Duration::from_nanos(read(&self.inner.nanoseconds)).as_secs_f64(),
        }
    }

    fn count_round(&self, took: Duration) {
        self.inner.rounds.fetch_add(1, Ordering::Relaxed);
        let nanoseconds = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.inner.nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    /// Counts the outcomes of placements.
    pub(crate) fn assigned(&self, reply: &Reply) {
        if let Reply::Assigned { placed, refused } = reply {
            self.count_outcomes(placed.len(), refused);
        }
    }

    fn count_outcomes(&self, placed: usize, refused: &[RefusedPlacement]) {
        self.inner.placed.fetch_add(placed as u64, Ordering::Relaxed);
        self.inner.refused.fetch_add(refused.len() as u64, Ordering::Relaxed);
        for refusal in refused {
            let RefusedPlacement { runner, host, reason } = refusal;
            tracing::debug!(%runner, %host, %reason, "placement refused by apply");
        }
    }
}

/// The task that runs for one term of this node as leader.
pub(crate) struct Placement {
    term: Term,
    counters: PlacementCounters,
    /// Estimates the cluster's time between Raft entries.
    clock: StateClock,
    term_start: Instant,
}

impl Placement {
    pub(crate) fn new(term: Term, counters: PlacementCounters) -> Self {
        Self { term, counters, clock: StateClock::default(), term_start: Instant::now() }
    }

    /// Runs until the term ends.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut applied = self.term.raft.applied();
        loop {
            applied.mark_unchanged();
            let work = async {
                match self.round().await {
                    NextRound::AtOnce => {}
                    NextRound::OnChange { delay } => {
                        pause(delay).await;
                        tokio::time::timeout(FALLBACK_INTERVAL, applied.changed()).await.ok();
                    }
                    NextRound::OnUsefulChange { delay, mut changes, timeout } => {
                        pause(delay).await;
                        tokio::time::timeout(timeout, self.wait_for_useful_change(&mut changes)).await.ok();
                    }
                }
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = work => {}
            }
        }
    }

    /// Makes one plan and proposes it.
    async fn round(&mut self) -> NextRound {
        let changes = self.term.raft.changes();
        let Some(Planned { plan, took, due, at }) = self.plan() else { return NextRound::ON_NEXT_CHANGE };
        if plan.assign.is_empty() {
            // Planning blocks the state machine. Pause at least as long as the plan took, so that entries can
            // be applied half of the time.
            let delay = (took * DELAY_FACTOR).min(DELAY_MAX).max(took);
            return NextRound::OnUsefulChange {
                delay,
                changes,
                timeout: due.unwrap_or(FALLBACK_INTERVAL).min(FALLBACK_INTERVAL),
            };
        }
        // A large plan takes several Raft entries.
        let mut entries = plan.entries().peekable();
        while let Some(entry) = entries.next() {
            match self.propose(entry, at, plan.more || entries.peek().is_some()).await {
                NextRound::AtOnce => {}
                other => return other,
            }
        }
        NextRound::AtOnce
    }

    /// Proposes the placements of one Raft entry. `more` says whether further runners may be placeable after them.
    async fn propose(&self, entry: &[(RunnerId, HostId)], at: Millis, more: bool) -> NextRound {
        let placements = entry.iter().map(|&(runner, host)| Placed { runner, host }).collect();
        match self
            .term
            .propose_at(at, Command::Assign(Assign { placements }))
            .await
            .map(|applied| applied.reply)
        {
            Ok(Reply::Assigned { placed, refused }) => {
                self.counters.count_outcomes(placed.len(), &refused);
                // If every placement was refused, the state has changed since the plan. Wait for the next
                // change.
                if more && !placed.is_empty() { NextRound::AtOnce } else { NextRound::ON_NEXT_CHANGE }
            }
            Ok(other) => {
                tracing::warn!(reply = ?other, "placement was not accepted");
                NextRound::OnChange { delay: DELAY_MAX }
            }
            Err(error) => {
                tracing::info!(%error, "placement was not committed");
                NextRound::OnChange { delay: DELAY_MAX }
            }
        }
    }

    /// Waits for a change that may let a plan succeed where the last one did not: most changes are a runner's progress on its host,
    /// which helps no waiting runner.
    async fn wait_for_useful_change(&self, changes: &mut broadcast::Receiver<Arc<AppliedBatch>>) {
        // If the receiver lagged or the channel closed, the changes are unknown.
        while let Ok(batch) = changes.recv().await {
            if self.term.raft.read(|state| may_help(state, &batch)) {
                return;
            }
        }
    }

    /// Makes a plan, or returns `None` if no runner is queued.
    fn plan(&mut self) -> Option<Planned> {
        let (started, wall_time, term_age) = (Instant::now(), self.term.now(), self.term_start.elapsed());
        let clock = &mut self.clock;
        let QueuePlan { plan, due, at } =
            self.term.raft.read(|state| plan_queue(clock, state, wall_time, term_age))?;
        let took = started.elapsed();
        self.counters.count_round(took);
        Some(Planned { plan, took, due, at })
    }
}

/// Sleeps, unless `delay` is zero. Tokio's timer rounds up, so even a zero sleep would add a millisecond to a
/// launch.
async fn pause(delay: Duration) {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}

/// Whether `batch` could make a queued runner placeable: it queued a runner, set a quota or a shared
/// resource, changed a host, or took a runner off its host.
fn may_help(state: &State, batch: &AppliedBatch) -> bool {
    // This is true of a newly queued runner too, and of one that has already been deleted from the state.
    let is_off_host = |id: &RunnerId| state.runner(*id).is_none_or(|runner| runner.occupies().is_none());
    let limit_is_set = batch
        .events
        .iter()
        .any(|event| matches!(event.kind, EventKind::QuotaSet | EventKind::ClusterResourcesSet));
    batch.state_replaced || limit_is_set || !batch.hosts.is_empty() || batch.runners.iter().any(is_off_host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_relevant_changes_trigger_a_new_plan() {
        let state = State::new();
        let host = "0000000001".parse::<HostId>().unwrap();
        let batch = AppliedBatch { hosts: vec![host], ..AppliedBatch::default() };
        assert!(may_help(&state, &batch));
        assert!(may_help(&state, &AppliedBatch { state_replaced: true, ..AppliedBatch::default() }));
        assert!(!may_help(&state, &AppliedBatch { index: 9, ..AppliedBatch::default() }));
    }
}
