//! The replicated command `SetResources`, which implements `stratavore hosts resources` and `stratavore cluster resources`.

use serde::Serialize;

use crate::apply::reply::{Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::constraints::{Amounts, check_amounts, find_host_with_resource};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::state::canonical::Format;
use crate::state::query::resolve_host;

/// Sets the amounts of countable resources of one host, or of the cluster. Runners keep the units that they have already
/// reserved, even if the amount is lowered. A resource name belongs either to hosts or to the cluster, never to both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SetResources {
    /// The host's name or id, or an empty string to set the resources of the cluster as a whole.
    pub host: String,
    /// The new amounts, by resource name. An amount of 0 removes the resource. Resources that are not listed remain unchanged.
    pub amounts: Amounts,
}

impl CommandHandler for SetResources {
    const NAME: &'static str = "set_resources";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    // The command is also refused while the backlog is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("host", Some(&self.host).filter(|host| !host.is_empty()));
        audit.add_quoted("set", format_amounts(&self.amounts));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_amounts("amounts", &self.amounts)?;
        let mut declared_names = self.amounts.iter().filter(|(_, amount)| **amount > 0).map(|(name, _)| name);
        let event_text = format_amounts(&self.amounts).collect::<Vec<_>>().join(",");
        if self.host.is_empty() {
            // Refuse a resource name that a host already uses.
            if let Some((name, host)) =
                declared_names.find_map(|name| Some((name, find_host_with_resource(tx.state(), name)?)))
            {
                return Err(name_in_use_error(name, &format!("host {}", host.name)));
            }
            if let Some(mut cluster) = tx.state().cluster().cloned() {
                self.merge_into(&mut cluster.resources)?;
                tx.emit_event(EventKind::ClusterResourcesSet, &event_text);
                tx.put(cluster.into());
            }
            return Ok(Success::done(Reply::Done));
        }
        // Refuse a name that one of the cluster-wide ("shared") resources already uses.
        if let Some(name) = declared_names.find(|name| tx.state().shared_resources().contains_key(*name)) {
            return Err(name_in_use_error(name, "the cluster"));
        }
        let mut host = resolve_host(tx.state(), &self.host)?.clone();
        let id = host.id;
        self.merge_into(&mut host.resources)?;
        tx.emit_host_event(EventKind::HostResourcesSet, &host, &event_text);
        tx.put_host(host);
        Ok(Success::with_host_id(id))
    }
}

impl SetResources {
    /// Overwrites entries of the existing `amounts` with this command's amounts, and validates the result.
    fn merge_into(&self, amounts: &mut Amounts) -> Result<(), Rejected> {
        amounts.extend(self.amounts.clone());
        amounts.retain(|_, amount| *amount > 0);
        check_amounts("amounts", amounts)
    }
}

fn format_amounts(amounts: &Amounts) -> impl Iterator<Item = String> {
    amounts.iter().map(|(name, amount)| format!("{name}={amount}"))
}

fn name_in_use_error(name: &str, owner: &str) -> Rejected {
    let message =
        format!("{name} is a resource of {owner}; the hosts and the cluster cannot use the same name");
    Rejected::bad_argument("amounts", message, format!("choose another name, or first set {name}=0 there"))
}
