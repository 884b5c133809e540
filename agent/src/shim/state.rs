//! Builds the status report of a runner. The report is a `v1::Observation`. It holds the runner's state, its exit status, and a
//! revision number, `rev`, that rises with each change of state.
//!
//! This file is part of the shim. The shim keeps running when the host agent restarts. Revisions are counted in the shim so
//! that they survive such a restart (rule P15 in docs/internals/protocol.md). This module reads no clock: times are passed in.

use stratavore_proto::v1;

use super::ended::ProcessExit;
use super::wire::EpochStatus;

/// The exit reasons of a session that was stopped for its use of the disk.
pub(crate) const DISK_LIMIT: &str = "disk_limit";
pub(crate) const DISK_FULL: &str = "disk_full";

/// The runner's current status report.
#[derive(Debug)]
pub struct RunnerReport {
    /// The observation with some further details, in the form that is written to disk when the runner ends.
    record: EpochStatus,
    stop_reason: Option<String>,
}

/// What is known about a runner at its end.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The exit status and resource usage of the runner's command; `None` if it could not be killed.
    pub process_exit: Option<ProcessExit>,
    pub oom_killed: bool,
    /// The processes that could not be killed.
    pub leftovers: Vec<String>,
    /// The number of output bytes that could not be written to the runner's output log.
    pub dropped_bytes: u64,
    /// A failure is put down to the disk, since no program reports that cause reliably.
    pub is_disk_full: bool,
}

impl RunnerReport {
    /// The first report, in state `starting`.
    pub fn starting(runner: String, epoch: Option<v1::Epoch>, boot_id: String) -> Self {
        let observation = v1::Observation {
            runner,
            epoch,
            rev: 1,
            state: v1::RunnerState::Starting.into(),
            ..Default::default()
        };
        let record = EpochStatus { observation: Some(observation), boot_id, ..Default::default() };
        Self { record, stop_reason: None }
    }

    pub const fn record(&self) -> &EpochStatus {
        &self.record
    }

    /// Records that the command is running. `fence` names the mechanism, such as a cgroup, with which all of its processes
    /// can be killed.
    pub fn mark_running(&mut self, fence: &str, started_at_unix_ms: i64, command_pid: i32) {
        let (pid, fence) = (u32::try_from(command_pid).unwrap_or(0), fence.to_owned());
        self.change_state(v1::RunnerState::Running, |observation| {
            observation.pid = pid;
            observation.fence = fence;
            observation.started_at_unix_ms = started_at_unix_ms;
        });
    }

    /// Records a stop request. Only the first request has an effect.
    pub fn mark_stopping(&mut self, reason: &str) {
        if self.stop_reason.is_some() {
            return;
        }
        let reason = if reason.is_empty() { "stopped" } else { reason };
        self.stop_reason = Some(reason.to_owned());
        self.change_state(v1::RunnerState::Stopping, |observation| {
            reason.clone_into(&mut observation.reason)
        });
    }

    pub fn is_paused(&self) -> bool {
        self.record
            .observation
            .as_ref()
            .is_some_and(|observation| observation.state() == v1::RunnerState::Paused)
    }

    /// Records that the processes are suspended, or run again.
    pub fn mark_paused(&mut self, paused: bool) {
        self.change_state(if paused { v1::RunnerState::Paused } else { v1::RunnerState::Running }, |_| {});
    }

    /// Whether a stop was requested.
    pub const fn is_stop_requested(&self) -> bool {
        self.stop_reason.is_some()
    }

    /// Whether the runner is being parked. Such a runner must accept no more input. A session that is stopped because the host
    /// is short of memory also counts as parked.
    pub fn is_being_parked(&self) -> bool {
        matches!(self.stop_reason.as_deref(), Some("parked" | "memory_pressure"))
    }

    /// Records that the command could not be started.
    pub fn mark_failed(&mut self, reason: &str, message: String, now_unix_ms: u64) {
        // `self.record` must fit in one disk block. The code that writes the record truncates `record.message` but not
        // `exit.detail`, so `detail` is truncated here.
        let detail = message[..message.floor_char_boundary(super::exit::TEXT_BYTES_MAX)].to_owned();
        self.record.message = message;
        let exit = v1::Exit { reason: reason.to_owned(), detail, ..Default::default() };
        let log_end = 0;
        self.record_exit(v1::RunnerState::Failed, exit, log_end, now_unix_ms);
    }

