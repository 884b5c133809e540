//! The Raft leader's loop that places queued runners on hosts.
//!
//! In each *round*, the loop asks the scheduler for a plan and proposes the plan's placements to Raft. Changes of the replicated
//! state trigger the rounds, and a slow timer is only a fallback. Runners that are queued while a proposal is in flight are
//! planned together in the next round.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use stratavore_model::command::{Assign, Placement as RunnerPlacement};
use stratavore_model::{Command, EventKind, HostId, Millis, RefusedPlacement, Reply, RunnerId, State};
use stratavore_raft::AppliedBatch;
use stratavore_scheduler::Plan;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

use crate::config::TaskHold;
use crate::leader::planning_input::{ClusterClock, QueuePlan, plan_queue};
use crate::term::Term;

/// Fallback in case a wake-up is ever missed.
const FALLBACK_INTERVAL: Duration = Duration::from_secs(5);

/// After a plan that places nothing, the next round is delayed by this factor times the planning time. A long queue of runners
/// that fit on no host thus uses only about a tenth of a CPU core.
const DELAY_FACTOR: u32 = 10;

/// The normal limit of that delay, and also the delay after a failed proposal. If planning took longer than this limit, the next
/// round is delayed by the planning time instead.
const DELAY_MAX: Duration = Duration::from_millis(100);

/// When to plan again.
enum NextRound {
    AtOnce,
    /// Sleep for `delay`, and then plan as soon as any Raft entry has been applied.
    OnChange {
        delay: Duration,
    },
    /// Sleep for `delay`, and then plan as soon as a Raft entry has been applied that might have freed capacity or queued a
    /// runner.
    OnUsefulChange {
        delay: Duration,
        /// Receives the changes. It was subscribed just before the last plan was made, so that no change is missed.
        changes: broadcast::Receiver<Arc<AppliedBatch>>,
        /// The longest wait: the fallback interval, or [`TimedPlan::replan_after`] if that is shorter.
        timeout: Duration,
    },
}

impl NextRound {
    /// Plan as soon as any Raft entry has been applied, without a delay.
    const ON_NEXT_CHANGE: Self = Self::OnChange { delay: Duration::ZERO };
}

/// See [`Assign::task_hold_ms`].
pub(super) fn offered_task_hold(raft: &stratavore_raft::Handle, setting: TaskHold) -> Option<u64> {
    let voters = raft.membership().voters().count();
    raft.read(|state| setting.offer(state, voters))
}

/// A plan with its timing.
struct TimedPlan {
    plan: Plan,
    planning_time: Duration,
    /// The time after which a queued runner might become placeable without any change of the state. For example, a runner has to
    /// wait for a while before it is restarted automatically.
    replan_after: Option<Duration>,
    /// The time that the plan takes as "now", in cluster time.
    cluster_time: Millis,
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
    planning_nanoseconds: AtomicU64,
}

/// The values of the counters at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PlacementTotals {
    pub(crate) placed: u64,
    pub(crate) refused: u64,
    pub(crate) rounds: u64,
    pub(crate) planning_seconds: f64,
}

impl PlacementCounters {
    pub(crate) fn read_totals(&self) -> PlacementTotals {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        PlacementTotals {
            placed: read(&self.inner.placed),
            refused: read(&self.inner.refused),
            rounds: read(&self.inner.rounds),
            planning_seconds: Duration::from_nanos(read(&self.inner.planning_nanoseconds)).as_secs_f64(),
        }
    }

    fn count_round(&self, planning_time: Duration) {
        self.inner.rounds.fetch_add(1, Ordering::Relaxed);
        let nanoseconds = u64::try_from(planning_time.as_nanos()).unwrap_or(u64::MAX);
        self.inner.planning_nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    /// Counts the successful and the refused placements in the reply to an `Assign` command.
    pub(crate) fn count_reply(&self, reply: &Reply) {
        if let Reply::Assigned { placed, refused } = reply {
            self.count_outcomes(placed.len(), refused);
        }
    }

    fn count_outcomes(&self, placed: usize, refused: &[RefusedPlacement]) {
        self.inner.placed.fetch_add(placed as u64, Ordering::Relaxed);
        self.inner.refused.fetch_add(refused.len() as u64, Ordering::Relaxed);
        for refusal in refused {
            let RefusedPlacement { runner, host, reason } = refusal;
            tracing::debug!(%runner, %host, %reason, "the state machine refused a placement");
        }
    }
}

/// The placement loop. It runs for one Raft term in which this node is the leader.
pub(crate) struct PlacementLoop {
    /// Gives access to Raft for the duration of the term.
    term: Term,
    counters: PlacementCounters,
    /// Estimates the cluster time between Raft entries.
    clock: ClusterClock,
    term_start: Instant,
    task_hold: TaskHold,
}

impl PlacementLoop {
    pub(crate) fn new(term: Term, counters: PlacementCounters, task_hold: TaskHold) -> Self {
        Self { term, counters, task_hold, clock: ClusterClock::default(), term_start: Instant::now() }
    }

