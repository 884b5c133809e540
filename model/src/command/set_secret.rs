//! The replicated command `SetSecret`, behind `stratavore secrets set` and `secrets remove`. A secret is an environment variable for the
//! runners of its holder, a person or a project.

use crate::audit::Arguments;
use crate::cluster::SecretBytes;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::id::ProjectName;
use crate::limits::truncate_text;
use crate::query::known_project;
use crate::reply::{Code, Rejected, Reply};
use crate::row::RowKey;
use crate::secret::{SecretRecord, holder};
use crate::tx::Tx;

/// The most bytes of all names and values of one holder together. It is limited because they are sent with each start of a runner.
const BYTES_MAX: usize = 32 * 1024;

/// Sets or removes a secret of the caller, or of a project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetSecret {
    /// The project that holds the secret; `None` for the caller's own secret.
    pub project: Option<ProjectName>,
    pub name: String,
    /// `None` removes the secret.
    pub value: Option<SecretBytes>,
}

impl CommandHandler for SetSecret {
    const NAME: &'static str = "set_secret";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    /// This hash identifies a retry of the request. It leaves out the value, because `cluster export` shows the hash and a short value
    /// could be guessed from it.
    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(&(&self.project, self.has_valid_name().then_some(&self.name), self.value.is_some()))
    }

    fn project(&self) -> Option<&ProjectName> {
        self.project.as_ref()
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        // Do not record an invalid name: the user may have typed NAME=VALUE, which contains the secret.
        audit.add_quoted("name", self.has_valid_name().then_some(&self.name));
        audit.add("removed", self.value.is_none());
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if !self.has_valid_name() {
            let message = "a secret's name may have only letters, digits and _, and no digit first";
            return Err(Rejected::bad_argument("name", message, "for example ANTHROPIC_API_KEY"));
        }
        if let Some(project) = &self.project {
            // Refuses an unknown project.
            known_project(tx.state(), project)?;
        }
        let (holder, name) = (holder(tx.actor, self.project.as_ref()), self.name.clone());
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
        tx.put(SecretRecord { holder: holder.clone(), name, secret_value: value, set_at: tx.now() }.into());
        let all = tx.state().secrets_of(holder.clone());
        if all.map(|secret| secret.name.len() + secret.secret_value.reveal().len()).sum::<usize>() > BYTES_MAX
        {
            let message = format!("the secrets of {holder} would take more than {BYTES_MAX} bytes");
            return Err(Rejected::bad_argument("value", message, "remove some, or keep large ones in files"));
        }
        Ok(Success::done(Reply::Done))
    }
}

impl SetSecret {
    fn has_valid_name(&self) -> bool {
        self.name.starts_with(|first: char| !first.is_ascii_digit())
            && self.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    }
}
