//! A host is short of memory, or no longer is.

use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::id::HostId;
use crate::identity::Actor;
use crate::reply::Reply;
use crate::tx::Tx;

/// Holds until the host reports otherwise, or reconnects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotePressure {
    pub host: HostId,
    pub memory: bool,
}

impl Body for NotePressure {
    const NAME: &'static str = "note_pressure";
    const WHO: Who = Who::ByContent;
    const SINCE: u32 = REVISED_SINCE;

    fn may(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(host) =
            tx.state().host(self.host).filter(|host| host.memory_pressure != self.memory).cloned()
        {
            let kind = if self.memory { EventKind::HostPressureBegan } else { EventKind::HostPressureEnded };
            tx.host_event(kind, &host, "memory");
            tx.put_host(HostRecord { memory_pressure: self.memory, ..host });
        }
        Ok(Success::done(Reply::Done))
    }
}
