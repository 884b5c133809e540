//! The replicated command `CordonHost`, behind `stratavore hosts cordon` and `uncordon`.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash};
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::query::resolve_host;
use crate::tx::Tx;

/// A cordoned host gets no new runners; existing ones keep running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CordonHost {
    /// Name or id.
    pub host: String,
    /// True to cordon the host, false to uncordon it.
    pub cordoned: bool,
}

impl CommandHandler for CordonHost {
    const NAME: &'static str = "cordon_host";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
        audit.add("cordoned", self.cordoned);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = resolve_host(tx.state(), &self.host)?.clone();
        let id = host.id;
        // Uncordoning also ends a drain, which moves the host's runners away. It also clears `cloned`, the mark that two machines have
        // used this host's identity: the operator declares that the clone is gone.
        let (draining, cloned) = (host.draining && self.cordoned, host.cloned && self.cordoned);
        if host.cordoned != self.cordoned {
            let kind = if self.cordoned { EventKind::HostCordoned } else { EventKind::HostUncordoned };
            let reason = "";
            tx.host_event(kind, &host, reason);
            tx.put_host(HostRecord { cordoned: self.cordoned, draining, cloned, ..host });
        }
        Ok(Success::host(id))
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
        lab.host("a", slots);
        lab.cordon("a", true).unwrap();
        lab.cordon("a", true).unwrap();
        assert_eq!(lab.events_of(EventKind::HostCordoned), 1);
        assert_eq!(lab.state.free_slots(), 0);
        lab.cordon("a", false).unwrap();
        assert_eq!(lab.state.free_slots(), 4);
        assert_eq!(lab.cordon("b", true).unwrap_err().code, Code::HostNotFound);
    }
}
