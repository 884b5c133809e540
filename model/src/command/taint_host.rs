//! The replicated command `TaintHost`, which implements `stratavore hosts taint`.

use serde::Serialize;

use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::constraints::check_names;
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::state::canonical::Format;
use crate::state::query::resolve_host;

/// Adds taints to a host and removes taints from it. Runners that are already on the host stay there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TaintHost {
    /// The host's name or id.
    pub host: String,
    /// The taints to add. If a taint is in both `add` and `remove`, the host has it afterwards.
    pub add: Vec<String>,
    /// The taints to remove.
    pub remove: Vec<String>,
}

impl CommandHandler for TaintHost {
    const NAME: &'static str = "taint_host";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    // The command is refused while the backlog of events that await export is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
        audit.add_quoted("add", &self.add);
        audit.add_quoted("remove", &self.remove);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_names("add", self.add.iter())?;
        let mut host = resolve_host(tx.state(), &self.host)?.clone();
        let (id, old_taints) = (host.id, host.taints.clone());
        host.taints.retain(|taint| !self.remove.contains(taint));
        host.taints.extend_from_slice(&self.add);
        host.taints.sort_unstable();
        host.taints.dedup();
        // Check the merged list too, because the number of taints is limited.
        check_names("add", host.taints.iter())?;
        if host.taints != old_taints {
            tx.emit_host_event(EventKind::HostTainted, &host, &host.taints.join(","));
            tx.put_host(host);
        }
        Ok(Success::with_host_id(id))
    }
}
