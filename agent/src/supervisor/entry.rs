//! What the supervisor keeps in memory about one epoch: its phase, its desired state and its latest report. The *supervisor* is
//! the part of the host agent that decides what to start and stop.
//!
//! Before the host agent spawns a shim, it creates a directory for the epoch, called the *start intent*. The *exit record* is
//! the file there that says how the runner ended. A *report* tells the cluster the runner's state.

use stratavore_proto::v1;

use super::deadline::{DeadlineState, DisconnectPolicy, record_first_running_report};
use crate::epoch::RunnerKey;

/// The phase of one epoch on this host. It only moves forward, except that a start that fails returns to `Postponed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The runner cannot be started now, for example on a full disk; the start is retried.
    Postponed,
    /// The start intent is being written to disk.
    RecordingIntent,
    /// The start intent is on disk. The runner waits for a lease, for other starts to finish, or for the cluster to send the
    /// start request again. (A host agent that has restarted finds the intent on disk, but no longer has the request.)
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

/// The desired state of one epoch. It only moves forward, from `Run` to `Stop` to `Gone` (rule P15 in docs/internals/protocol.md).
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
    /// Moves on to `other` if that comes later in the order `Run`, `Stop`, `Gone`. Two stops are merged: the first reason is
    /// kept, and the result is forced if either is.
    pub(crate) fn escalate(&mut self, other: Self) {
        match (&mut *self, other) {
            (Self::Gone, _) | (_, Self::Run) => {}
            (_, Self::Gone) => *self = Self::Gone,
            (Self::Stop { force, .. }, Self::Stop { force: other_force, .. }) => *force |= other_force,
            (Self::Run, stop) => *self = stop,
        }
    }

    /// `(force, reason)` if the runner must be stopped.
    pub(crate) fn stop_request(&self) -> Option<(bool, &str)> {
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
    pub(crate) desired_state: DesiredState,
    /// The start request. `None` for a start intent that was found on disk, until the cluster sends the request again.
    pub(crate) start_request: Option<Box<v1::RunnerStart>>,
    /// The latest report. Its revision number, `rev`, only grows.
    pub(crate) report: v1::Observation,
    /// The `force` flag of the last stop request that was sent to the shim, if any.
    pub(crate) sent_stop_force: Option<bool>,
    /// Whether the cluster wants the runner paused. `None` until a node has said so, which leaves an adopted runner as it is.
    pub(super) wants_pause: Option<bool>,
    /// The number of start attempts that failed for lack of a resource.
    pub(crate) failed_starts: u32,
    /// Set if the cluster was restored from a backup and does not know this runner. The runner keeps running (rule P14).
    pub(crate) orphaned: bool,
    /// Highest revision that the cluster has acknowledged.
    pub(super) acked_rev: u64,
    /// What is known about the runner's deadline, the time at which the runner stops unless the host's lease is renewed.
    pub(super) deadline_state: DeadlineState,
}

impl RunnerEntry {
    /// A new entry in `phase`. Its report has the state `Starting` and revision 0.
    pub(crate) fn new(key: &RunnerKey, phase: Phase, start: Option<Box<v1::RunnerStart>>) -> Self {
        let report = blank_report(key, v1::RunnerState::Starting);
        // The `DisconnectPolicy` says whether the runner stops or keeps running when the host loses contact with the cluster.
        let deadline_state = start
            .as_deref()
            .map(|start| DeadlineState::with_policy(DisconnectPolicy::from_start_request(start)))
            .unwrap_or_default();
        Self {
            phase,
            desired_state: DesiredState::Run,
            start_request: start,
            report,
            sent_stop_force: None,
            wants_pause: None,
            failed_starts: 0,
            orphaned: false,
            acked_rev: 0,
            deadline_state,
        }
    }

    /// An entry for a report that came from the shim or from its exit record.
    pub(crate) fn from_report(report: v1::Observation) -> Self {
        let phase = if is_end_report(&report) { Phase::Ended } else { Phase::Live };
        let mut entry = Self {
            phase,
            desired_state: DesiredState::Run,
            start_request: None,
            report,
            sent_stop_force: None,
            wants_pause: None,
            failed_starts: 0,
            orphaned: false,
            acked_rev: 0,
            deadline_state: DeadlineState::default(),
        };
        // Until the cluster acknowledges a runner's first `Running` report, the runner stops if the lease runs out, whatever its
        // `DisconnectPolicy` says (rule P10). If the runner is live, `report` counts as its first `Running` report. Record the
        // revision, so that the acknowledgement can be recognized.
        record_first_running_report(&mut entry);
        entry
    }

    /// Whether the shim might be running.
    pub(crate) fn might_be_running(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Live)
    }
}

/// True when the report says that the epoch is over.
pub(crate) fn is_end_report(report: &v1::Observation) -> bool {
    matches!(report.state(), v1::RunnerState::Terminated | v1::RunnerState::Failed)
}

/// A report with nothing but `key` and `state`, for a runner that has no shim.
#[must_use]
pub fn blank_report(key: &RunnerKey, state: v1::RunnerState) -> v1::Observation {
    v1::Observation {
        runner: key.runner_id().to_owned(),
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
        let mut desired = DesiredState::Run;
        desired.escalate(stop(false, "first"));
        desired.escalate(DesiredState::Run);
        desired.escalate(stop(true, "second"));
        desired.escalate(stop(false, "third"));
        assert_eq!(desired, stop(true, "first"));
        desired.escalate(DesiredState::Gone);
        desired.escalate(stop(true, "late"));
        assert_eq!(desired, DesiredState::Gone);
    }
}
