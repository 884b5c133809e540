//! Begins the new periods of budgets, and keeps the table of spending bounded.

use std::time::Duration;

use stratavore_model::Command;
use stratavore_model::command::TrimSpending;
use tokio_util::sync::CancellationToken;

use crate::leader::Term;
use crate::spending::calendar;

const LOOK: Duration = Duration::from_secs(2);
/// A trim reads the whole table.
const LOOKS_PER_TRIM: u32 = 150;
const TRIM: TrimSpending = TrimSpending { charges_kept: 250_000 };

/// Runs until the term ends.
pub(super) async fn run(term: Term, stop: CancellationToken) {
    for look in (0..LOOKS_PER_TRIM).cycle() {
        if stop.run_until_cancelled(tokio::time::sleep(LOOK)).await.is_none() {
            return;
        }
        let now = term.now();
        let due: Vec<_> = term.raft.read(|state| {
            let trim = (look == 0 && TRIM.is_due(state)).then_some(Command::TrimSpending(TRIM));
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
