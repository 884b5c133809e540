//! Usage that a host's sessions have spent and want to spend, batched in one entry (S9, S10).

use crate::command::{Body, CommandResult, Kill, REVISED_SINCE, Selector, Success, Who};
use crate::event::EventKind;
use crate::id::HostId;
use crate::identity::Actor;
use crate::parking::{Parked, Reason, park};
use crate::reply::Reply;
use crate::runner::Want;
use crate::spending::{Budget, UsageReport, settle};
use crate::tx::Tx;

/// May be applied twice, and out of order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChargeUsage {
    pub host: HostId,
    pub reports: Vec<UsageReport>,
}

impl Body for ChargeUsage {
    const NAME: &'static str = "charge_usage";
    const WHO: Who = Who::ByContent;
    const SINCE: u32 = REVISED_SINCE;

    fn may(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        for report in &self.reports {
            let effects = settle(tx.state(), tx.now(), self.host, report);
            effects.rows.into_iter().for_each(|row| tx.put(row.into()));
            for (scope, kind, reason) in effects.events {
                Budget::event(&scope, tx, kind, &reason);
            }
            if let Some((id, reason)) = effects.stop.filter(|_| !report.closed)
                && let Some(runner) = tx.state().runner(id).cloned()
            {
                tx.runner_event(EventKind::BudgetEnforced, &runner, &reason);
                Kill { selector: Selector::Runners(vec![id.to_string()]), force: false }.apply(tx)?;
            } else if let Some((id, reason, request)) = effects.park.filter(|_| !report.closed)
                && let Some(runner) = tx.state().runner(id).filter(|runner| runner.want == Want::Run).cloned()
                // A task ends when its turn ends.
                && tx.state().session(report.session).is_some_and(|session| !session.summary.task)
            {
                tx.runner_event(EventKind::BudgetEnforced, &runner, &reason);
                park(tx, runner, Parked { reason: Reason::Budget, room_for: None, request });
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
