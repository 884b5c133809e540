//! `TaskService.StartTask`, and the answers to retries that it shares with `ContinueTask`.
//!
//! Both calls derive their command from the state, which can change between two tries. Apply would then take a retry for another
//! request, so the node looks the first answer up itself (rule P25 in docs/internals/protocol.md).

use stratavore_model::{Code, ProjectName, Rejected, Reply, State, StoredReply};
use stratavore_proto::v1::{self, LaunchRunnersRequest, LaunchRunnersResponse};
use uuid::Uuid;

use super::Api;
use super::caller::{Authorized, Operate};
use super::launch::rejected;
use super::retry::{FirstFiles, Inheritance};
use super::runners::launch_response;
use crate::convert::defaults::{Channel, Requester};
use crate::convert::id;
use crate::error::ApiError;
use crate::persons;

/// The launch that the caller has already made under this request id. `fits` says whether a runner is what the retry asks for.
///
/// # Errors
/// Refuses an id that was used for something else.
pub(super) fn earlier_launch(
    state: &State,
    caller: &Authorized<Operate>,
    request_id: Uuid,
    fits: impl Fn(&v1::Runner) -> bool,
) -> Result<Option<LaunchRunnersResponse>, Rejected> {
    let Some(row) = state.dedup_row(caller.actor(), request_id) else { return Ok(None) };
    let StoredReply::Launched { runners, queued, .. } = &row.reply else {
        return Err(id_conflict(request_id));
    };
    for runner in runners.iter().filter_map(|id| state.runner(*id)) {
        caller.require_permission(state, Some(&runner.project))?;
    }
    let response =
        launch_response(state, &Reply::Launched { runners: runners.clone(), queued: queued.clone() });
    match response {
        Some(response) if response.runners.iter().all(fits) => Ok(Some(response)),
        _ => Err(id_conflict(request_id)),
    }
}

fn id_conflict(request_id: Uuid) -> Rejected {
    let message = format!("request id {request_id} was used for another request");
    Rejected::new(Code::RequestIdConflict, message, "make a new request id for every new request")
        .with_field("request_id")
}

pub(super) fn session_spec(runner: &v1::Runner) -> Option<&v1::SessionSpec> {
    runner.spec.as_ref()?.session.as_ref()
}

/// The runner's session as it is now.
pub(super) fn session_of(
    state: &State,
    caller: &Authorized<Operate>,
    runner: &v1::Runner,
) -> Option<v1::Session> {
    let record = state.session(session_spec(runner)?.id.parse().ok()?)?;
    Some(persons::session_for(caller.actor(), record, state))
}

/// Whether `runner` is a first run that `request` could have launched, whatever its defaults were.
fn was_started_by(runner: &v1::Runner, request: &v1::StartTaskRequest) -> bool {
    let Some(spec) = &runner.spec else { return false };
    // The text of the threads that it names follows a chat's first message.
    let has_prompt = |session: &v1::SessionSpec| {
        [&session.prompt, &session.message].contains(&&request.prompt)
            || (!session.threads.is_empty() && session.message.starts_with(&request.prompt))
    };
    runner.project == request.project
        && (spec.command.contains(&request.prompt) || spec.session.as_ref().is_some_and(has_prompt))
}

impl Api {
    pub(crate) async fn start_task(
        &self,
        caller: Authorized<Operate>,
        request: v1::StartTaskRequest,
    ) -> Result<v1::StartTaskResponse, ApiError> {
        let launch = Box::pin(async {
            let project: ProjectName = id::parse("project", &request.project)?;
            self.raft.read(|state| caller.require_permission(state, Some(&project)))?;
            let mut launch = stratavore_launch::first_run(request.clone()).map_err(rejected)?;
            let notes = match &request.retry_of {
                Some(earlier) => self.inherit(&caller, &project, earlier, &mut launch).await?,
                None => Vec::new(),
            };
            self.raft.read(|state| self.add_defaults(state, &caller, &project, &request, &mut launch))?;
            let mut response = self.launch_runners(caller.clone(), launch).await?;
            response.notes.splice(..0, notes);
            Ok(response)
        });
        self.start_once(&caller, &request, launch).await
    }

    /// Completes `launch` from the task that it is another try of. Returns what the person must be told.
    async fn inherit(
        &self,
        caller: &Authorized<Operate>,
        project: &ProjectName,
        earlier: &str,
        launch: &mut LaunchRunnersRequest,
    ) -> Result<Vec<String>, ApiError> {
        let inheritance =
            self.raft.read(|state| Inheritance::read(state, (caller.actor(), project), earlier))?;
        let notes = inheritance.notes.clone();
        if let Some(FirstFiles { session, origin, is_fork }) = inheritance.add_to(launch) {
            // A fork also has a conversation, and the files of its later turns.
            let last_turn = is_fork.then_some(0);
            let upload = Box::pin(self.sessions.upload_again(session, origin, last_turn)).await?;
            launch.choices.get_or_insert_default().origin = Some(upload);
        }
        Ok(notes)
    }

    /// Awaits `launch`, unless the request is a retry.
    pub(super) async fn start_once(
        &self,
        caller: &Authorized<Operate>,
        request: &v1::StartTaskRequest,
        launch: impl Future<Output = Result<LaunchRunnersResponse, ApiError>>,
    ) -> Result<v1::StartTaskResponse, ApiError> {
        let request_id = id::parse_request_id(&request.request_id)?;
        let earlier = || {
            let fits = |runner: &v1::Runner| was_started_by(runner, request);
            self.raft.read(|state| earlier_launch(state, caller, request_id, fits))
        };
        self.prepare_read(None).await?;
        let launched = match earlier()? {
            Some(launched) => launched,
            None => match launch.await {
                // The first try may have been committed meanwhile.
                Err(ApiError::Rejected(refusal)) => {
                    self.prepare_read(None).await?;
                    earlier()?.ok_or(refusal)?
                }
                result => result?,
            },
        };
        let tasks = self.raft.read(|state| {
            launched.runners.iter().filter_map(|runner| session_of(state, caller, runner)).collect()
        });
        Ok(v1::StartTaskResponse { tasks, queued_reason: launched.queued_reason, notes: launched.notes })
    }

    /// Gives the launch that `request` stands for the defaults of a task.
    fn add_defaults(
        &self,
        state: &State,
        caller: &Authorized<Operate>,
        project: &ProjectName,
        request: &v1::StartTaskRequest,
        launch: &mut LaunchRunnersRequest,
    ) -> Result<(), Rejected> {
        let requester = Requester { person: caller.actor(), project, channel: Channel::Api };
        let choices =
            requester.add_task_defaults(state, self.cluster_isolation(), launch, request.unattended)?;
        if request.chat_if_unchecked && !stratavore_launch::needs_an_end(&choices) {
            stratavore_launch::begin_as_chat(launch.choices.get_or_insert_default());
        }
        Ok(())
    }
}
