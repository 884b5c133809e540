//! The replicated command `SetSecret`, which implements `stratavore secrets set` and `stratavore secrets remove`.
//!
//! A secret belongs to a *holder*, which is a user or a project. The secret is passed as an environment variable to the holder's
//! runners.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::identity::secret::{SecretRecord, holder_key};
use crate::limits::truncate_text;
use crate::migration::OldRule;
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::state::row::RowKey;

/// The maximum total size of the names and values of one holder's secrets. There is a limit because all these secrets are sent to
/// a runner's host whenever the runner starts.
const BYTES_MAX: usize = 32 * 1024;

/// Sets or removes a secret of the caller, or of a project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetSecret {
    /// The project that holds the secret; `None` for the caller's own secret.
    pub project: Option<ProjectName>,
    pub name: String,
    /// `None` removes the secret.
    pub value: Option<SecretBytes>,
    /// The variable is no secret.
    pub is_plain: bool,
}

impl CommandHandler for SetSecret {
    const NAME: &'static str = "set_secret";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    /// The cluster compares this hash to recognise a retry of the request. The secret's value is not hashed, because
    /// `stratavore cluster export` shows the hash, and a short value could be guessed from it.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        let request = (&self.project, self.has_valid_name().then_some(&self.name), self.value.is_some());
        if self.is_plain {
            hash_request::<Self>(format, &(request, "plain"))
        } else {
            hash_request::<Self>(format, &request)
        }
    }

    fn project(&self) -> Option<&ProjectName> {
        self.project.as_ref()
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        // Do not record an invalid name: the user might have typed NAME=VALUE, which contains the secret.
        audit.add_quoted("name", self.has_valid_name().then_some(&self.name));
        audit.add("removed", self.value.is_none());
        if self.is_plain {
            audit.add("plain", true);
        }
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if !self.has_valid_name() {
            let message = "a secret's name may have only letters, digits and _, and no digit first";
            return Err(Rejected::bad_argument("name", message, "for example ANTHROPIC_API_KEY"));
        }
        if let Some(project) = &self.project {
            // Refuses an unknown project.
            require_project(tx.state(), project)?;
        }
        let (holder, name) = (holder_key(tx.actor, self.project.as_ref()), self.name.clone());
        let Some(value) = self.value.clone() else {
            if !tx.state().secrets_of(holder.clone()).any(|secret| secret.name == name) {
                let message = format!("{holder} has no secret {}", truncate_text(&name));
                return Err(Rejected::new(Code::SecretNotFound, message, "stratavore secrets list"));
            }
            tx.remove(RowKey::Secret(holder, name));
            return Ok(Success::done(Reply::Done));
        };
        if !std::str::from_utf8(value.reveal()).is_ok_and(|text| !text.is_empty() && !text.contains('\0')) {
            return Err(Rejected::bad_argument("value", "the value is empty or not text", "give it again"));
        }
        let is_plain = self.is_plain && !tx.state().has_old_rule(OldRule::NoPlainVariables);
        // Storing the same value again, as a set-up script does, does not change where it may go.
        // Nor does a new value of a key. A new URL is another endpoint.
        let is_rotation = !tx.state().has_old_rule(OldRule::RotationScopesSecrets) && !name.ends_with("_URL");
        let unchanged = tx
            .state()
            .secrets_of(holder.clone())
            .find(|secret| secret.name == name && (is_rotation || secret.secret_value == value));
        let is_scoped = unchanged
            .map_or_else(|| !tx.state().has_old_rule(OldRule::UnscopedSecrets), |secret| secret.is_scoped);
        store(
            tx,
            SecretRecord {
                holder,
                name,
                secret_value: value,
                set_at: tx.now(),
                is_plain,
                is_scoped,
                provider: None,
            },
        )
    }
}

pub(super) fn store(tx: &mut Tx<'_>, secret: SecretRecord) -> CommandResult {
    let holder = secret.holder.clone();
    tx.put(secret.into());
    // The total includes the new secret. Returning an error rolls back the `put` above.
    let secrets = tx.state().secrets_of(holder.clone());
    if secrets.map(|secret| secret.name.len() + secret.secret_value.reveal().len()).sum::<usize>() > BYTES_MAX
    {
        let message = format!("the secrets of {holder} would take more than {BYTES_MAX} bytes");
        return Err(Rejected::bad_argument("value", message, "remove some, or keep large ones in files"));
    }
    Ok(Success::done(Reply::Done))
}

impl SetSecret {
    fn has_valid_name(&self) -> bool {
        self.name.starts_with(|first: char| !first.is_ascii_digit())
            && self.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    }
}
