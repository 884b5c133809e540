//! The replicated command `RecordMemoryPressure`, with which a host reports that it is short of memory, or no longer is. While a
//! host is short of memory, the cluster starts no new runners on it.

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::id::HostId;
use crate::identity::Actor;

/// Records whether a host is short of memory. The report stays in force until the host sends a new one or reconnects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordMemoryPressure {
    pub host: HostId,
    /// Whether the host is short of memory.
    pub memory_pressure: bool,
}

impl CommandHandler for RecordMemoryPressure {
    const NAME: &'static str = "note_pressure";
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(host) =
            tx.state().host(self.host).filter(|host| host.memory_pressure != self.memory_pressure).cloned()
        {
            let kind = if self.memory_pressure {
                EventKind::HostPressureBegan
            } else {
                EventKind::HostPressureEnded
            };
            tx.emit_host_event(kind, &host, "memory");
            tx.put_host(HostRecord { memory_pressure: self.memory_pressure, ..host });
        }
        Ok(Success::done(Reply::Done))
    }
}
