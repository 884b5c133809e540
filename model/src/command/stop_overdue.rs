//! `--max-runtime`.

use crate::command::{Body, CommandResult, PLACEMENTS_MAX, REVISED_SINCE, Success, Who};
use crate::lifecycle::{After, ask_to_stop};
use crate::reply::Reply;
use crate::tx::Tx;

/// Permanently stops the runners whose time is over: no policy restarts them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopOverdue {}

impl Body for StopOverdue {
    const NAME: &'static str = "stop_overdue";
    const WHO: Who = Who::Cluster;
    const SINCE: u32 = REVISED_SINCE;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let overdue =
            tx.state().overdue(tx.now()).take(PLACEMENTS_MAX).filter_map(|id| tx.state().runner(id));
        for mut runner in overdue.cloned().collect::<Vec<_>>() {
            runner.marks.overdue = true;
            ask_to_stop(tx, runner, false, After::End);
        }
        Ok(Success::done(Reply::Done))
    }
}
