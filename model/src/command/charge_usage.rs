//! The replicated command `ChargeUsage` carries a host's reports of what its sessions have spent at model providers, and their requests for
//! more budget (rules S9, S10 in docs/protocol.md). It stops or parks a session that has exceeded a budget. A parked session has released
//! its host, and resumes later.

use crate::command::{CommandHandler, CommandResult, Kill, Selector, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::id::HostId;
use crate::identity::Actor;
use crate::parking::{Parked, Reason, park};
use crate::reply::Reply;
use crate::runner::Want;
use crate::spending::{Budget, UsageReport, settle};
use crate::tx::Tx;

/// The reports contain running totals, so it is safe to apply them twice or out of order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChargeUsage {
    pub host: HostId,
    pub reports: Vec<UsageReport>,
}

impl CommandHandler for ChargeUsage {
    const NAME: &'static str = "charge_usage";
    const ALLOWED_SENDERS: Senders = Senders::Custom;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        for report in &self.reports {
            // `settle` changes nothing itself. It returns the rows to write, the events to emit, and which runner to stop or park.
            let effects = settle(tx.state(), tx.now(), self.host, report);
            effects.rows.into_iter().for_each(|row| tx.put(row.into()));
            for (scope, kind, reason) in effects.events {
                Budget::event(&scope, tx, kind, &reason);
            }
            // A closed report comes from a program that has ended, so there is nothing left to stop or park.
            if let Some((id, reason)) = effects.stop.filter(|_| !report.closed)
                && let Some(runner) = tx.state().runner(id).cloned()
            {
                tx.runner_event(EventKind::BudgetEnforced, &runner, &reason);
                Kill { selector: Selector::Runners(vec![id.to_string()]), force: false }.apply(tx)?;
            } else if let Some((id, reason, request_cost)) = effects.park.filter(|_| !report.closed)
                && let Some(runner) = tx.state().runner(id).filter(|runner| runner.want == Want::Run).cloned()
                // A task is a session that ends by itself after the coding agent's current turn, so parking it would gain nothing.
                && tx.state().session(report.session).is_some_and(|session| !session.summary.task)
            {
                tx.runner_event(EventKind::BudgetEnforced, &runner, &reason);
                // The session resumes once its budgets cover the model request that it waits to send.
                park(tx, runner, Parked { reason: Reason::Budget, room_for: None, request: request_cost });
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
