//! The replicated command `SetProvider`, which implements `stratavore providers set` and `stratavore providers remove`.
//! A provider is one row among its holder's secrets, so its URL never changes without its key.

use super::set_secret::store;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::identity::secret::{PROVIDER_PREFIX, ProviderSettings, SecretRecord, holder_key};
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::state::row::RowKey;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetProvider {
    /// `None` for the caller's own provider.
    pub project: Option<ProjectName>,
    pub api: String,
    /// `None` removes the provider.
    pub settings: Option<ProviderSettings>,
    pub key: Option<SecretBytes>,
}

impl CommandHandler for SetProvider {
    const NAME: &'static str = "set_provider";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    /// The key is left out, because an export shows this hash.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, &(&self.project, &self.api, &self.settings))
    }

    fn project(&self) -> Option<&ProjectName> {
        self.project.as_ref()
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("api", [&self.api]);
        audit.add_quoted("url", self.settings.as_ref().map(|settings| &settings.url));
        audit.add("removed", self.settings.is_none());
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(project) = &self.project {
            require_project(tx.state(), project)?;
        }
        let holder = holder_key(tx.actor, self.project.as_ref());
        let name = format!("{PROVIDER_PREFIX}{}", self.api);
        if self.settings.is_none() {
            if !tx.state().secrets_of(holder.clone()).any(|secret| secret.name == name) {
                let message = format!("{holder} has no provider {}", self.api);
                return Err(Rejected::new(Code::SecretNotFound, message, "stratavore providers list"));
            }
            tx.remove(RowKey::Secret(holder, name));
            return Ok(Success::done(Reply::Done));
        }
        let record = SecretRecord {
            holder,
            name,
            secret_value: self.key.clone().unwrap_or_else(|| SecretBytes::new(Vec::new())),
            set_at: tx.now(),
            is_plain: false,
            is_scoped: true,
            provider: self.settings.clone(),
        };
        store(tx, record)
    }
}
