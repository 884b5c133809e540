//! Builds the end record of an epoch whose shim died without writing one. No I/O.

use stratavore_proto::v1;

use crate::shim::deadline;

/// The revision of a record written without a shim: above every one a shim can have counted to, since it counts
/// transitions of one epoch.
pub(super) const REV_WITHOUT_SHIM: u64 = 1000;

/// What the host can observe about a dead shim that left no record.
#[derive(Debug, Clone, Default)]
pub struct DeadShim {
    /// It ran under another boot id.
    pub rebooted: bool,
    /// Its deadline had passed (P11).
    pub deadline_passed: bool,
    /// The remaining processes of its tree that cannot be killed (P15).
    pub leftovers: Vec<String>,
    pub fence: String,
    pub started_at_unix_ms: i64,
}

impl DeadShim {
    /// The record that takes the place of the shim's own.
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
