//! Builds the *exit record*, the final status report, of a runner whose shim died without writing that record. This module does
//! no I/O.

use stratavore_proto::v1;

use crate::shim::deadline;

/// The revision number of an exit record that is built here. A report replaces another only if its revision is higher. A shim
/// raises the revision by one for each change of the runner's state, such as a pause, so it never reaches this number.
pub(super) const REV_WITHOUT_SHIM: u64 = 1_000_000_000;

/// What the host can observe about a dead shim that left no record.
#[derive(Debug, Clone, Default)]
pub struct DeadShim {
    /// Whether the machine has rebooted since the shim started.
    pub rebooted: bool,
    /// Whether the shim's deadline had passed. The deadline limits how long a runner is allowed to run without contact with the
    /// cluster, and the kernel kills the shim at that time (rule P11 in docs/internals/protocol.md).
    pub deadline_passed: bool,
    /// The runner's remaining processes that cannot be killed (rule P15).
    pub leftovers: Vec<String>,
    /// How the host tracks and kills all of the runner's processes: with a `cgroup`, with a PID namespace (`pidns`), or with
    /// neither (`weak`).
    pub kill_mechanism: String,
    pub started_at_unix_ms: i64,
}

impl DeadShim {
    /// Builds the exit record. `epoch` names this start of the runner, and `log_end` is the number of bytes of its output.
    #[must_use]
    pub fn into_exit_record(
        self,
        runner: &str,
        epoch: v1::Epoch,
        log_end: u64,
        ended_at_unix_ms: i64,
    ) -> v1::Observation {
        let reason = match (self.rebooted, self.deadline_passed) {
            (true, _) => "host_rebooted",
            (false, true) => deadline::REASON,
            (false, false) => "shim_lost",
        };
        let exit = v1::Exit { reason: reason.to_owned(), leftovers: self.leftovers, ..Default::default() };
        v1::Observation {
            runner: runner.to_owned(),
            epoch: Some(epoch),
            rev: REV_WITHOUT_SHIM,
            state: v1::RunnerState::Failed.into(),
            exit: Some(exit),
            reason: reason.to_owned(),
            log_end,
            started_at_unix_ms: self.started_at_unix_ms,
            ended_at_unix_ms,
            fence: self.kill_mechanism,
            ..Default::default()
        }
    }
}
