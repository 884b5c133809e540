//! Placement: whenever something was applied and runners are queued, plan and propose. No tick is on the path; a slow one serves as a
//! fallback. While a proposal is in flight launches pile up and are planned together.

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
use crate::leader::planning_input::{PlanningInput, StateClock, planning_input};

/// Fallback in case a wake-up is ever missed.
const TICK: Duration = Duration::from_secs(5);

/// A plan that places no runner is not repeated before this many times its own duration: a long queue that fits nowhere takes at most a
/// tenth of a core.
const REST_FACTOR: u32 = 10;

/// The longest rest after a short plan, and that after a proposal that failed.
const REST_MAX: Duration = Duration::from_millis(100);

/// When to plan again.
enum Next {
    AtOnce,
    /// When something was applied, but not before `rest` is over.
    OnChange {
        rest: Duration,
    },
    /// When something was applied that may have freed capacity or queued a runner, but not before `rest` is over.
    OnRelief {
        rest: Duration,
        /// What was applied since before the plan.
        changes: broadcast::Receiver<Arc<AppliedBatch>>,
        /// The tick, or sooner the next start of a runner that backs off.
        latest: Duration,
    },
}

impl Next {
    /// As soon as something is applied.
    const NOW: Self = Self::OnChange { rest: Duration::ZERO };
}

/// A plan, how long it took, the time until a queued runner has waited long enough, and the state time that all of this refers to.
struct Planned {
    plan: Plan,
    took: Duration,
    due: Option<Duration>,
    at: Millis,
}

/// What placement did, for the metrics.
#[derive(Debug, Clone, Default)]
pub(crate) struct PlacementCounters {
    inner: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Counters {
    placed: AtomicU64,
    refused: AtomicU64,
    rounds: AtomicU64,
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

    fn round(&self, took: Duration) {
        self.inner.rounds.fetch_add(1, Ordering::Relaxed);
        let nanoseconds = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.inner.nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    /// Counts the outcomes of placements.
    pub(crate) fn assigned(&self, reply: &Reply) {
        if let Reply::Assigned { placed, refused } = reply {
            self.settled(placed.len(), refused);
        }
    }

    fn settled(&self, placed: usize, refused: &[RefusedPlacement]) {
        self.inner.placed.fetch_add(placed as u64, Ordering::Relaxed);
        self.inner.refused.fetch_add(refused.len() as u64, Ordering::Relaxed);
        for refusal in refused {
            let RefusedPlacement { runner, host, reason } = refusal;
            tracing::debug!(%runner, %host, %reason, "placement refused by apply");
        }
    }
}

/// The loop of one term.
pub(crate) struct Placement {
    term: Term,
    counters: PlacementCounters,
    clock: StateClock,
    /// The beginning of the term, which the clock counts from.
    origin: Instant,
}

impl Placement {
    pub(crate) fn new(term: Term, counters: PlacementCounters) -> Self {
        Self { term, counters, clock: StateClock::default(), origin: Instant::now() }
    }

    /// Runs until the term ends.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut applied = self.term.raft.applied();
        loop {
            applied.mark_unchanged();
            let work = async {
                match self.round().await {
                    Next::AtOnce => {}
                    Next::OnChange { rest } => {
                        pause(rest).await;
                        tokio::time::timeout(TICK, applied.changed()).await.ok();
                    }
                    Next::OnRelief { rest, mut changes, latest } => {
                        pause(rest).await;
                        tokio::time::timeout(latest, self.relief(&mut changes)).await.ok();
                    }
                }
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = work => {}
            }
        }
    }

    /// One plan and its proposal.
    async fn round(&mut self) -> Next {
        let changes = self.term.raft.changes();
        let Some(Planned { plan, took, due, at }) = self.plan() else { return Next::NOW };
        if plan.assign.is_empty() {
            // Nothing is applied during a plan, so rest long enough that even the longest queue leaves apply half of the time.
            let rest = (took * REST_FACTOR).min(REST_MAX).max(took);
            return Next::OnRelief { rest, changes, latest: due.unwrap_or(TICK).min(TICK) };
        }
        let mut entries = plan.entries().peekable();
        while let Some(entry) = entries.next() {
            match self.propose(entry, at, plan.more || entries.peek().is_some()).await {
                Next::AtOnce => {}
                other => return other,
            }
        }
        Next::AtOnce
    }

    async fn propose(&self, entry: &[(RunnerId, HostId)], at: Millis, more: bool) -> Next {
        let placements = entry.iter().map(|&(runner, host)| Placed { runner, host }).collect();
        match self
            .term
            .propose_at(at, Command::Assign(Assign { placements }))
            .await
            .map(|applied| applied.reply)
        {
            Ok(Reply::Assigned { placed, refused }) => {
                self.counters.settled(placed.len(), &refused);
                // Refusals alone mean that the state has moved on; the next change brings the next round.
                if more && !placed.is_empty() { Next::AtOnce } else { Next::NOW }
            }
            Ok(other) => {
                tracing::warn!(reply = ?other, "placement was not taken");
                Next::OnChange { rest: REST_MAX }
            }
            Err(error) => {
                tracing::info!(%error, "placement was not committed");
                Next::OnChange { rest: REST_MAX }
            }
        }
    }

    /// Waits for a change that may let a plan succeed where the last one did not: most changes are a runner's progress on its host,
    /// which helps no waiting runner.
    async fn relief(&self, changes: &mut broadcast::Receiver<Arc<AppliedBatch>>) {
        // If the receiver lagged or the channel closed, the changes are unknown.
        while let Ok(batch) = changes.recv().await {
            if self.term.raft.read(|state| may_help(state, &batch)) {
                return;
            }
        }
    }

    /// A plan; `None` when nothing is queued.
    fn plan(&mut self) -> Option<Planned> {
        let (started, wall, moment) = (Instant::now(), self.term.now(), self.origin.elapsed());
        let clock = &mut self.clock;
        let PlanningInput { plan, due, at } =
            self.term.raft.read(|state| planning_input(clock, state, wall, moment))?;
        let took = started.elapsed();
        self.counters.round(took);
        Some(Planned { plan, took, due, at })
    }
}

/// The timer counts in milliseconds and rounds up: even a zero sleep would add a tick to a launch.
async fn pause(rest: Duration) {
    if !rest.is_zero() {
        tokio::time::sleep(rest).await;
    }
}

/// Whether a runner was queued, a quota or a shared resource was set, or a host has changed or lost a runner (which may be forgotten by
/// now).
fn may_help(state: &State, batch: &AppliedBatch) -> bool {
    let leaves_or_waits = |id: &RunnerId| state.runner(*id).is_none_or(|runner| runner.occupies().is_none());
    let limit_is_set = batch
        .events
        .iter()
        .any(|event| matches!(event.kind, EventKind::QuotaSet | EventKind::ClusterResourcesSet));
    batch.jumped || limit_is_set || !batch.hosts.is_empty() || batch.runners.iter().any(leaves_or_waits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_jumps_may_help_and_nothing_does_not() {
        let state = State::new();
        let host = "0000000001".parse::<HostId>().unwrap();
        let batch = AppliedBatch { hosts: vec![host], ..AppliedBatch::default() };
        assert!(may_help(&state, &batch));
        assert!(may_help(&state, &AppliedBatch { jumped: true, ..AppliedBatch::default() }));
        assert!(!may_help(&state, &AppliedBatch { index: 9, ..AppliedBatch::default() }));
    }
}
