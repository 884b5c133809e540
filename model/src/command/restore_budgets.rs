//! The replicated command `RestoreBudgets` gives a session back the limits that were set during a run, and that a recovery has lost
//! (rule S17 in docs/internals/protocol.md).

use uuid::Uuid;

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::id::Epoch;
use crate::spending::{Budget, cost_limit};

/// Does nothing once a later run has begun, whose person may have chosen other limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreBudgets {
    pub session: Uuid,
    pub epoch: Epoch,
    /// The session's own. What the run has spent is added to each.
    pub budgets: Vec<Budget>,
}

impl CommandHandler for RestoreBudgets {
    const NAME: &'static str = "restore_budgets";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const MIN_CLUSTER_VERSION: u32 = 11;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let session = tx.state().session(self.session).filter(|session| !session.deleted);
        if session.and_then(|session| session.resume_point).is_some_and(|point| point.epoch == self.epoch) {
            for budget in &self.budgets {
                cost_limit::restore(tx, self.session, self.epoch, budget);
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
