//! The replicated command `UseTerminal` records in the audit log that a person has accessed a runner. The typed input is never recorded.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::id::RunnerId;
use crate::reply::Reply;
use crate::session::{SessionRecord, of_runner};
use crate::tx::Tx;

/// Proposed by the node that allowed the access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UseTerminal {
    pub runner: RunnerId,
    /// The kind of access: `send` (input without attaching), `attach`, `steal` (taking the keyboard from someone), `exec`,
    /// `message from runner ID` or `stop from runner ID`.
    pub how: String,
}

impl CommandHandler for UseTerminal {
    const NAME: &'static str = "use_terminal";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("runner", self.runner);
        audit.add_quoted("how", [&self.how]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(runner) = tx.state().runner(self.runner).cloned() {
            tx.runner_event(EventKind::TerminalUsed, &runner, &self.how);
            // Mark the session as active, so that it is not stopped as idle to make room for others before its program reacts to the input.
            if let Some(session) = of_runner(tx.state(), &runner).filter(|_| runner.state.is_placed()) {
                tx.put(SessionRecord { active_at: tx.now(), ..session.clone() }.into());
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
