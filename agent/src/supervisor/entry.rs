//! What the supervisor keeps in memory about one epoch (one start of a runner): its phase, its desired state and its latest report.
//! The supervisor is the part of the agent that decides what to start and stop.
//!
//! A *shim* is the process that owns one runner's terminal and outlives the agent. A *start intent* is the runner's directory, which
//! the agent creates before it spawns the shim. The *exit record* is the file there that says how the runner ended. A *lease* is the
//! cluster's permission to run for some more time.

use stratavore_proto::v1;

use super::deadline::{DisconnectPolicy, RunnerLease, record_first_running};
use crate::epoch::RunnerKey;

/// The phase of one epoch on this host. It only moves forward, except that a start that fails returns to `Postponed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The runner cannot be started now, for example on a full disk; the start is retried.
    Postponed,
    /// The start intent is being written to disk.
    RecordingIntent,
    /// The start intent is on disk. The runner waits for its start request, for a lease, or for other starts to finish.
    IntentRecorded,
    /// The shim is being started.
    Starting,
    /// The shim is running.
    Live,
    /// The runner never started and never will; its exit record is being written.
    EndingUnstarted,
    /// The exit record is on disk, and the cluster has not acknowledged it yet.
    Ended,
}

/// The desired state of one epoch. Monotonic: it never goes back within an epoch (rule P15 in docs/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DesiredState {
    Run,
    Stop {
        /// Whether to send SIGKILL at once.
        force: bool,
        reason: String,
    },
    /// The cluster no longer has this epoch on this host, so the runner must be stopped.
    Gone,
}

impl DesiredState {
    /// Keeps the later of two desired states in the order `Run`, `Stop`, `Gone`. Of two stops, the first reason is kept.
    pub(crate) fn escalate(&mut self, other: Self) {
        match (&mut *self, other) {
            (Self::Gone, _) | (_, Self::Run) => {}
            (_, Self::Gone) => *self = Self::Gone,
            (Self::Stop { force, .. }, Self::Stop { force: other_force, .. }) => *force |= other_force,
            (Self::Run, stop) => *self = stop,
        }
    }

    /// `(force, reason)` if the runner must be stopped.
    pub(crate) fn stop(&self) -> Option<(bool, &str)> {
        match self {
            Self::Run => None,
            Self::Stop { force, reason } => Some((*force, reason)),
            Self::Gone => Some((false, REASON_NOT_WANTED)),
        }
    }
}

/// The reason recorded for runners that the cluster no longer wants here.
pub(crate) const REASON_NOT_WANTED: &str = "not_wanted";

#[derive(Debug, Clone)]
pub(crate) struct RunnerEntry {
    pub(crate) phase: Phase,
    pub(crate) want: DesiredState,
    /// The start request. `None` for an intent that was found on disk, until the cluster sends the request again.
    pub(crate) start: Option<Box<v1::RunnerStart>>,
    /// The latest report. Its revision number, `rev`, only grows.
    pub(crate) report: v1::Observation,
    /// The `force` flag of the last stop request that was sent to the shim, if any.
    pub(crate) stop_sent: Option<bool>,
    /// The number of start attempts that failed for lack of a resource.
    pub(crate) attempts: u32,
    /// Set if the cluster was restored from a backup and does not know this runner. The runner keeps running (rule P14).
    pub(crate) orphaned: bool,
    /// Highest revision that the cluster has acknowledged.
    pub(super) acked_rev: u64,
    /// What is known about the runner's deadline, the time at which it stops unless its lease is renewed.
    pub(super) lease: RunnerLease,
}

impl RunnerEntry {
    /// A fresh entry in `phase`, reported as starting, with revision 0.
    pub(crate) fn new(key: &RunnerKey, phase: Phase, start: Option<Box<v1::RunnerStart>>) -> Self {
        let report = blank_report(key, v1::RunnerState::Starting);
        let lease = start
            .as_deref()
            .map(|start| RunnerLease::requested(DisconnectPolicy::of_start(start)))
            .unwrap_or_default();
        Self {
            phase,
            want: DesiredState::Run,
            start,
            report,
            stop_sent: None,
            attempts: 0,
            orphaned: false,
            acked_rev: 0,
            lease,
        }
    }

    /// An entry for a report that came from the shim or from its exit record.
    pub(crate) fn observed(report: v1::Observation) -> Self {
        let phase = if is_final(&report) { Phase::Ended } else { Phase::Live };
        let mut entry = Self {
            phase,
            want: DesiredState::Run,
            start: None,
            report,
            stop_sent: None,
            attempts: 0,
            orphaned: false,
            acked_rev: 0,
            lease: RunnerLease::default(),
        };
        record_first_running(&mut entry);
        entry
    }

    /// Whether the shim may be running.
    pub(crate) fn may_run(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Live)
    }
}

/// True when the report says that the epoch is over.
pub(crate) fn is_final(report: &v1::Observation) -> bool {
    matches!(report.state(), v1::RunnerState::Terminated | v1::RunnerState::Failed)
}

/// A report with nothing but `key` and `state`, for a runner that has no shim.
#[must_use]
pub fn blank_report(key: &RunnerKey, state: v1::RunnerState) -> v1::Observation {
    v1::Observation {
        runner: key.runner().to_owned(),
        epoch: Some(key.epoch().into()),
        state: state.into(),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_desired_state_only_escalates_and_keeps_the_first_reason() {
        let stop = |force, reason: &str| DesiredState::Stop { force, reason: reason.into() };
        let mut want = DesiredState::Run;
        want.escalate(stop(false, "first"));
        want.escalate(DesiredState::Run);
        want.escalate(stop(true, "second"));
        want.escalate(stop(false, "third"));
        assert_eq!(want, stop(true, "first"));
        want.escalate(DesiredState::Gone);
        want.escalate(stop(true, "late"));
        assert_eq!(want, DesiredState::Gone);
    }
}
