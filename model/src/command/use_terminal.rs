//! The replicated command `UseTerminal` records in the audit log that someone has accessed a runner, for example by typing into
//! its terminal. The typed input is never recorded.

use serde::Serialize;

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::RunnerId;
use crate::session::{SessionRecord, session_of_runner};
use crate::state::canonical::Format;

/// One access to a runner. The node that allowed the access proposes this command to Raft.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UseTerminal {
    pub runner: RunnerId,
    /// The kind of access: `send` (input without attaching), `attach`, `steal` (taking the keyboard from someone) or `exec`. Another
    /// runner can also message or stop this runner. The value is then `message from runner ID` or `stop from runner ID`.
    pub how: String,
}

impl CommandHandler for UseTerminal {
    const NAME: &'static str = "use_terminal";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("runner", self.runner);
        audit.add_quoted("how", [&self.how]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(runner) = tx.state().runner(self.runner).cloned() {
            tx.emit_runner_event(EventKind::TerminalUsed, &runner, &self.how);
            // If the runner runs a session, mark that session as active. The coding agent needs time to react to the input.
            // Without the mark, the cluster could meanwhile consider the session idle and stop it to make room for other runners.
            // `is_placed` means that the runner is assigned to a host and has not ended.
            if let Some(session) = session_of_runner(tx.state(), &runner).filter(|_| runner.state.is_placed())
            {
                tx.put(SessionRecord { active_at: tx.now(), ..session.clone() }.into());
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
