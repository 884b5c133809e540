//! The replicated command `Preempt`, which frees capacity on a host for a waiting runner. The capacity is freed by parking other
//! runners, the *victims*, each of which runs a coding-agent session.
//!
//! The scheduler chose the victims before this command was committed. The cluster's state might have changed since then, so the
//! command checks them again.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success};
use crate::id::{HostId, RunnerId};
use crate::runner::RunnerState;
use crate::session::parking::{Parked, Preemptibility, Reason, park};
use crate::spending::Cost;

/// Parks either all of the victims or none of them, and records `host` as the intended host of `runner`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preempt {
    /// The waiting runner that needs the capacity.
    pub runner: RunnerId,
    pub host: HostId,
    /// The runners on `host` that are to be parked.
    pub victims: Vec<RunnerId>,
}

impl CommandHandler for Preempt {
    const NAME: &'static str = "preempt";
    const ALLOWED_SENDERS: Senders = Senders::System;
    // Commands record events, which the cluster keeps until they are exported to Postgres or RabbitMQ. This command is refused
    // while too many events are waiting for that export.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // `Code::Fenced` means here that the command is based on outdated information.
        let outdated_error =
            |id| Rejected::new(Code::Fenced, format!("runner {id} is no longer as planned"), "");
        let waiting = tx.state().runner(self.runner).filter(|runner| runner.state == RunnerState::Pending);
        let mut waiting = waiting.cloned().ok_or_else(|| outdated_error(self.runner))?;
        for id in &self.victims {
            let runner = tx.state().runner(*id).filter(|runner| runner.host == Some(self.host));
            let runner = runner.cloned().ok_or_else(|| outdated_error(*id))?;
            // A victim must give way if its priority is lower than the waiting runner's. A victim that is out of budget
            // (`OutOfBudget`) must give way whatever its priority. A `Busy` victim cannot be parked yet, because its coding agent is
            // working.
            let preemptibility = Preemptibility::of(tx.state(), &runner, tx.now());
            let preemptibility = preemptibility
                .filter(|preemptibility| preemptibility.yields_to(&runner, waiting.spec.priority));
            let (reason, request_cost) = match preemptibility {
                // The session cannot work anyway, because its budget does not cover `cost`, the cost of its next request to a
                // language model. It stays parked until the budget covers that cost.
                Some(Preemptibility::OutOfBudget(cost)) => (Reason::Budget, cost),
                Some(Preemptibility::Idle) => (Reason::Preempted, Cost::default()),
                Some(Preemptibility::Busy) | None => return Err(outdated_error(*id)),
            };
            park(tx, runner, Parked { reason, room_for: Some(self.runner), request: request_cost });
        }
        // Record the host on which room was made for the waiting runner.
        waiting.run_details.nominated = Some(self.host);
        tx.put_runner(waiting);
        Ok(Success::done(Reply::Done))
    }
}
