//! The handlers of `RunnerService`, which launches, lists, watches, explains, stops and restarts runners.
//!
//! The type parameter of `Authorized` names the permission that a call needs. The handlers use these methods of [`Api`]:
//!
//! - `propose_and_respond` proposes a command to Raft, and converts the reply with one of the `*_response` functions below.
//! - `prepare_read` waits until this node's state is current, unless the request accepts a stale result.
//! - `confirm_state_is_current` waits in the same way, for calls that never accept a stale result.
//!
//! `Authorized::redact` clears a runner's sensitive fields, such as its environment, if the caller is only a viewer in the
//! runner's project.

use stratavore_model::command::{DeclareRunnerDead, PauseRunner};
use stratavore_model::session::result::Outcome;
use stratavore_model::session::session_of_runner;
use stratavore_model::state::query::RunnerFilter;
use stratavore_model::{Command, Rejected, Reply, RunnerId, State};
use stratavore_proto::v1::{
    self, AdoptRunnerRequest, AdoptRunnerResponse, DeclareRunnerDeadRequest, DeclareRunnerDeadResponse,
    ExplainRunnerRequest, ExplainRunnerResponse, GetRunnerRequest, GetRunnerResponse, KillRunnersRequest,
    KillRunnersResponse, LaunchRunnersRequest, LaunchRunnersResponse, ListRunnersRequest,
    ListRunnersResponse, RestartRunnerRequest, RestartRunnerResponse, Runner, SetRunnerPauseRequest,
    SetRunnerPauseResponse, WatchRunnersRequest, WatchRunnersResponse,
};

use crate::api::caller::{Authorized, Maintain, Manage, Operate, Read};
use crate::api::threads::Writer;
use crate::api::{Api, ResponseStream, watch};
use crate::convert::{command, event, explain, id, runner};
use crate::error::ApiError;
use crate::persons;

/// The maximum number of runners in one page of a listing. A page has fewer runners if their command lines are long.
const PAGE_MAX: usize = 500;

/// How many of a runner's newest events `GetRunner` returns.
const EVENTS_SHOWN: usize = 20;

fn runners_to_proto(state: &State, ids: &[RunnerId]) -> Vec<Runner> {
    runner::list_to_proto(ids.iter().filter_map(|id| state.runner(*id)), state)
}

pub(super) fn launch_response(state: &State, reply: &Reply) -> Option<LaunchRunnersResponse> {
    let Reply::Launched { runners, queued } = reply else { return None };
    let mut notes = super::quotas::launch_notes(state, runners);
    notes.extend(runners.first().and_then(|id| super::isolation::secrets_note(state, state.runner(*id)?)));
    notes.extend(runners.first().and_then(|id| super::forges::launch_note(&state.runner(*id)?.spec)));
    notes.extend(
        runners
            .first()
            .and_then(|id| state.runner(*id))
            .into_iter()
            .flat_map(|runner| super::obstacles::login_notes(state, runner)),
    );
    let is_skipped = |runner: &&stratavore_model::RunnerRecord| {
        let result = session_of_runner(state, runner).and_then(|session| session.result(state));
        result.is_some_and(|result| result.outcome == Outcome::Skipped)
    };
    let skipped = runners.iter().filter_map(|id| state.runner(*id)).find(is_skipped);
    notes.extend(skipped.map(|runner| format!("warning: {} is {}", runner.name, runner.reason)));
    Some(LaunchRunnersResponse {
        runners: runners_to_proto(state, runners),
        queued_reason: queued.clone(),
        notes,
    })
}

fn kill_response(state: &State, reply: &Reply) -> Option<KillRunnersResponse> {
    let Reply::Stopping { runners } = reply else { return None };
    Some(KillRunnersResponse { runners: runners_to_proto(state, runners) })
}

fn declare_dead_response(state: &State, reply: &Reply) -> Option<DeclareRunnerDeadResponse> {
    let Reply::Stopping { runners } = reply else { return None };
    Some(DeclareRunnerDeadResponse { runner: runners_to_proto(state, runners).pop() })
}

