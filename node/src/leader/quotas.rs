//! Copies the `quotas` section of the leader's configuration into the replicated state, but only if the
//! section differs from the one that was copied last. A change made with `stratavore quotas set` therefore
//! survives elections. A leader without the section changes nothing.

use std::time::Duration;

use stratavore_model::command::{ResetBudget, SetBudget};
use stratavore_model::spending::{self, GLOBAL, Period, Unit};
use stratavore_model::{Command, Millis, Reply, State, VERSION_6};
use stratavore_settings::quotas::Quota;
use tokio_util::sync::CancellationToken;

use crate::config::Quotas;
use crate::leader::Term;
use crate::spending::calendar;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the cluster has the quotas, or the term ends.
pub(super) async fn run(term: Term, quotas: Quotas, stop: CancellationToken) {
    // `configured` is the whole section as text, or `None` if the configuration has no such section.
    let work = async {
        while quotas.command().configured.is_some() && !apply_configured(&term, &quotas).await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Proposes the configured quotas if necessary. Returns false if the caller should retry.
async fn apply_configured(term: &Term, quotas: &Quotas) -> bool {
    // Catch up first. In an outdated state, quotas that the previous leader applied would look unapplied.
    if term.raft.linearize().await.is_err() {
        return false;
    }
    let (set_quotas, now) = (quotas.command(), term.now());
    let (last_applied, budget) = term.raft.read(|state| {
        let cluster = state.cluster().filter(|_| state.is_at(VERSION_6));
        let budget = quotas.amount(Quota::TokensPerDay).and_then(|tokens| budget(state, tokens, now));
        (cluster.map(|cluster| cluster.configured_quotas.clone()), budget)
    });
    // `None` means that the cluster does not exist yet or that its version is too old for these quotas. The caller then retries.
    if last_applied.is_none() || last_applied == set_quotas.configured {
        return last_applied.is_some();
    }
    let commands = budget.into_iter().chain([Command::SetResourceQuotas(set_quotas)]).collect();
    let Ok(replies) = term.propose_all(commands).await else { return false };
    if let Some(error) = replies.iter().find_map(Reply::rejected) {
        tracing::warn!(%error, "the configured quotas were refused");
    }
    replies.last().is_some_and(|reply| reply.rejected().is_none())
}

/// Builds the command that sets the cluster's daily budget to `amount` tokens, or removes it if `amount` is
/// 0.
fn budget(state: &State, amount: u64, now: Millis) -> Option<Command> {
    let (scope, period, unit) = (GLOBAL.to_owned(), Period::Daily, Unit::Tokens);
    let global_budgets = || spending::budgets(state, Some(GLOBAL));
    let existing = global_budgets().find(|budget| (budget.period, budget.unit) == (period, unit));
    if amount == 0 {
        let remove = ResetBudget { scope, period: Some(period), unit: Some(unit), remove: true };
        return existing.map(|_| Command::ResetBudget(remove));
    }
    // Keep the time zone of the existing budget, or use that of another budget of the cluster.
    let time_zone =
        existing.or_else(|| global_budgets().next()).map_or("UTC", |budget| &budget.time_zone).to_owned();
    let window =
        calendar::window(period, &time_zone, now).or_else(|_| calendar::window(period, "UTC", now)).ok()?;
    Some(Command::SetBudget(SetBudget { scope, period, unit, amount, action: None, time_zone, window }))
}
