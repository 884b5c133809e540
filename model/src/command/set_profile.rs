//! The replicated command `SetProfile`, behind `stratavore profiles set` and `remove`.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::{ProjectName, RunnerName};
use crate::identity::secret::holder_key;
use crate::limits::truncate_text;
use crate::profile::{CLUSTER, ProfileRecord};
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::state::row::RowKey;

/// Of one holder. With the size of each, a list of them fits into one answer.
const PROFILES_MAX: usize = 50;
const OPTIONS_BYTES_MAX: usize = 24 << 10;
const DESCRIPTION_BYTES_MAX: usize = 200;

/// Sets or removes a profile of the sender, of a project or of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetProfile {
    pub project: Option<ProjectName>,
    pub is_for_cluster: bool,
    pub name: String,
    pub description: String,
    /// `None` removes the profile.
    pub options: Option<SecretBytes>,
}

impl CommandHandler for SetProfile {
    const NAME: &'static str = "set_profile";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        let Self { project, is_for_cluster, name, description, options } = self;
        hash_request::<Self>(format, &(project, is_for_cluster, name, description, options))
    }

    fn project(&self) -> Option<&ProjectName> {
        self.project.as_ref().filter(|_| !self.is_for_cluster)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("name", [&self.name]);
        audit.add("for_cluster", self.is_for_cluster);
        audit.add("removed", self.options.is_none());
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        self.project().map(|project| require_project(tx.state(), project)).transpose()?;
        let holder = if self.is_for_cluster { CLUSTER.into() } else { holder_key(tx.actor, self.project()) };
        let name = self.name.to_ascii_lowercase();
        let exists = tx.state().profiles_of(holder.clone()).any(|profile| profile.name == name);
        let kind = if let Some(options) = self.options.clone() {
            self.check(&name, &options)?;
            if !exists && tx.state().profiles_of(holder.clone()).count() >= PROFILES_MAX {
                let message = format!("{holder} has {PROFILES_MAX} profiles, which is the limit");
                return Err(Rejected::new(Code::TooMany, message, "remove one first"));
            }
            let (description, set_by, set_at) = (self.description.clone(), tx.actor.clone(), tx.now());
            tx.put(
                ProfileRecord {
                    holder: holder.clone(),
                    name: name.clone(),
                    description,
                    options,
                    set_by,
                    set_at,
                }
                .into(),
            );
            EventKind::ProfileSet
        } else if exists {
            tx.remove(RowKey::Profile(holder.clone(), name.clone()));
            EventKind::ProfileRemoved
        } else {
            let message = format!("{holder} has no profile {:?}", truncate_text(&name));
            return Err(Rejected::new(
                Code::ProfileNotFound,
                message,
                "run `stratavore profiles` to see whose it is",
            ));
        };
        let reason = format!("{name} of {holder}");
        match self.project() {
            Some(project) => tx.emit_project_event(kind, project, &reason),
            None => tx.emit_event(kind, &reason),
        }
        Ok(Success::done(Reply::Done))
    }
}

impl SetProfile {
    fn check(&self, name: &str, options: &SecretBytes) -> Result<(), Rejected> {
        if name.parse::<RunnerName>().is_err() {
            let message = format!("{:?} cannot be the name of a profile", truncate_text(name));
            return Err(Rejected::bad_argument(
                "name",
                message,
                "use letters, digits and hyphens, like `reviewer`",
            ));
        }
        if self.description.len() > DESCRIPTION_BYTES_MAX || options.reveal().len() > OPTIONS_BYTES_MAX {
            let message = format!(
                "a profile takes a description of {DESCRIPTION_BYTES_MAX} bytes, and {OPTIONS_BYTES_MAX} bytes of options and instructions"
            );
            return Err(Rejected::bad_argument("profile", message, "put long texts into the repository"));
        }
        Ok(())
    }
}
