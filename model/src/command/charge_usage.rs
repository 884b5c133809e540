//! The replicated command `ChargeUsage` carries a host's usage reports (rules S9, S10 in docs/internals/protocol.md). A report says what
//! one coding-agent session has spent at AI model providers. It can also ask for permission to spend more.
//!
//! If a session has exceeded a budget, the command stops or parks the session's runner.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Kill, Selector, Senders, Success};
use crate::event::EventKind;
use crate::id::HostId;
use crate::identity::Actor;
use crate::migration::OldRule;
use crate::runner::Want;
use crate::session::parking::{Parked, Reason, park};
use crate::spending::cost_limit;
use crate::spending::{Budget, UsageReport, compute_report_effects};

/// Charges a host's usage reports to the budgets. The reports contain running totals, so it is safe to apply them twice or out of
/// order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChargeUsage {
    pub host: HostId,
    pub reports: Vec<UsageReport>,
}

impl CommandHandler for ChargeUsage {
    const NAME: &'static str = "charge_usage";
    // `Custom` means that `is_allowed_for` decides.
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        for report in &self.reports {
            // The effects are the rows to write to the replicated state, the events to emit, and the runner to stop or park.
            let effects = compute_report_effects(tx.state(), tx.now(), self.host, report);
            let spent_before = cost_limit::spent(tx.state(), report.session);
            effects.rows.into_iter().for_each(|row| tx.put(row.into()));
            cost_limit::announce_threshold(tx, report.session, spent_before);
            crate::forge::outcome::update_attempts(tx, report.session);
            // `scope` identifies the budget that the event is about.
            for (scope, kind, reason) in effects.events {
                Budget::emit_event(&scope, tx, kind, &reason);
            }
            // A report is `closed` if the coding agent has exited, so there is nothing left to stop or park.
            if let Some((runner_id, reason)) = effects.stop.filter(|_| !report.closed)
                && let Some(runner) = tx.state().runner(runner_id).cloned()
            {
                tx.emit_runner_event(EventKind::BudgetEnforced, &runner, &reason);
                Kill { selector: Selector::Runners(vec![runner_id.to_string()]), force: false }.apply(tx)?;
            } else if let Some((runner_id, reason, request_cost)) = effects.park.filter(|_| !report.closed)
                // Park only a runner that has not already been asked to stop.
                && let Some(runner) = tx.state().runner(runner_id).filter(|runner| runner.want == Want::Run).cloned()
                && tx.state().session(report.session).is_some_and(|session| {
                    !session.summary.task || !tx.state().has_old_rule(OldRule::BudgetsSpareTasks)
                })
            {
                tx.emit_runner_event(EventKind::BudgetEnforced, &runner, &reason);
                // The session resumes once its budgets cover `request_cost`, the cost of the model request that it is waiting to
                // send. `room_for` is set only when a runner is parked for a different reason: to make room for another runner.
                park(tx, runner, Parked { reason: Reason::Budget, room_for: None, request: request_cost });
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
