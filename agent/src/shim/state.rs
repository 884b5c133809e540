//! Builds a runner's status report: its state, its exit status, and a revision number, `rev`, that rises with each change of state.
//! This file is part of the *shim*, the process that owns one runner's terminal and outlives the agent. Revisions are counted in the shim
//! so that they survive a restart of the agent (rule P15 in docs/protocol.md). This module reads no clock: times are passed in.

use stratavore_proto::v1;

use super::ended::ProcessExit;
use super::wire::Record;

/// The current report about the runner.
#[derive(Debug)]
pub struct State {
    record: Record,
    stop_reason: Option<String>,
}

/// What is known about a runner when its processes have exited. `leftovers` names those that could not be killed, and `dropped_bytes`
/// counts the output that could not be logged.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The exit status and resource usage of the runner's command; `None` if it could not be killed.
    pub ended: Option<ProcessExit>,
    pub oom_killed: bool,
    pub leftovers: Vec<String>,
    pub dropped_bytes: u64,
}

impl State {
    /// The first report, in state `starting`. `epoch` identifies this start of the runner.
    pub fn starting(runner: String, epoch: Option<v1::Epoch>, boot_id: String) -> Self {
        let observation = v1::Observation {
            runner,
            epoch,
            rev: 1,
            state: v1::RunnerState::Starting.into(),
            ..Default::default()
        };
        let record = Record { observation: Some(observation), boot_id, ..Default::default() };
        Self { record, stop_reason: None }
    }

    pub const fn record(&self) -> &Record {
        &self.record
    }

    /// Records that the command is running. `fence` names the mechanism that keeps its processes together, so that all can be killed.
    pub fn running(&mut self, fence: &str, started_at_unix_ms: i64, command_pid: i32) {
        let (pid, fence) = (u32::try_from(command_pid).unwrap_or(0), fence.to_owned());
        self.advance(v1::RunnerState::Running, |observation| {
            observation.pid = pid;
            observation.fence = fence;
            observation.started_at_unix_ms = started_at_unix_ms;
        });
    }

    /// Records a stop request; the first reason is kept.
    pub fn stopping(&mut self, reason: &str) {
        if self.stop_reason.is_some() {
            return;
        }
        let reason = if reason.is_empty() { "stopped" } else { reason };
        self.stop_reason = Some(reason.to_owned());
        self.advance(v1::RunnerState::Stopping, |observation| reason.clone_into(&mut observation.reason));
    }

    /// Whether a stop was requested.
    pub const fn was_stopped(&self) -> bool {
        self.stop_reason.is_some()
    }

    /// Whether the runner is being *parked*: stopped so that its session can resume later. It must accept no more input.
    pub fn is_being_parked(&self) -> bool {
        matches!(self.stop_reason.as_deref(), Some("parked" | "memory_pressure"))
    }

    /// Records that the command could not be started.
    pub fn failed(&mut self, reason: &str, message: String, wall_ms: u64) {
        // Truncated to the length that fits in the record on disk.
        let detail = message[..message.floor_char_boundary(super::exit::MESSAGE_BYTES_MAX)].to_owned();
        self.record.message = message;
        let exit = v1::Exit { reason: reason.to_owned(), detail, ..Default::default() };
        let log_end = 0;
        self.end(v1::RunnerState::Failed, exit, log_end, wall_ms);
    }

    /// Records the runner's end. `log_end` is the total number of bytes of its output.
    pub fn ended(&mut self, outcome: Outcome, log_end: u64, wall_ms: u64) {
        self.record.dropped_bytes = outcome.dropped_bytes;
        let code = outcome.ended.and_then(|ended| ended.code());
        let signal = outcome.ended.and_then(|ended| ended.signal());
        let got_sigkill = outcome.ended.is_some_and(|ended| ended.was_killed());
        let reason = match &self.stop_reason {
            Some(reason) => reason.clone(),
            None if outcome.oom_killed && (signal.is_some() || got_sigkill) => "oom".into(),
            None if signal.is_some() => "signaled".into(),
            None if code.is_some() => "exited".into(),
            None => "unkillable".into(),
        };
        let state = if reason == "oom" { v1::RunnerState::Failed } else { v1::RunnerState::Terminated };
        let process_exit = outcome.ended;
        let exit = v1::Exit {
            code,
            signal,
            reason,
            core_dumped: process_exit.is_some_and(|ended| ended.core_dumped()),
            oom_killed: outcome.oom_killed,
            user_cpu_ms: process_exit.map_or(0, |ended| ended.user_us / 1000),
            system_cpu_ms: process_exit.map_or(0, |ended| ended.system_us / 1000),
            max_rss_bytes: process_exit.map_or(0, |ended| ended.max_rss_bytes),
            leftovers: outcome.leftovers,
            detail: String::new(),
        };
        self.end(state, exit, log_end, wall_ms);
    }

    /// Updates the output offset and the number of attached clients. `rev` stays, since the state is the same.
    pub fn refresh(&mut self, log_end: u64, viewers: usize) {
        if let Some(observation) = &mut self.record.observation {
            observation.log_end = log_end;
            observation.viewers = u32::try_from(viewers).unwrap_or(u32::MAX);
        }
    }

    fn end(&mut self, state: v1::RunnerState, exit: v1::Exit, log_end: u64, wall_ms: u64) {
        self.advance(state, |observation| {
            observation.reason.clone_from(&exit.reason);
            observation.exit = Some(exit);
            observation.log_end = log_end;
            observation.ended_at_unix_ms = i64::try_from(wall_ms).unwrap_or(i64::MAX);
        });
    }

    fn advance(&mut self, state: v1::RunnerState, change: impl FnOnce(&mut v1::Observation)) {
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

    fn state() -> State {
        State::starting("r".into(), None, "boot".into())
    }

    fn observation(state: &State) -> &v1::Observation {
        state.record.observation.as_ref().unwrap()
    }

    /// `status` is a raw wait status: a signal number, or an exit code shifted left by eight bits.
    fn outcome(status: i32) -> Outcome {
        let ended = ProcessExit { status, user_us: 5000, system_us: 0, max_rss_bytes: 4096 };
        Outcome { ended: Some(ended), ..Default::default() }
    }

    #[test]
    fn codes_and_signals_are_told_apart() {
        let mut exited = state();
        exited.ended(outcome(7 << 8), 10, 0);
        let exit = observation(&exited).exit.as_ref().unwrap();
        assert_eq!(
            (exit.code, exit.signal, exit.reason.as_str(), exit.user_cpu_ms),
            (Some(7), None, "exited", 5)
        );
        let mut killed = state();
        killed.ended(outcome(9), 10, 0);
        let exit = observation(&killed).exit.as_ref().unwrap();
        assert_eq!((exit.code, exit.signal, exit.reason.as_str()), (None, Some(9), "signaled"));
    }

    #[test]
    fn the_first_stop_reason_stays_and_every_transition_counts() {
        let mut state = state();
        state.stopping("host_stopped");
        state.stopping("later");
        state.ended(outcome(15), 3, 0);
        assert_eq!(observation(&state).reason, "host_stopped");
        assert_eq!(observation(&state).rev, 3);
        assert_eq!(observation(&state).state, i32::from(v1::RunnerState::Terminated));
    }

    #[test]
    fn an_oom_kill_is_reported_as_the_reason() {
        let mut state = state();
        state.ended(Outcome { oom_killed: true, ..outcome(9) }, 0, 0);
        assert_eq!(observation(&state).reason, "oom");
        assert_eq!(observation(&state).state, i32::from(v1::RunnerState::Failed));
    }
}
