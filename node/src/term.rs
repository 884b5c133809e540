//! Proposes commands in the name of the leader, valid only while this node leads (rule P7 in docs/internals/protocol.md).

use stratavore_model::{Actor, Command, Entry, Millis, Reply};
use stratavore_raft::{Applied, Handle, ProposeError};

use crate::convert::id;

/// A Raft term in which this node is the leader. The loops propose their commands through this value.
#[derive(Clone)]
pub(crate) struct Term {
    pub(crate) raft: Handle,
    pub(crate) number: u64,
}

impl Term {
    /// Proposes a command. The state machine refuses the command if it is committed in another term (rule P7).
    ///
    /// # Errors
    /// As [`Handle::propose`].
    pub(crate) async fn propose(&self, command: Command) -> Result<Applied, ProposeError> {
        self.propose_at(self.now(), command).await
    }

    /// The timestamp that an entry proposed now would get (rule P4).
    pub(crate) fn now(&self) -> Millis {
        // The wall clock is only a fallback, in case Raft has not been given a clock for timestamping entries.
        let wall_clock_time = id::now();
        self.raft.leader_time_or(wall_clock_time)
    }

    /// Proposes the commands as one Raft entry. They are applied in order, and each succeeds or fails separately.
    /// Returns one reply per command.
    ///
    /// # Errors
    /// As [`Handle::propose`]. An error applies to all the commands.
    pub(crate) async fn propose_all(&self, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        let (at, term) = (self.now(), Some(self.number));
        let entry = |command| Entry { actor: Actor::System, request_id: None, at, term, command };
        let entries = commands.into_iter().map(entry).collect();
        let applied = self.raft.propose(entry(Command::Batch(entries))).await?;
        match applied.reply {
            Reply::Batch(replies) => Ok(replies),
            other => Ok(vec![other]),
        }
    }

    /// Like [`Self::propose`], but gives the entry the timestamp `at`. Use it when the command was computed for that point in
    /// time. `at` must not be earlier than [`Self::now`].
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub(crate) async fn propose_at(&self, at: Millis, command: Command) -> Result<Applied, ProposeError> {
        let entry = Entry { actor: Actor::System, request_id: None, at, term: Some(self.number), command };
        self.raft.propose(entry).await
    }
}
