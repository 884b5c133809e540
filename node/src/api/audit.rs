//! Implements `AuditService`, which lists who requested which change, and verifies that these audit records are unaltered. Each
//! record is an event in the cluster's history. A *verb* is the name of the requested command.

use stratavore_model::{Command, Rejected};
use stratavore_proto::v1::{
    AuditEntry, ListAuditRequest, ListAuditResponse, VerifyAuditRequest, VerifyAuditResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::caller::{Authorized, Read};
use crate::api::history::{EventPage, page_size};
use crate::api::{Api, ResponseStream, STREAM_QUEUE_CAPACITY, prompts};
use crate::convert::id;
use crate::error::ApiError;
use crate::history::query::{FoundEvent, Query};
use crate::history::verify::Verification;
use crate::tasks::TaskKind;

impl Api {
    pub(crate) async fn list_audit(
        &self,
        caller: Authorized<Read>,
        request: ListAuditRequest,
    ) -> Result<ListAuditResponse, ApiError> {
        if let Some(unknown) = request.verbs.iter().find(|verb| !Command::NAMES.contains(&verb.as_str())) {
            let next_step = "use one that `stratavore audit list` shows, such as launch, kill or set_quota";
            let message = format!("there is no verb \"{unknown:.80}\"");
            return Err(Rejected::bad_argument("verbs", message, next_step).into());
        }
        let user = request.actor.strip_prefix("user/").map(str::to_owned);
        let query = Query {
            audit_only: true,
            // `last` asks for the newest page instead of the oldest.
            backwards: request.last,
            before: request.before.map(id::event_id_from_proto),
            after: request.after.map(id::event_id_from_proto),
            limit: page_size(request.page_size),
            actor: request.actor,
            project: self.project_to_search(&caller, request.project)?,
            verbs: request.verbs,
            since_ms: request.since_unix_ms,
            until_ms: request.until_unix_ms,
            ..Query::default()
        };
        let EventPage { found, next, previous, mut note } = Box::pin(self.search_history(query)).await?;
        // An empty page might be due to a mistyped user name. If so, say that in `note`, a remark that is shown with the results.
        if let Some(user) = user
            && found.is_empty()
            && !self.raft.read(|state| user.parse().is_ok_and(|name| state.user(&name).is_some()))
        {
            note = format!("the cluster has no user \"{user:.80}\"");
        }
        let mut entries = Vec::from_iter(found.into_iter().map(to_audit_entry));
        self.raft.read(|state| {
            for entry in &mut entries {
                if !prompts::may_read(state, caller.actor(), &entry.project) {
                    entry.arguments = prompts::audited_without_prompt(&entry.arguments);
                }
            }
        });
        Ok(ListAuditResponse { entries, next, previous, note })
    }

    pub(crate) async fn verify_audit(
        &self,
        caller: Authorized<Read>,
        request: VerifyAuditRequest,
    ) -> Result<ResponseStream<VerifyAuditResponse>, ApiError> {
        self.confirm_state_is_current().await?;
        // The hash chain runs through the events of all projects, so the caller needs read permission for the whole cluster.
        // `None`, in place of a project, checks for that.
        self.raft.read(|state| caller.require_permission(state, None))?;
        let (sender, receiver) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        let verification = Verification {
            history: self.history.clone(),
            raft: self.raft.clone(),
            since_ms: request.since_unix_ms,
            out: sender.clone(),
        };
        self.spawn_stream_task(TaskKind::Subscription, sender, verification.run());
        Ok(ReceiverStream::new(receiver))
    }
}

fn to_audit_entry(found: FoundEvent) -> AuditEntry {
    let FoundEvent { api_event: event, request: [verb, arguments, outcome], .. } = found;
    AuditEntry {
        id: event.id,
        time_unix_ms: event.time_unix_ms,
        actor: event.actor,
        verb,
        project: event.project,
        arguments,
        outcome,
        // Set if a restore from a backup has undone the event.
        abandoned: event.abandoned,
    }
}