fn restart_response(state: &State, reply: &Reply) -> Option<RestartRunnerResponse> {
    let Reply::Restarted(id) = reply else { return None };
    let runner = state.runner(*id).map(|record| runner::to_proto(record, state))?;
    Some(RestartRunnerResponse { runner: Some(runner) })
}

fn adopt_response(state: &State, reply: &Reply) -> Option<AdoptRunnerResponse> {
    // `AdoptRunner` restarts nothing. It replies with `Reply::Restarted` only because that variant holds just a runner's id.
    let Reply::Restarted(id) = reply else { return None };
    Some(AdoptRunnerResponse { runner: runners_to_proto(state, &[*id]).pop() })
}

impl Api {
    pub(crate) async fn launch_runners(
        &self,
        caller: Authorized<Operate>,
        mut request: LaunchRunnersRequest,
    ) -> Result<LaunchRunnersResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        if super::workflows::is_workflow(&request) {
            return Box::pin(
                self.launch_tasks(caller, v1::LaunchTasksRequest { request_id, launches: vec![request] }),
            )
            .await;
        }
        let mut warnings = self.prepare_launch(&caller, &mut request).await?;
        warnings.extend(
            self.sessions.gate.admit_host().err().map(|trial| format!("it will never start: {trial}")),
        );
        let mut response =
            self.propose_and_respond(&caller, &request_id, command::launch(request), launch_response).await?;
        response.notes.splice(..0, warnings);
        response.notes.extend(self.setup_note(&response.runners));
        Ok(response)
    }

    /// Fills in and checks a launch request, using information that the Raft state machine does not have, such as this node's
    /// configuration and files on hosts. Returns warnings for the user.
    pub(super) async fn prepare_launch(
        &self,
        caller: &Authorized<Operate>,
        request: &mut LaunchRunnersRequest,
    ) -> Result<Vec<String>, ApiError> {
        let notes = self.prepare_launch_among(caller, request, &[]).await?;
        Box::pin(self.refuse_uncommitted_of_launch(caller, request)).await?;
        Ok(notes)
    }

    /// [`Self::prepare_launch`] as if the projects of `creates` existed.
    pub(super) async fn prepare_launch_among(
        &self,
        caller: &Authorized<Operate>,
        request: &mut LaunchRunnersRequest,
        creates: &[v1::CreateProjectRequest],
    ) -> Result<Vec<String>, ApiError> {
        Box::pin(self.prepare_launch_by(Writer::Person, caller, request, creates)).await
    }

    pub(super) async fn prepare_launch_by(
        &self,
        writer: Writer,
        caller: &Authorized<Operate>,
        request: &mut LaunchRunnersRequest,
        creates: &[v1::CreateProjectRequest],
    ) -> Result<Vec<String>, ApiError> {
        let has_predecessors = request.choices.as_ref().is_some_and(|choices| !choices.after.is_empty());
        self.complete_launch(caller, request, creates).await?;
        Box::pin(self.prepare_action(caller, request)).await?;
        super::launch::prepare_resume(request)?;
        // A hold of 0 asks for the default. For sessions, the default comes from this node's configuration, and is clamped to the
        // cluster's limits.
        if let Some(spec) = request.spec.as_mut() {
            self.raft.read(|state| self.sessions.config.fill_in_hold(state, spec));
        }
        // A new session can be a copy of stored data, such as another session. That data is its *origin*, and the caller needs
        // permission to read it. A request that has a session id resumes that session instead, so any origin in the request is
        // ignored.
        let new_session = request
            .spec
            .as_ref()
            .and_then(|spec| spec.session.as_ref())
            .filter(|session| session.id.is_empty());
        if let Some(origin) = new_session.and_then(|session| session.origin.as_ref()) {
            let is_read = true;
            // `origin.scope` is the name under which the data is stored.
            self.require_scope(caller, &origin.scope, is_read).await?;
        }
        let mut notes = Vec::new();
        if let Some(spec) = request.spec.as_mut().filter(|spec| {
            spec.session.as_ref().is_some_and(|session| !session.id.is_empty() || session.origin.is_some())
        }) {
            self.confirm_state_is_current().await?;
            notes = self.raft.read(|state| persons::inherit(state, caller.actor(), &request.project, spec));
        }
        if request
            .spec
            .as_ref()
            .and_then(|spec| spec.session.as_ref())
            .is_some_and(|session| session.id.is_empty() && session.publishing.is_some())
        {
            Box::pin(self.follow_default_branch(&request.project)).await;
        }
        self.choose_isolation(request)?;
        notes.extend(Box::pin(self.add_threads(caller, writer, request)).await?);
        if let Some((spec, project)) = request.spec.as_ref().zip(request.project.parse().ok()) {
            notes
                .extend(self.raft.read(|state| {
                    crate::convert::cost_limit::check(state, caller.actor(), &project, spec)
                })?);
        }
        notes.extend(self.raft.read(|state| super::obstacles::check_sandbox_is_offered(state, request))?);
        self.complete_mode(request);
        Box::pin(self.refuse_without_key(caller, request)).await?;
        // Fetch the project's `.stratavore.yaml` from a host, and add it to the request. A successor gets its predecessor's.
        if !has_predecessors {
            notes.extend(Box::pin(self.read_project_file(caller, request)).await?);
            Box::pin(self.choose_setup(caller, request)).await;
        }
        Ok(notes)
    }

    /// The launch itself reports a malformed request and a missing role.
    async fn refuse_without_key(
        &self,
        caller: &Authorized<Operate>,
        request: &LaunchRunnersRequest,
    ) -> Result<(), ApiError> {
        let spec = request.spec.as_ref().filter(|spec| spec.session.is_some()).cloned();
        let (Some(Ok(spec)), Ok(project)) = (spec.map(runner::spec_from_proto), request.project.parse())
        else {
            return Ok(());
        };
        let find = |state: &State| {
            super::obstacles::key_refusal(state, caller.actor(), &project, &spec)
                .filter(|_| caller.is_allowed(state, Some(&project)))
        };
        if self.raft.read(find).is_none() {
            return Ok(());
        }
        // The key's owner may just have agreed, through another node.
        self.confirm_state_is_current().await?;
        self.raft.read(find).map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    pub(crate) async fn list_runners(
        &self,
        caller: Authorized<Read>,
        request: ListRunnersRequest,
    ) -> Result<ListRunnersResponse, ApiError> {
        let read_info = self.prepare_read(request.read).await?;
        let page = PageQuery::from_request(&request)?;
        let (runners, next_page_token) = self.raft.read(|state| page.read(state, &caller))?;
        Ok(ListRunnersResponse { runners, next_page_token, info: Some(read_info) })
    }

    pub(crate) async fn watch_runners(
        &self,
        caller: Authorized<Read>,
        request: WatchRunnersRequest,
    ) -> Result<ResponseStream<WatchRunnersResponse>, ApiError> {
        let filter = runner::filter_from_proto(request.filter)?;
        self.confirm_state_is_current().await?;
        Ok(watch::start(self, caller, &filter, request.ended_after_unix_ms)?)
    }

    pub(crate) async fn get_runner(
        &self,
        caller: Authorized<Read>,
        request: GetRunnerRequest,
    ) -> Result<GetRunnerResponse, ApiError> {
        let read_info = self.prepare_read(request.read).await?;
        let found = self.raft.read(|state| {
            caller
                .resolve_runner(state, &request.runner)
                .map(|record| (record.id, runner::to_proto(record, state)))
        });
        let (id, mut runner) = found?;
        self.raft.read(|state| caller.redact(state, [&mut runner]));
        let newest_first = self.raft.runner_events(id, EVENTS_SHOWN)?;
        let mut events: Vec<_> = newest_first.iter().rev().map(event::to_proto).collect();
        self.raft.read(|state| event::fill_in_runner_names(&mut events, state));
        Ok(GetRunnerResponse { runner: Some(runner), info: Some(read_info), events })
    }

    pub(crate) async fn explain_runner(
        &self,
        caller: Authorized<Read>,
        request: ExplainRunnerRequest,
    ) -> Result<ExplainRunnerResponse, ApiError> {
        self.confirm_state_is_current().await?;
        let mut explained = self.raft.read(|state| {
            let found = caller.resolve_runner(state, &request.runner).or_else(|refusal| {
                let attempt = super::workflows::leading_attempt(state, &caller, &request.runner);
                attempt.and_then(|attempt| state.runner(attempt.runner?)).ok_or(refusal)
            });
            found.map(|record| explain::build_response(record, state, self.clock.now()))
        })?;
        self.raft.read(|state| caller.redact(state, &mut explained.runner));
        if let (Err(trial), 1..) = (self.sessions.gate.admit_host(), explained.queue_position) {
            explained.summary = format!("no_host: {trial}");
            explained.advice =
                "read the session with `stratavore sessions show` or `pull`, or restore without --trial"
                    .into();
        }
        Ok(explained)
    }

    pub(crate) async fn kill_runners(
        &self,
        caller: Authorized<Operate>,
        mut request: KillRunnersRequest,
    ) -> Result<KillRunnersResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        let mut response =
            self.propose_and_respond(&caller, &request_id, command::kill(request), kill_response).await?;
        self.raft.read(|state| caller.redact(state, &mut response.runners));
        Ok(response)
    }

    pub(crate) async fn restart_runner(
        &self,
        caller: Authorized<Operate>,
        mut request: RestartRunnerRequest,
    ) -> Result<RestartRunnerResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        let mut response = self
            .propose_and_respond(&caller, &request_id, Ok(command::restart(request)), restart_response)
            .await?;
        self.raft.read(|state| caller.redact(state, &mut response.runner));
        Ok(response)
    }

    pub(crate) async fn set_runner_pause(
        &self,
        caller: Authorized<Operate>,
        SetRunnerPauseRequest { request_id, runner, paused }: SetRunnerPauseRequest,
    ) -> Result<SetRunnerPauseResponse, ApiError> {
        let command = Command::PauseRunner(PauseRunner { runner, paused });
        let mut runner =
            self.propose_and_respond(&caller, &request_id, Ok(command), restart_response).await?.runner;
        self.raft.read(|state| caller.redact(state, &mut runner));
        Ok(SetRunnerPauseResponse { runner })
    }

    /// Moves an orphan into a project.
    pub(crate) async fn adopt_runner(
        &self,
        caller: Authorized<Maintain>,
        mut request: AdoptRunnerRequest,
    ) -> Result<AdoptRunnerResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        self.propose_and_respond(&caller, &request_id, command::adopt(request), adopt_response).await
    }

    pub(crate) async fn declare_runner_dead(
        &self,
        caller: Authorized<Manage>,
        DeclareRunnerDeadRequest { request_id, runner, seen }: DeclareRunnerDeadRequest,
    ) -> Result<DeclareRunnerDeadResponse, ApiError> {
        // `seen` is the Raft log position of the state that the operator looked at. The command fails if the runner was assigned
        // to a host after that position.
        let seen = seen.map(id::epoch_from_proto);
        let command = Command::DeclareRunnerDead(DeclareRunnerDead { runner, seen });
        let mut response =
            self.propose_and_respond(&caller, &request_id, Ok(command), declare_dead_response).await?;
        self.raft.read(|state| caller.redact(state, &mut response.runner));
        Ok(response)
    }
}

/// Selects one page of a listing of runners. The listing is ordered by runner id.
struct PageQuery {
    filter: RunnerFilter,
    after: Option<RunnerId>,
    size: usize,
}

impl PageQuery {
    fn from_request(request: &ListRunnersRequest) -> Result<Self, Rejected> {
        let requested = usize::try_from(request.page_size).unwrap_or(PAGE_MAX);
        Ok(Self {
            filter: runner::filter_from_proto(request.filter.clone())?,
            after: id::parse_optional("page_token", &request.page_token)?,
            size: if requested == 0 { PAGE_MAX } else { requested.min(PAGE_MAX) },
        })
    }

    /// Returns the runners on the page, and the page token with which to request the next page.
    fn read(&self, state: &State, caller: &Authorized<Read>) -> Result<(Vec<Runner>, String), Rejected> {
        let filter = self.filter.resolve(state)?.restricted_to(state, caller.roles(state))?;
        let (mut runners, last) = runner::page_to_proto(&filter, state, self.after, self.size);
        caller.redact(state, &mut runners);
        Ok((runners, last.map(|id| id.to_string()).unwrap_or_default()))
    }
}
