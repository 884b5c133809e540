//! The replicated command `StopOverdue` enforces `stratavore launch --max-runtime`. The Raft leader proposes it when a runner
//! has reached its maximum run time.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, PLACEMENTS_MAX, Senders, Success};
use crate::runner::lifecycle::{AfterStop, ask_to_stop};

/// Permanently stops the runners that have reached their maximum run time. They are not restarted, whatever their restart policy
/// is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopOverdue {}

impl CommandHandler for StopOverdue {
    const NAME: &'static str = "stop_overdue";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // Stop only a limited number of runners, so that one Raft entry is quick to apply. This reuses `PLACEMENTS_MAX`, the
        // limit on how many runners one entry can assign to hosts.
        let overdue =
            tx.state().overdue(tx.now()).take(PLACEMENTS_MAX).filter_map(|id| tx.state().runner(id));
        let force = false;
        for mut runner in overdue.cloned().collect::<Vec<_>>() {
            // Record why the runner is stopped, so that its exit is reported as caused by the time limit.
            runner.run_details.overdue = true;
            ask_to_stop(tx, runner, force, AfterStop::End);
        }
        Ok(Success::done(Reply::Done))
    }
}
