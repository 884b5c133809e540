//! The replicated command `SetResources`, behind `stratavore hosts resources` and `stratavore cluster resources`. A countable resource is
//! something that runners reserve by name, such as GPUs or licences.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::constraints::{Amounts, check_amounts, host_with};
use crate::event::EventKind;
use crate::query::resolve_host;
use crate::reply::{Rejected, Reply};
use crate::tx::Tx;

/// Sets the amounts of countable resources of one host, or of the cluster. Runners keep what they already hold. A resource name belongs
/// either to hosts or to the cluster, never to both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SetResources {
    /// The host's name or id; empty = the cluster as a whole.
    pub host: String,
    /// The new amounts, by resource name. 0 removes a resource, and resources that are not named stay.
    pub amounts: Amounts,
}

impl CommandHandler for SetResources {
    const NAME: &'static str = "set_resources";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", Some(&self.host).filter(|host| !host.is_empty()));
        audit.add_quoted("set", format_amounts(&self.amounts));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_amounts("amounts", &self.amounts)?;
        let mut added = self.amounts.iter().filter(|(_, amount)| **amount > 0).map(|(name, _)| name);
        let event_text = format_amounts(&self.amounts).collect::<Vec<_>>().join(",");
        if self.host.is_empty() {
            // Refuse a name that some host declares.
            if let Some((name, host)) = added.find_map(|name| Some((name, host_with(tx.state(), name)?))) {
                return Err(name_in_use(name, &format!("host {}", host.name)));
            }
            if let Some(mut cluster) = tx.state().cluster().cloned() {
                self.merge_into(&mut cluster.resources)?;
                tx.event(EventKind::ClusterResourcesSet, &event_text);
                tx.put(cluster.into());
            }
            return Ok(Success::done(Reply::Done));
        }
        // Refuse a name that the cluster declares.
        if let Some(name) = added.find(|name| tx.state().shared_resources().contains_key(*name)) {
            return Err(name_in_use(name, "the cluster"));
        }
        let mut host = resolve_host(tx.state(), &self.host)?.clone();
        let id = host.id;
        self.merge_into(&mut host.resources)?;
        tx.host_event(EventKind::HostResourcesSet, &host, &event_text);
        tx.put_host(host);
        Ok(Success::host(id))
    }
}

impl SetResources {
    /// Applies this command's amounts to the existing `amounts`, and checks the result.
    fn merge_into(&self, amounts: &mut Amounts) -> Result<(), Rejected> {
        amounts.extend(self.amounts.clone());
        amounts.retain(|_, amount| *amount > 0);
        check_amounts("amounts", amounts)
    }
}

fn format_amounts(amounts: &Amounts) -> impl Iterator<Item = String> {
    amounts.iter().map(|(name, amount)| format!("{name}={amount}"))
}

fn name_in_use(name: &str, whose: &str) -> Rejected {
    let message =
        format!("{name} is a resource of {whose}; the hosts and the cluster cannot use the same name");
    Rejected::bad_argument("amounts", message, format!("choose another name, or first set {name}=0 there"))
}