    /// Records the runner's end. `log_end` is the total number of bytes of its output.
    pub fn mark_ended(&mut self, outcome: Outcome, log_end: u64, now_unix_ms: u64) {
        self.record.dropped_bytes = outcome.dropped_bytes;
        let code = outcome.process_exit.and_then(|exit| exit.code());
        let signal = outcome.process_exit.and_then(|exit| exit.signal());
        // `was_killed` also counts exit code 137, with which a shell reports that SIGKILL has ended its child.
        let got_sigkill = outcome.process_exit.is_some_and(|exit| exit.was_killed());
        let reason = match &self.stop_reason {
            Some(reason) => reason.clone(),
            None if outcome.oom_killed && (signal.is_some() || got_sigkill) => "oom".into(),
            None if outcome.is_disk_full && code.or(signal).is_some_and(|status| status != 0) => {
                DISK_FULL.into()
            }
            None if signal.is_some() => "signaled".into(),
            None if code.is_some() => "exited".into(),
            None => "unkillable".into(),
        };
        let state = if ["oom", DISK_LIMIT, DISK_FULL].contains(&reason.as_str()) {
            v1::RunnerState::Failed
        } else {
            v1::RunnerState::Terminated
        };
        let process_exit = outcome.process_exit;
        let exit = v1::Exit {
            code,
            signal,
            reason,
            core_dumped: process_exit.is_some_and(|exit| exit.core_dumped()),
            oom_killed: outcome.oom_killed,
            user_cpu_ms: process_exit.map_or(0, |exit| exit.user_us / 1000),
            system_cpu_ms: process_exit.map_or(0, |exit| exit.system_us / 1000),
            max_rss_bytes: process_exit.map_or(0, |exit| exit.max_rss_bytes),
            leftovers: outcome.leftovers,
            detail: String::new(),
        };
        self.record_exit(state, exit, log_end, now_unix_ms);
    }

    /// Updates `log_end`, the number of output bytes so far, and `viewers`, the number of clients that are attached to the
    /// terminal. `rev` does not change, since the runner's state is the same.
    pub fn update_counters(&mut self, log_end: u64, viewers: usize) {
        if let Some(observation) = &mut self.record.observation {
            observation.log_end = log_end;
            observation.viewers = u32::try_from(viewers).unwrap_or(u32::MAX);
        }
    }

    fn record_exit(&mut self, state: v1::RunnerState, exit: v1::Exit, log_end: u64, now_unix_ms: u64) {
        self.change_state(state, |observation| {
            observation.reason.clone_from(&exit.reason);
            observation.exit = Some(exit);
            observation.log_end = log_end;
            observation.ended_at_unix_ms = i64::try_from(now_unix_ms).unwrap_or(i64::MAX);
        });
    }

    fn change_state(&mut self, state: v1::RunnerState, change: impl FnOnce(&mut v1::Observation)) {
        if let Some(observation) = &mut self.record.observation {
            observation.rev += 1;
            observation.state = state.into();
            change(observation);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starting_report() -> RunnerReport {
        RunnerReport::starting("r".into(), None, "boot".into())
    }

    fn observation(report: &RunnerReport) -> &v1::Observation {
        report.record.observation.as_ref().unwrap()
    }

    /// `status` is a raw wait status: a signal number, or an exit code shifted left by eight bits.
    fn outcome(status: i32) -> Outcome {
        let exit = ProcessExit { status, user_us: 5000, system_us: 0, max_rss_bytes: 4096 };
        Outcome { process_exit: Some(exit), ..Default::default() }
    }

    #[test]
    fn exit_codes_and_signals_are_told_apart() {
        let mut exited = starting_report();
        exited.mark_ended(outcome(7 << 8), 10, 0);
        let exit = observation(&exited).exit.as_ref().unwrap();
        assert_eq!(
            (exit.code, exit.signal, exit.reason.as_str(), exit.user_cpu_ms),
            (Some(7), None, "exited", 5)
        );
        let mut killed = starting_report();
        killed.mark_ended(outcome(9), 10, 0);
        let exit = observation(&killed).exit.as_ref().unwrap();
        assert_eq!((exit.code, exit.signal, exit.reason.as_str()), (None, Some(9), "signaled"));
    }

    #[test]
    fn the_first_stop_reason_is_kept_and_every_change_of_state_raises_the_revision() {
        let mut report = starting_report();
        report.mark_stopping("host_stopped");
        report.mark_stopping("later");
        report.mark_ended(outcome(15), 3, 0);
        assert_eq!(observation(&report).reason, "host_stopped");
        assert_eq!(observation(&report).rev, 3);
        assert_eq!(observation(&report).state, i32::from(v1::RunnerState::Terminated));
    }

    #[test]
    fn an_oom_kill_is_reported_as_the_reason() {
        let mut report = starting_report();
        report.mark_ended(Outcome { oom_killed: true, ..outcome(9) }, 0, 0);
        assert_eq!(observation(&report).reason, "oom");
        assert_eq!(observation(&report).state, i32::from(v1::RunnerState::Failed));
    }
}
