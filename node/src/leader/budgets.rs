//! The leader's loop for budgets. When a budget's period ends, the loop starts the next period, which *renews* the budget. The
//! loop also trims the table of *charges* (the records of each day's spending), so that the table stays bounded.

use std::time::Duration;

use stratavore_model::Command;
use stratavore_model::command::TrimSpending;
use tokio_util::sync::CancellationToken;

use crate::spending::calendar;
use crate::term::Term;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Deciding whether to trim means reading the whole table, so the loop decides only once in this many checks.
const CHECKS_PER_TRIM: u32 = 150;
/// The command that trims the table. It keeps the newest `charges_kept` charges, and merges the older charges into sums for each
/// project.
const TRIM_COMMAND: TrimSpending = TrimSpending { charges_kept: 250_000 };

/// Runs until this node's term as leader ends.
pub(super) async fn run(term: Term, stop: CancellationToken) {
    for check_number in (0..CHECKS_PER_TRIM).cycle() {
        if stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_none() {
            return;
        }
        let now = term.now();
        let due_commands: Vec<_> = term.raft.read(|state| {
            let trim = (check_number == 0 && TRIM_COMMAND.is_due(state))
                .then_some(Command::TrimSpending(TRIM_COMMAND));
            // `now` is the time according to this leader. The time in the replicated state never goes back, so it can be ahead of
            // `now`.
            calendar::due_renewals(state, now.max(state.now()))
                .into_iter()
                .map(Command::RenewBudgets)
                .chain(trim)
                .collect()
        });
        for command in due_commands {
            if let Err(error) = term.propose(command).await {
                tracing::info!(%error, "the command to renew budgets or trim charges was not committed");
            }
        }
    }
}
