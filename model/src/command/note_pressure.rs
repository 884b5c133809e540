//! The replicated command `NotePressure`, with which a host reports that it is short of memory, or no longer is. The host gets no new
//! runners while it is short of memory.

use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::id::HostId;
use crate::identity::Actor;
use crate::reply::Reply;
use crate::tx::Tx;

/// The value stays in force until the host reports another, or reconnects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotePressure {
    pub host: HostId,
    /// Whether the host is short of memory.
    pub memory: bool,
}

impl CommandHandler for NotePressure {
    const NAME: &'static str = "note_pressure";
    const ALLOWED_SENDERS: Senders = Senders::Custom;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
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
