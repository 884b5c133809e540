//! The replicated command `RecordPoll`, which says how far a forge has been read, or that it should be read now (rule G7 in
//! docs/internals/protocol.md).

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::forge::require_forge;
use crate::id::ProjectName;
use crate::limits::truncate_text;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordPoll {
    pub project: ProjectName,
    /// An earlier one than the row's changes nothing.
    pub cursor: u64,
    /// Empty after a poll that has worked, and `None` without a poll.
    pub problem: Option<String>,
    pub is_alarm: bool,
    /// A webhook has reached some node.
    pub is_poke: bool,
}

impl CommandHandler for RecordPoll {
    const NAME: &'static str = "record_poll";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut forge = require_forge(tx.state(), &self.project)?.clone();
        forge.cursor = forge.cursor.max(self.cursor);
        forge.pokes = forge.pokes.wrapping_add(self.is_poke.into());
        if let Some(problem) = &self.problem {
            if forge.problem.is_empty() {
                forge.failing_since = tx.now();
            }
            if self.is_alarm != forge.is_alarm {
                let kind = if self.is_alarm { EventKind::ForgeFailed } else { EventKind::ForgeRecovered };
                tx.emit_project_event(kind, &self.project, problem);
            }
            (forge.problem, forge.is_alarm) = (truncate_text(problem), self.is_alarm);
        }
        tx.put(forge.into());
        Ok(Success::done(Reply::Done))
    }
}
