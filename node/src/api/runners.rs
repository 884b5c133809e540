//! `RunnerService`: launches, lists, watches, explains, stops and restarts runners.
//!
//! `who` is the caller, whose type parameter names the permission that the call needs. `mutate` proposes a command to the cluster, and
//! then builds the response from the reply with one of the `*_response` functions. `check_finalized` refuses a feature until the cluster's
//! upgrade to a version that has it is finalized.

use stratavore_model::command::DeclareRunnerDead;
use stratavore_model::query::RunnerFilter;
use stratavore_model::{Command, Isolation, Rejected, Reply, RunnerId, State};
use stratavore_proto::v1::{
    AdoptRunnerRequest, AdoptRunnerResponse, DeclareRunnerDeadRequest, DeclareRunnerDeadResponse,
    ExplainRunnerRequest, ExplainRunnerResponse, GetRunnerRequest, GetRunnerResponse, KillRunnersRequest,
    KillRunnersResponse, LaunchRunnersRequest, LaunchRunnersResponse, ListRunnersRequest,
    ListRunnersResponse, RestartRunnerRequest, RestartRunnerResponse, Runner, WatchRunnersRequest,
    WatchRunnersResponse,
};

use crate::api::caller::{Authorized, Maintain, Manage, Operate, Read};
use crate::api::error::ApiError;
use crate::api::{Api, ResponseStream, watch};
use crate::convert::{command, event, explain, id, runner};

/// The most runners in one page. A page has fewer if their commands are long.
const PAGE_MAX: usize = 500;

/// How many of a runner's newest events `GetRunner` returns.
const EVENTS_SHOWN: usize = 20;

fn runners_to_proto(state: &State, ids: &[RunnerId]) -> Vec<Runner> {
    runner::many(ids.iter().filter_map(|id| state.runner(*id)), state)
}

pub(super) fn launch_response(state: &State, reply: &Reply) -> Option<LaunchRunnersResponse> {
    let Reply::Launched { runners, queued } = reply else { return None };
    let notes = super::quotas::notes(state, runners);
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
    let Reply::Restarted(id) = reply else { return None };
    Some(AdoptRunnerResponse { runner: runners_to_proto(state, &[*id]).pop() })
}

