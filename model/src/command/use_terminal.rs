//! Records in the audit chain that a person has accessed a runner. The typed input is never recorded.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who, hash};
use crate::event::EventKind;
use crate::id::RunnerId;
use crate::reply::Reply;
use crate::session::{SessionRecord, of_runner};
use crate::tx::Tx;

/// Proposed by the node that allowed the access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UseTerminal {
    pub runner: RunnerId,
    /// `send`, `attach`, `steal` or `exec`; `message from runner ID` or `stop from runner ID`.
    pub how: String,
}

impl Body for UseTerminal {
    const NAME: &'static str = "use_terminal";
    const WHO: Who = Who::People;
    const SINCE: u32 = REVISED_SINCE;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.add("runner", self.runner);
        audit.words("how", [&self.how]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(runner) = tx.state().runner(self.runner).cloned() {
            tx.runner_event(EventKind::TerminalUsed, &runner, &self.how);
            // Keeps it from being preempted before the input shows as a turn.
            if let Some(session) = of_runner(tx.state(), &runner).filter(|_| runner.state.is_placed()) {
                tx.put(SessionRecord { active_at: tx.now(), ..session.clone() }.into());
            }
        }
        Ok(Success::done(Reply::Done))
    }
}
