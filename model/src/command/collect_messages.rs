//! The replicated command `CollectMessages`, with which a host takes messages and confirms those that the store has.

use uuid::Uuid;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::id::{Epoch, HostId};
use crate::identity::Actor;
use crate::session::mailbox::{self, Collection};
use crate::session::{SessionRecord, require_session};
use crate::state::State;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectMessages {
    pub host: HostId,
    pub session: Uuid,
    pub epoch: Epoch,
    pub call: Collection,
    /// The program ends unless it is given a message. Later messages are then refused, instead of waiting for nobody.
    pub is_last: bool,
}

impl CollectMessages {
    /// The session, if the epoch's journal is still the end of its conversation. Once a later epoch is placed, it might have
    /// chosen a resume point before the lines that this host confirms (rule S2).
    ///
    /// # Errors
    /// The session is gone, or has gone on without this epoch.
    pub fn session<'a>(&self, state: &'a State) -> Result<&'a SessionRecord, Rejected> {
        let session = require_session(state, self.session)?;
        let is_newest =
            session.resume_point.is_some_and(|point| (point.epoch, point.host) == (self.epoch, self.host))
                && session.owning_runner(state).and_then(|owner| owner.epoch) <= Some(self.epoch);
        is_newest
            .then_some(session)
            .ok_or_else(|| Rejected::new(Code::Fenced, format!("epoch {} is over", self.epoch), ""))
    }
}

impl CommandHandler for CollectMessages {
    const NAME: &'static str = "collect_messages";
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut session = self.session(tx.state())?.clone();
        let given = mailbox::change(tx, self.session, |mailbox| mailbox.collect(&self.call));
        if self.is_last && given.is_empty() && session.summary.takes_messages {
            session.summary.takes_messages = false;
            tx.put(session.into());
        }
        Ok(Success::done(Reply::Done))
    }
}
