//! The leader's loop for budgets, which limit spending per day, week or month. It starts a budget's next
//! period when the current one ends, and trims old spending records so that their table stays bounded.

use std::time::Duration;

use stratavore_model::Command;
use stratavore_model::command::TrimSpending;
use tokio_util::sync::CancellationToken;

use crate::leader::Term;
use crate::spending::calendar;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Deciding whether to trim reads the whole table, so only one check in this many does it.
const CHECKS_PER_TRIM: u32 = 150;
/// Keeps this many daily lines of the bill. Older lines are merged into sums for each project.
const TRIM: TrimSpending = TrimSpending { charges_kept: 250_000 };

/// Runs until this node's term as leader ends.
pub(super) async fn run(term: Term, stop: CancellationToken) {
    for check_number in (0..CHECKS_PER_TRIM).cycle() {
        if stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_none() {
            return;
        }
        let now = term.now();
        let due: Vec<_> = term.raft.read(|state| {
            let trim = (check_number == 0 && TRIM.is_due(state)).then_some(Command::TrimSpending(TRIM));
            calendar::renewals(state, now.max(state.now()))
                .into_iter()
                .map(Command::RenewBudgets)
                .chain(trim)
                .collect()
        });
        for command in due {
            if let Err(error) = term.propose(command).await {
                tracing::info!(%error, "the renewal or trimming of budgets was not committed");
            }
        }
    }
}
