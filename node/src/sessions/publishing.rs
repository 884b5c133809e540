//! What publishing needs of a session's host, and the logins for a project's repository.

use stratavore_checkpoint::Remote;

use stratavore_model::forge::Publishing;
use stratavore_model::session::change::ChangeAction;
use stratavore_model::{Actor, ProjectName, SessionRecord};
use stratavore_proto::v1::attach_response::Message;
use stratavore_proto::v1::host_stream_reply::Reply;
use stratavore_proto::v1::{self, stream_header, tunnel_open};

use super::Sessions;
use super::calls::SessionRun;
use crate::convert::{forge, repository, runner};
use crate::error::ApiError;
use crate::hub::relay::RelayError;
use crate::peer::terminal::HostRoute;

const OUTPUT_BYTES_MAX: usize = 8 << 10;

impl Sessions {
    /// The host is given the login only if it will send that to the forge, and not to a repository that the project had earlier.
    pub(super) async fn forge_login(&self, run: SessionRun) -> Result<Option<v1::GitLogin>, ApiError> {
        let (session, _) = self.committing_run(run)?;
        let merged = self.raft.read(|state| super::merged::merged_pull(state, &session));
        let SessionRecord { project, spec, .. } = session;
        let present = self.raft.read(|state| Some(state.project(&project)?.repository.as_ref()?.url.clone()));
        let fetched = match spec.session.as_ref().and_then(|session| session.run.action.as_deref()) {
            Some(ChangeAction::Fetch { url, .. }) => Some(url),
            _ => None,
        };
        let url = spec
            .publishing()
            .map(|publishing| &publishing.url)
            .or(fetched)
            .or_else(|| Some(&spec.session.as_ref()?.repository.as_ref()?.url))
            .or_else(|| Some(&merged.as_ref()?.url));
        Ok(if url == present.as_ref() { self.forges.fetch_login(&self.raft, &project).await } else { None })
    }

    /// The project's repository, as this node reads it.
    pub(crate) async fn project_remote(&self, project: &ProjectName) -> Result<Remote, String> {
        self.gate.permit().map_err(|_| "this node may not contact other systems")?;
        let found = self.raft.read(|state| {
            let url = &state.project(project)?.repository.as_ref()?.url;
            let url = state.forge(project).map_or(url, |forge| &forge.login.git_url);
            Some((url.clone(), repository::git_login(state, &Actor::System, project, None)))
        });
        let (url, own) = found.ok_or("the project has no repository")?;
        let v1::GitLogin { username, token } =
            self.forges.fetch_login(&self.raft, project).await.unwrap_or(own);
        let username = if username.is_empty() { "x-access-token".into() } else { username };
        let login = (!token.is_empty()).then_some((username, token));
        self.forges.remote(project, url, login).await.map_err(|error| error.to_string())
    }

    /// Has the session's host commit, merge and store its tree, without a run. Returns the exit code and the output.
    pub(crate) async fn commit_tree(
        &self,
        session: &SessionRecord,
        publishing: &Publishing,
    ) -> Result<(i32, String), RelayError> {
        let purpose = Some(tunnel_open::Purpose::Commit(forge::publishing_to_proto(publishing)));
        let open = Some(v1::TunnelOpen { session_id: session.id.to_string(), purpose, preview_server: None });
        let found = self.raft.read(|state| {
            let (host, person) = (state.host(session.resume_point?.host)?, session.person(state));
            let runner::Environment { env, secrets, .. } =
                runner::environment(state, person, &session.project, &session.spec);
            let (route, _) = HostRoute::for_host(host, self.node, &self.hub, &self.channels)?;
            Some((
                route,
                host.id,
                person.clone(),
                v1::TunnelStream { open, env, secrets, person: person.to_string(), may_reach_host: false },
            ))
        });
        let (route, host, person, tunnel) =
            found.ok_or_else(|| RelayError::Broken("the session's host is not connected".into()))?;
        let (_requests, mut replies) =
            Box::pin(route.open(host, &person, stream_header::Request::Tunnel(tunnel))).await?;
        let mut output = Vec::new();
        while let Some(Reply::Attach(response)) = replies.next().await? {
            match response.message {
                Some(Message::Output(piece)) if output.len() < OUTPUT_BYTES_MAX => output.extend(piece.data),
                Some(Message::Exit(end)) => {
                    return Ok((
                        end.exit.and_then(|exit| exit.code).unwrap_or(1),
                        String::from_utf8_lossy(&output).trim().into(),
                    ));
                }
                _ => {}
            }
        }
        Err(RelayError::UnexpectedReply)
    }
}
