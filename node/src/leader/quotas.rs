//! Copies the `quotas` section of the Raft leader's configuration into the replicated state, but only if the section differs from
//! the one that was copied last. A change made with `stratavore quotas set` is therefore not overwritten after each election. A
//! leader whose configuration has no such section changes nothing.

use std::time::Duration;

use stratavore_model::command::{ResetBudget, SetBudget};
use stratavore_model::spending::{self, GLOBAL, Period, Unit};
use stratavore_model::{Command, Millis, Reply, State};
use stratavore_settings::quotas::Quota;
use tokio_util::sync::CancellationToken;

use crate::config::Quotas;
use crate::spending::calendar;
use crate::term::Term;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Retries until the configured quotas are in the replicated state, or until this node's term as leader ends.
pub(super) async fn run(term: Term, quotas: Quotas, stop: CancellationToken) {
    let work = async {
        // The field `configured` holds the whole section as text, or `None` if the configuration has no such section.
        while quotas.to_command().configured.is_some() && !propose_if_changed(&term, &quotas).await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Proposes the configured quotas if the section has changed. Returns true when nothing is left to do, and false if the caller
/// should retry.
async fn propose_if_changed(term: &Term, quotas: &Quotas) -> bool {
    // First bring this node's state up to date. Otherwise it might not yet show the section that the previous leader copied.
    if term.raft.linearize().await.is_err() {
        return false;
    }
    let (set_quotas, now) = (quotas.to_command(), term.now());
    let (last_copied_section, budget_command) = term.raft.read(|state| {
        // The daily limit on language-model tokens is stored as a spending budget, so it needs a separate command.
        let budget_command =
            quotas.amount(Quota::TokensPerDay).and_then(|tokens| daily_budget_command(state, tokens, now));
        (state.cluster().map(|cluster| cluster.configured_quotas.clone()), budget_command)
    });
    // The cluster is not initialized yet.
    if last_copied_section.is_none() {
        return false;
    }
    if last_copied_section == set_quotas.configured {
        return true;
    }
    let commands = budget_command.into_iter().chain([Command::SetResourceQuotas(set_quotas)]).collect();
    let Ok(replies) = term.propose_all(commands).await else { return false };
    if let Some(error) = replies.iter().find_map(Reply::rejected) {
        tracing::warn!(%error, "the configured quotas were refused");
    }
    replies.last().is_some_and(|reply| reply.rejected().is_none())
}

/// Builds the command that sets the cluster-wide daily budget to `amount` tokens. An `amount` of 0 means that the budget
/// is to be removed. In that case, the result is `None` if the budget does not exist.
fn daily_budget_command(state: &State, amount: u64, now: Millis) -> Option<Command> {
    let (scope, period, unit) = (GLOBAL.to_owned(), Period::Daily, Unit::Tokens);
    let global_budgets = || spending::budgets(state, Some(GLOBAL));
    let existing = global_budgets().find(|budget| (budget.period, budget.unit) == (period, unit));
    if amount == 0 {
        let remove = ResetBudget { scope, period: Some(period), unit: Some(unit), remove: true };
        return existing.map(|_| Command::ResetBudget(remove));
    }
    // Keep the time zone of the existing daily budget. If there is no such budget, use the time zone of another cluster-wide
    // budget, or else UTC.
    let time_zone =
        existing.or_else(|| global_budgets().next()).map_or("UTC", |budget| &budget.time_zone).to_owned();
    // The start and end of the current day.
    let window = calendar::period_containing(period, &time_zone, now)
        .or_else(|_| calendar::period_containing(period, "UTC", now))
        .ok()?;
    Some(Command::SetBudget(SetBudget { scope, period, unit, amount, action: None, time_zone, window }))
}