impl Api {
    pub(crate) async fn launch_runners(
        &self,
        who: Authorized<Operate>,
        mut request: LaunchRunnersRequest,
    ) -> Result<LaunchRunnersResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        let warnings = self.prepare_launch(&who, &mut request).await?;
        let mut answer = self.mutate(&who, &request_id, command::launch(request), launch_response).await?;
        answer.notes.splice(..0, warnings);
        Ok(answer)
    }

    /// Completes and checks a launch with information that the state machine does not have, such as this node's configuration and files
    /// on hosts. Returns warnings for the user.
    pub(super) async fn prepare_launch(
        &self,
        who: &Authorized<Operate>,
        request: &mut LaunchRunnersRequest,
    ) -> Result<Vec<String>, ApiError> {
        // The hold is how long a runner may go on without contact to the cluster. Sessions have a default of their own.
        if let Some(spec) = request.spec.as_mut().filter(|spec| spec.session.is_some() && spec.hold_ms == 0) {
            let lease =
                self.raft.read(|state| state.cluster().map(|cluster| cluster.lease)).unwrap_or_default();
            spec.hold_ms =
                self.sessions.config.hold_ms().unwrap_or_default().max(lease.ttl_ms).min(lease.hold_max_ms);
        }
        // A new session that is copied from stored data needs permission to read that data. A resumed session ignores the origin in the
        // request.
        let new_session = request
            .spec
            .as_ref()
            .and_then(|spec| spec.session.as_ref())
            .filter(|session| session.id.is_empty());
        if let Some(origin) = new_session.and_then(|session| session.origin.as_ref()) {
            let reads = true;
            self.require_scope(who, &origin.scope, reads).await?;
        }
        if request.spec.as_ref().is_some_and(|spec| spec.constraints.is_some()) {
            self.check_finalized("a launch with resources, groups, conditions or tolerations").await?;
        }
        if request.spec.as_ref().is_some_and(|spec| {
            spec.no_stdin
                || spec.priority != 0
                || spec.together
                || spec.max_runtime_ms > 0
                || !spec.god.is_empty()
        }) {
            self.check_finalized("each of --stdin, --priority, --together, --max-runtime and --god").await?;
        }
        self.check_isolation(request).await?;
        Box::pin(self.read_project_file(who, request)).await
    }

    /// Refuses a launch that explicitly asks for less isolation than its project requires. The state machine would silently raise the
    /// isolation, which is right only when the caller did not choose.
    async fn check_isolation(&self, request: &LaunchRunnersRequest) -> Result<(), ApiError> {
        let requested = request.spec.as_ref().map_or(0, |spec| spec.isolation);
        let required = || {
            let name = request.project.parse().ok()?;
            self.raft.read(|state| state.project(&name).map(|project| project.isolation))
        };
        match crate::convert::isolation::of("spec.isolation", requested)? {
            Some(Isolation::User) => self.check_finalized("--isolation user").await,
            Some(requested) if required() > Some(requested) => {
                let message = format!("project {} requires --isolation user", request.project);
                Err(Rejected::bad_argument("spec.isolation", message, "leave out --isolation").into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn list_runners(
        &self,
        who: Authorized<Read>,
        request: ListRunnersRequest,
    ) -> Result<ListRunnersResponse, ApiError> {
        let info = self.prepare_read(request.read).await?;
        let page = Page::of(&request)?;
        let (runners, next_page_token) = self.raft.read(|state| page.read(state, &who))?;
        Ok(ListRunnersResponse { runners, next_page_token, info: Some(info) })
    }

    pub(crate) async fn watch_runners(
        &self,
        who: Authorized<Read>,
        request: WatchRunnersRequest,
    ) -> Result<ResponseStream<WatchRunnersResponse>, ApiError> {
        let filter = runner::filter_of(request.filter)?;
        self.confirm_read().await?;
        Ok(watch::start(self, who, &filter, request.ended_after_unix_ms)?)
    }

    pub(crate) async fn get_runner(
        &self,
        who: Authorized<Read>,
        request: GetRunnerRequest,
    ) -> Result<GetRunnerResponse, ApiError> {
        let info = self.prepare_read(request.read).await?;
        let found = self.raft.read(|state| {
            who.runner(state, &request.runner).map(|record| (record.id, runner::to_proto(record, state)))
        });
        let (id, mut runner) = found?;
        self.raft.read(|state| who.redact(state, [&mut runner]));
        let newest_first = self.raft.runner_events(id, EVENTS_SHOWN)?;
        let mut events: Vec<_> = newest_first.iter().rev().map(event::to_proto).collect();
        self.raft.read(|state| event::name_runners(&mut events, state));
        Ok(GetRunnerResponse { runner: Some(runner), info: Some(info), events })
    }

    pub(crate) async fn explain_runner(
        &self,
        who: Authorized<Read>,
        request: ExplainRunnerRequest,
    ) -> Result<ExplainRunnerResponse, ApiError> {
        self.confirm_read().await?;
        let mut explained = self.raft.read(|state| {
            who.runner(state, &request.runner)
                .map(|record| explain::to_proto(record, state, self.clock.now()))
        })?;
        self.raft.read(|state| who.redact(state, &mut explained.runner));
        Ok(explained)
    }

    pub(crate) async fn kill_runners(
        &self,
        who: Authorized<Operate>,
        mut request: KillRunnersRequest,
    ) -> Result<KillRunnersResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        self.mutate(&who, &request_id, command::kill(request), kill_response).await
    }

    pub(crate) async fn restart_runner(
        &self,
        who: Authorized<Operate>,
        mut request: RestartRunnerRequest,
    ) -> Result<RestartRunnerResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        self.mutate(&who, &request_id, Ok(command::restart(request)), restart_response).await
    }

    /// Moves an orphan into a project. An orphan is a runner that a cluster does not know after a restore.
    pub(crate) async fn adopt_runner(
        &self,
        who: Authorized<Maintain>,
        mut request: AdoptRunnerRequest,
    ) -> Result<AdoptRunnerResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        self.mutate(&who, &request_id, command::adopt(request), adopt_response).await
    }

    pub(crate) async fn declare_runner_dead(
        &self,
        who: Authorized<Manage>,
        DeclareRunnerDeadRequest { request_id, runner, seen }: DeclareRunnerDeadRequest,
    ) -> Result<DeclareRunnerDeadResponse, ApiError> {
        // `seen` is the log position of the state that the operator saw. The command fails if the runner was placed after it.
        let seen = seen.map(id::epoch_of);
        let command = Command::DeclareRunnerDead(DeclareRunnerDead { runner, seen });
        self.mutate(&who, &request_id, Ok(command), declare_dead_response).await
    }
}

/// One page of a listing, in the order of ids.
struct Page {
    filter: RunnerFilter,
    after: Option<RunnerId>,
    size: usize,
}

impl Page {
    fn of(request: &ListRunnersRequest) -> Result<Self, Rejected> {
        let requested = usize::try_from(request.page_size).unwrap_or(PAGE_MAX);
        Ok(Self {
            filter: runner::filter_of(request.filter.clone())?,
            after: id::parse_optional("page_token", &request.page_token)?,
            size: if requested == 0 { PAGE_MAX } else { requested.min(PAGE_MAX) },
        })
    }

    /// Returns the runners of the page, and the token for the next page.
    fn read(&self, state: &State, who: &Authorized<Read>) -> Result<(Vec<Runner>, String), Rejected> {
        let filter = self.filter.resolve(state)?.restricted_to(state, who.roles(state))?;
        let (mut runners, last) = runner::page(&filter, state, self.after, self.size);
        who.redact(state, &mut runners);
        Ok((runners, last.map(|id| id.to_string()).unwrap_or_default()))
    }
}
