//! Builds the exit record of a runner whose shim died without writing one. A *shim* is the process that owns one runner's terminal and
//! outlives the agent. This module does no I/O.

use stratavore_proto::v1;

use crate::shim::deadline;

/// The revision number of such a record. The record with the higher revision wins. A shim counts one revision for each state change, so
/// this number is higher than any that the shim can have reported.
pub(super) const REV_WITHOUT_SHIM: u64 = 1000;

/// What the host can observe about a dead shim that left no record.
#[derive(Debug, Clone, Default)]
pub struct DeadShim {
    /// Whether the machine has rebooted since the shim started.
    pub rebooted: bool,
    /// Whether the shim's deadline had passed. The deadline limits how long a runner may run without contact with the cluster, and the
    /// kernel kills the shim at that time (rule P11 in docs/protocol.md).
    pub deadline_passed: bool,
    /// The runner's remaining processes that cannot be killed (rule P15).
    pub leftovers: Vec<String>,
    /// The mechanism that contained the runner's processes: `cgroup`, `pidns` or `weak`.
    pub fence: String,
    pub started_at_unix_ms: i64,
}

impl DeadShim {
    /// Builds the record. `epoch` names this start of the runner, and `log_end` is the number of bytes of its output.
    #[must_use]
    pub fn observation(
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
            fence: self.fence,
            ..Default::default()
        }
    }
}
