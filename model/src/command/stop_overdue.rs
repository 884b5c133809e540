//! The replicated command `StopOverdue` enforces `launch --max-runtime`. The leader proposes it when a runner's time is over.

use crate::command::{CommandHandler, CommandResult, PLACEMENTS_MAX, Senders, Success, VERSION_6};
use crate::lifecycle::{AfterStop, ask_to_stop};
use crate::reply::Reply;
use crate::tx::Tx;

/// Permanently stops the runners whose time is over: no policy restarts them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopOverdue {}

impl CommandHandler for StopOverdue {
    const NAME: &'static str = "stop_overdue";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // The limit bounds the work of one Raft entry.
        let overdue =
            tx.state().overdue(tx.now()).take(PLACEMENTS_MAX).filter_map(|id| tx.state().runner(id));
        let force = false;
        for mut runner in overdue.cloned().collect::<Vec<_>>() {
            runner.marks.overdue = true;
            ask_to_stop(tx, runner, force, AfterStop::End);
        }
        Ok(Success::done(Reply::Done))
    }
}
