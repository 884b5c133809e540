//! The replicated command `AddPolicy`, which implements `stratavore inbox policy add`.

use serde::Serialize;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::ProjectName;
use crate::inbox::{ALLOW, DENY, POLICIES_MAX, PolicyRecord};
use crate::state::canonical::Format;
use crate::state::query::require_project;

const TOOL_BYTES_MAX: usize = 200;
const PATTERN_BYTES_MAX: usize = 512;

/// Adds a policy. It applies only to tool requests that are made from now on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AddPolicy {
    /// The new policy's id. It is derived from the id of the client's request, so a retry produces the same policy id.
    pub id: String,
    /// The project that the policy applies to. `None` means every project in which the policy's author is allowed to answer tool
    /// requests.
    pub project: Option<ProjectName>,
    /// The name of the tool, such as `Bash`.
    pub tool: String,
    /// The pattern that the shell command, path or URL in a tool request must match. An empty pattern matches every use of the
    /// tool.
    pub pattern: String,
    /// True if the policy allows matching tool requests, and false if it denies them.
    pub allows: bool,
}

impl CommandHandler for AddPolicy {
    const NAME: &'static str = "add_policy";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    // The command is refused when too many of the cluster's events still wait for export to Postgres or RabbitMQ.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    /// Hashes all fields. The cluster uses the hash to tell a retry from a different request that reuses the request id.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn project(&self) -> Option<&ProjectName> {
        self.project.as_ref()
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("policy", [&self.id]);
        audit.add("choice", if self.allows { ALLOW } else { DENY });
        audit.add_quoted("tool", [&self.tool]);
        audit.add_quoted("pattern", Some(&self.pattern).filter(|pattern| !pattern.is_empty()));
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Self { id, project, tool, pattern, allows } = self.clone();
        let has_valid_characters =
            tool.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.:".contains(&byte));
        if tool.is_empty() || tool.len() > TOOL_BYTES_MAX || !has_valid_characters {
            let advice = "use a tool name that `stratavore inbox` shows, for example Bash";
            return Err(Rejected::bad_argument("tool", "that is not a valid tool name", advice));
        }
        if pattern.len() > PATTERN_BYTES_MAX || pattern.contains(char::is_control) {
            let message = format!("a pattern is one line of at most {PATTERN_BYTES_MAX} bytes");
            return Err(Rejected::bad_argument("pattern", message, "for example 'git status*'"));
        }
        if tx.state().policies().len() >= POLICIES_MAX {
            let message = format!("there are {POLICIES_MAX} policies, the most that a cluster holds");
            return Err(Rejected::new(
                Code::TooMany,
                message,
                "remove some; `stratavore inbox policy list` shows them",
            ));
        }
        if tx.state().policy(&id).is_some() {
            return Err(Rejected::new(Code::IdTaken, format!("policy {id} exists"), "use a new request id"));
        }
        match &project {
            Some(project) => {
                require_project(tx.state(), project)?;
                tx.emit_project_event(EventKind::PolicyAdded, project, &id);
            }
            None => tx.emit_event(EventKind::PolicyAdded, &id),
        }
        let (created_by, created_at) = (tx.actor.clone(), tx.now());
        tx.put(PolicyRecord { id, project, tool, pattern, allows, created_by, created_at }.into());
        Ok(Success::done(Reply::Done))
    }
}
