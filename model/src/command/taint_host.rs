//! The replicated command `TaintHost`, behind `stratavore hosts taint`. A taint is a tag on a host that keeps away runners whose launch
//! does not tolerate it.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::constraints::check_names;
use crate::event::EventKind;
use crate::query::resolve_host;
use crate::tx::Tx;

/// Reserves a host for runners that tolerate its taints; runners already there stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TaintHost {
    /// The host's name or id.
    pub host: String,
    /// The taints to add. A taint that is also in `remove` is kept.
    pub add: Vec<String>,
    /// The taints to remove.
    pub remove: Vec<String>,
}

impl CommandHandler for TaintHost {
    const NAME: &'static str = "taint_host";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", [&self.host]);
        audit.add_quoted("add", &self.add);
        audit.add_quoted("remove", &self.remove);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_names("add", self.add.iter())?;
        let mut host = resolve_host(tx.state(), &self.host)?.clone();
        let (id, before) = (host.id, host.taints.clone());
        host.taints.retain(|taint| !self.remove.contains(taint));
        host.taints.extend_from_slice(&self.add);
        host.taints.sort_unstable();
        host.taints.dedup();
        // Check the merged list too, because the number of taints is limited.
        check_names("add", host.taints.iter())?;
        if host.taints != before {
            tx.host_event(EventKind::HostTainted, &host, &host.taints.join(","));
            tx.put_host(host);
        }
        Ok(Success::host(id))
    }
}
