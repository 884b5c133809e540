//! Prepares a launch that checks or updates a session's change.

use stratavore_journal::names;
use stratavore_model::{Rejected, SessionRecord, State, session};
use stratavore_proto::v1::{self, change_action::Action};

use super::Api;
use super::caller::{Authorized, Operate};
use crate::convert::session::parse_session_id;
use crate::error::ApiError;

impl Api {
    pub(super) async fn prepare_action(
        &self,
        caller: &Authorized<Operate>,
        request: &mut v1::LaunchRunnersRequest,
    ) -> Result<(), ApiError> {
        let Some(asked) = &mut request.action else { return Ok(()) };
        let spec =
            request.spec.as_mut().and_then(|spec| spec.session.as_mut()).filter(|spec| !spec.id.is_empty());
        let (Some(action), Some(spec)) = (&mut asked.action, spec) else {
            let message = "an action needs its kind, and the id of the session";
            return Err(Rejected::bad_argument(
                "action",
                message,
                "resume a session with `check`, `fetch` or `upload`",
            )
            .into());
        };
        spec.chat = false;
        let id = parse_session_id(&spec.id)?;
        self.confirm_state_is_current().await?;
        let (session, url) = self.raft.read(|state| {
            let session = state
                .session(id)
                .filter(|session| !session.deleted)
                .ok_or_else(|| session::not_found(&spec.id))?;
            caller.require_permission(state, Some(&session.project))?;
            Ok::<_, Rejected>((session.clone(), repository_url(state, session)))
        })?;
        match action {
            Action::Check(_) => {}
            // The base excuses failures, so a client must not choose where it comes from.
            Action::Fetch(fetch) => fetch.url = url.ok_or_else(|| no_repository(&session))?,
            Action::Upload(upload) => {
                let is_upload = upload
                    .pack
                    .strip_prefix(names::UPLOAD_PREFIX)
                    .is_some_and(|id| id.parse::<uuid::Uuid>().is_ok());
                if !is_upload {
                    return Err(Rejected::bad_argument(
                        "action",
                        "that is not the scope of an upload",
                        "use seed.UUID",
                    )
                    .into());
                }
                // Uploads expire, and the run may have to wait for a host.
                let source = names::object(&upload.pack, names::UPDATE);
                self.sessions.copy_object(&source, &names::update(&id.to_string(), &upload.pack)).await?;
            }
        }
        Ok(())
    }
}

fn repository_url(state: &State, session: &SessionRecord) -> Option<String> {
    Some(state.project(&session.project)?.repository.as_ref()?.url.clone())
}

fn no_repository(session: &SessionRecord) -> Rejected {
    Rejected::bad_argument(
        "action",
        format!("the project {} has no repository to fetch from", session.project),
        format!("run `stratavore sessions update {}` in your clone, which uploads its commits", session.name),
    )
}