    /// Runs until the term ends.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut applied_index = self.term.raft.subscribe_to_applied_index();
        loop {
            applied_index.mark_unchanged();
            let work = async {
                match self.run_round().await {
                    NextRound::AtOnce => {}
                    NextRound::OnChange { delay } => {
                        sleep_unless_zero(delay).await;
                        tokio::time::timeout(FALLBACK_INTERVAL, applied_index.changed()).await.ok();
                    }
                    NextRound::OnUsefulChange { delay, mut changes, timeout } => {
                        sleep_unless_zero(delay).await;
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
    async fn run_round(&mut self) -> NextRound {
        let changes = self.term.raft.subscribe_to_changes();
        let Some(TimedPlan { plan, planning_time, replan_after, cluster_time }) = self.make_plan() else {
            return NextRound::ON_NEXT_CHANGE;
        };
        if plan.assign.is_empty() {
            // No Raft entry can be applied while a plan is being made. The delay is at least as long as the planning time, so
            // that planning blocks the state machine for at most half of the time.
            let delay = (planning_time * DELAY_FACTOR).min(DELAY_MAX).max(planning_time);
            return NextRound::OnUsefulChange {
                delay,
                changes,
                timeout: replan_after.unwrap_or(FALLBACK_INTERVAL).min(FALLBACK_INTERVAL),
            };
        }
        // A large plan is split into several Raft entries. `plan.more` says that runners beyond this plan might be placeable.
        let mut entries = plan.entries().peekable();
        while let Some(entry) = entries.next() {
            match self.propose(entry, cluster_time, plan.more || entries.peek().is_some()).await {
                NextRound::AtOnce => {}
                other => return other,
            }
        }
        NextRound::AtOnce
    }

    /// Proposes the placements of one Raft entry. `has_more` says whether more runners might be placeable afterwards.
    async fn propose(&self, entry: &[(RunnerId, HostId)], cluster_time: Millis, has_more: bool) -> NextRound {
        let placements = entry.iter().map(|&(runner, host)| RunnerPlacement { runner, host }).collect();
        let task_hold_ms = offered_task_hold(&self.term.raft, self.task_hold);
        match self
            .term
            .propose_at(cluster_time, Command::Assign(Assign { placements, task_hold_ms }))
            .await
            .map(|applied| applied.reply)
        {
            Ok(Reply::Assigned { placed, refused }) => {
                self.counters.count_outcomes(placed.len(), &refused);
                // If every placement was refused, the plan is out of date, so the rest of it is dropped. `ON_NEXT_CHANGE` then starts
                // the next round at once: it waits for any entry applied since this round began, and this entry is one.
                if has_more && !placed.is_empty() { NextRound::AtOnce } else { NextRound::ON_NEXT_CHANGE }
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

    /// Waits for a change that might make a queued runner placeable. Most changes do not, because they only report the progress
    /// of a runner that already has a host.
    async fn wait_for_useful_change(&self, changes: &mut broadcast::Receiver<Arc<AppliedBatch>>) {
        // If the receiver has lagged or the channel has closed, a useful change might have been missed, so stop waiting.
        while let Ok(batch) = changes.recv().await {
            if self.term.raft.read(|state| is_useful_change(state, &batch)) {
                return;
            }
        }
    }

    /// Makes a plan, or returns `None` if no runner is queued.
    fn make_plan(&mut self) -> Option<TimedPlan> {
        let (started, wall_time, term_age) = (Instant::now(), self.term.now(), self.term_start.elapsed());
        let clock = &mut self.clock;
        let QueuePlan { plan, replan_after, cluster_time } =
            self.term.raft.read(|state| plan_queue(clock, state, wall_time, term_age))?;
        let planning_time = started.elapsed();
        self.counters.count_round(planning_time);
        Some(TimedPlan { plan, planning_time, replan_after, cluster_time })
    }
}

/// Sleeps, unless `delay` is zero. Tokio's timer rounds up, so even a sleep of zero would delay a runner's start by a
/// millisecond.
async fn sleep_unless_zero(delay: Duration) {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}

/// Whether `batch` could make a queued runner placeable. That is the case if it queued a runner, took a runner off its host,
/// changed a host, set a quota, set the amount of a resource that all hosts share, or replaced the whole state.
fn is_useful_change(state: &State, batch: &AppliedBatch) -> bool {
    // `has_no_host` is true for a runner that has left its host, for a newly queued runner, and for a deleted runner.
    let has_no_host = |id: &RunnerId| state.runner(*id).is_none_or(|runner| runner.occupied_host().is_none());
    let limit_is_set = batch
        .events
        .iter()
        .any(|event| matches!(event.kind, EventKind::QuotaSet | EventKind::ClusterResourcesSet));
    batch.state_replaced || limit_is_set || !batch.hosts.is_empty() || batch.runners.iter().any(has_no_host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_useful_changes_trigger_a_new_plan() {
        let state = State::new();
        let host = "0000000001".parse::<HostId>().unwrap();
        let batch = AppliedBatch { hosts: vec![host], ..AppliedBatch::default() };
        assert!(is_useful_change(&state, &batch));
        assert!(is_useful_change(&state, &AppliedBatch { state_replaced: true, ..AppliedBatch::default() }));
        assert!(!is_useful_change(&state, &AppliedBatch { index: 9, ..AppliedBatch::default() }));
    }
}
