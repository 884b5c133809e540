//! Prepares a launch that checks or updates a session's change, and starts check runs.

use stratavore_journal::names;
use stratavore_model::session::check_run;
use stratavore_model::{Code, Command, Rejected, Reply, RunnerId, SessionRecord, State, session};
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{self, change_action::Action};

use super::Api;
use super::caller::{Authorized, Operate};
use super::workflows::resolve_task;
use crate::convert::session::parse_session_id;
use crate::error::ApiError;
use crate::persons;
use crate::sessions::check_runs::Files;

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
            Action::Push(push) => _ = Box::pin(self.store_push(caller, &session, push)).await?,
            // The base excuses failures, so a client must not choose where it comes from.
            Action::Fetch(fetch) => {
                fetch.url = url.ok_or_else(|| no_repository(&session))?;
                // Its host knows only the branch of the upload, which need not be the target.
                let reported = session.summary.change.as_ref().and_then(|change| change.branch.as_ref());
                if fetch.branch.is_none() && session.spec.publishing().is_none() {
                    fetch.branch = session.task.branch.clone().filter(|target| Some(target) != reported);
                }
            }
            Action::Upload(upload) => {
                spec.target = Box::pin(self.target_on_forge(&session.project, &upload.branch)).await;
                self.keep_upload(id, &upload.pack).await?;
            }
        }
        Ok(())
    }

    /// Copies a pack into the session's scope. Uploads expire, and the run may have to wait for a host.
    pub(super) async fn keep_upload(&self, session: uuid::Uuid, scope: &str) -> Result<(), ApiError> {
        if scope.strip_prefix(names::UPLOAD_PREFIX).is_none_or(|id| id.parse::<uuid::Uuid>().is_err()) {
            let message = "that is not the scope of an upload";
            return Err(Rejected::bad_argument("action", message, "use seed.UUID").into());
        }
        let source = names::object(scope, names::UPDATE);
        self.sessions.copy_object(&source, &names::update(&session.to_string(), scope)).await
    }

    /// Answers a request with [`Purpose::CheckTurn`], which leaves the task as it is.
    pub(super) async fn check_turn(
        &self,
        caller: &Authorized<Operate>,
        request: &v1::ContinueTaskRequest,
        turn: u32,
    ) -> Result<v1::ContinueTaskResponse, ApiError> {
        let bare = v1::ContinueTaskRequest {
            request_id: request.request_id.clone(),
            task: request.task.clone(),
            purpose: Some(Purpose::CheckTurn(turn)),
            ..Default::default()
        };
        if *request != bare {
            let message = "a check of one turn takes no message, and changes no setting";
            return Err(Rejected::bad_argument("check_turn", message, "leave out the other fields").into());
        }
        self.prepare_read(None).await?;
        let task = Box::new(self.raft.read(|state| {
            let task = resolve_task(state, caller, &request.task)?;
            caller.require_permission(state, Some(&task.project))?;
            Ok::<_, Rejected>(task.clone())
        })?);
        let runner = Box::pin(self.start_check_run(caller, &request.request_id, &task, turn)).await?;
        Ok(self.raft.read(|state| v1::ContinueTaskResponse {
            task: state.session(task.id).map(|task| persons::session_for(caller.actor(), task, state)),
            check_run: Some(runner.to_string()),
            ..Default::default()
        }))
    }

    /// Starts a check run on the files that `task` had at the end of `turn`, unless one runs on them already. Returns its runner.
    async fn start_check_run(
        &self,
        caller: &Authorized<Operate>,
        request_id: &str,
        task: &SessionRecord,
        turn: u32,
    ) -> Result<RunnerId, ApiError> {
        self.require_cluster_version(check_run::CLUSTER_VERSION).await?;
        let is_committed = false;
        let plan = self.sessions.plan_check_run(task, caller.actor(), Files::OfTurn(turn), is_committed);
        let launch = Box::pin(plan).await?;
        let name = launch.name.clone();
        let launched = |_: &State, reply: &Reply| match reply {
            Reply::Launched { runners, .. } => runners.first().copied(),
            _ => None,
        };
        match Box::pin(self.propose_and_respond(caller, request_id, Ok(Command::Launch(launch)), launched))
            .await
        {
            Err(ApiError::Rejected(refusal)) if refusal.code == Code::NameTaken => {
                let running = self.raft.read(|state| {
                    let runner = state.live_runner_named(name.as_ref()?)?;
                    (runner.spec.check_run()?.task == task.id).then_some(runner.id)
                });
                Ok(running.ok_or(refusal)?)
            }
            result => result,
        }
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
