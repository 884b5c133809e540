//! What a node finds out before a person's work gets a pull request: where that goes, and what it would reveal.

use std::time::Duration;

use stratavore_contributions::default_branch;
use stratavore_model::command::PublishSession;
use stratavore_model::forge::Wording;
use stratavore_model::{Command, ProjectName, Rejected, State};
use stratavore_proto::v1::{self, GetDiffRequest, PublishSessionRequest, PublishSessionResponse};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert::forge;
use crate::convert::session::parse_session_id;
use crate::error::ApiError;

/// A forge that is away must not hold up a launch. The leader asks again before it pushes.
const FORGE_TIMEOUT: Duration = Duration::from_secs(2);
const NAMES_MAX: usize = 8;

impl Api {
    pub(crate) async fn publish_session(
        &self,
        caller: Authorized<Operate>,
        request: PublishSessionRequest,
    ) -> Result<PublishSessionResponse, ApiError> {
        let session = parse_session_id(&request.session_id)?;
        let current = self.get_session_checked(&caller, request.session_id.clone()).await?;
        if current.pull.is_none() {
            let is_connected = Box::pin(self.follow_default_branch(&current.project)).await;
            // Without a forge, the command itself is refused with a better reason.
            if is_connected && !request.include_uncommitted {
                Box::pin(self.refuse_uncommitted(&caller, &current)).await?;
            }
        }
        let wording = Some(Wording { title: request.title, description: request.description });
        let wording = wording.filter(|wording| *wording != Wording::default());
        let respond = |state: &State, _: &_| {
            Some(PublishSessionResponse {
                pull: Some(forge::pull_to_proto(state.contribution_of(state.session(session)?)?, state)),
            })
        };
        self.propose_and_respond(
            &caller,
            &request.request_id,
            Ok(Command::PublishSession(PublishSession { session, wording })),
            respond,
        )
        .await
    }

    /// Refuses a session that began with somebody's uncommitted files, which no diff of it shows.
    async fn refuse_uncommitted(
        &self,
        caller: &Authorized<Operate>,
        session: &v1::Session,
    ) -> Result<(), ApiError> {
        let request = GetDiffRequest {
            session: session.id.clone(),
            by_file: true,
            uncommitted_at_start: true,
            ..GetDiffRequest::default()
        };
        let is_cloned = || {
            let spec = session.spec.as_ref().and_then(|spec| spec.session.as_ref());
            spec.is_some_and(|spec| spec.repository.is_some())
        };
        let name = &session.name;
        let message = match Box::pin(self.get_diff(caller.clone(), request)).await?.uncommitted_at_start {
            Some(work) if work.files == 0 => return Ok(()),
            Some(work) => {
                let names =
                    work.paths.iter().take(NAMES_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
                format!("the pull request would also have what was uncommitted when {name} began: {names}")
            }
            None if is_cloned() => return Ok(()),
            None => format!(
                "the files that were uncommitted when {name} began would be published, and cannot be listed yet"
            ),
        };
        let next =
            "to publish them too, set include_uncommitted, or pass --include-uncommitted to `stratavore pr`";
        Err(Rejected::bad_argument("include_uncommitted", message, next).into())
    }

    /// Records the forge's default branch if that has changed, so that new work goes there. Returns whether the project has a forge.
    pub(super) async fn follow_default_branch(&self, project: &str) -> bool {
        let stored = self.raft.read(|state| state.forge(&project.parse::<ProjectName>().ok()?).cloned());
        let Some(stored) = stored else { return false };
        let ask = async {
            let client = self.sessions.forges.client(&stored)?;
            default_branch::find_change(&*client, &stored).await
        };
        if let Ok(Ok(Some(change))) = tokio::time::timeout(FORGE_TIMEOUT, ask).await
            && let Err(error) = self.record_poll(change).await
        {
            tracing::warn!(project, %error, "cannot record the forge's new default branch");
        }
        true
    }
}
