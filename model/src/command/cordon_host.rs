//! The replicated command `CordonHost`, which implements `stratavore hosts cordon` and `stratavore hosts uncordon`.

use serde::Serialize;

use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::host::HostRecord;
use crate::state::canonical::Format;
use crate::state::query::resolve_host;

/// A cordoned host gets no new runners. Its existing runners keep running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CordonHost {
    /// The host's name or id.
    pub host: String,
    /// True to cordon the host, false to uncordon it.
    pub cordoned: bool,
}

impl CommandHandler for CordonHost {
    const NAME: &'static str = "cordon_host";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
        audit.add("cordoned", self.cordoned);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = resolve_host(tx.state(), &self.host)?.clone();
        let id = host.id;
        // Uncordoning clears two more flags. `draining` means that the host's runners are being moved away. `cloned` means that
        // two machines have used this host's identity; by uncordoning, the operator declares that the second machine is gone.
        let (draining, cloned) = (host.draining && self.cordoned, host.cloned && self.cordoned);
        if host.cordoned != self.cordoned {
            let kind = if self.cordoned { EventKind::HostCordoned } else { EventKind::HostUncordoned };
            let reason = "";
            tx.emit_host_event(kind, &host, reason);
            tx.put_host(HostRecord { cordoned: self.cordoned, draining, cloned, ..host });
        }
        Ok(Success::with_host_id(id))
    }
}

#[cfg(test)]
mod tests {
    use crate::lab::Lab;
    use crate::{Code, EventKind};

    #[test]
    fn cordoning_is_idempotent_and_reversible() {
        let mut lab = Lab::new();
        let slots = 4;
        lab.add_connected_host("a", slots);
        lab.cordon("a", true).unwrap();
        lab.cordon("a", true).unwrap();
        assert_eq!(lab.events_of(EventKind::HostCordoned), 1);
        assert_eq!(lab.state.free_slots(), 0);
        lab.cordon("a", false).unwrap();
        assert_eq!(lab.state.free_slots(), 4);
        assert_eq!(lab.cordon("b", true).unwrap_err().code, Code::HostNotFound);
    }
}
