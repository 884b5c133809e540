//! `RunnerService`.

use stratavore_model::command::DeclareRunnerDead;
use stratavore_model::query::{self, RunnerFilter};
use stratavore_model::{Command, Rejected, Reply, RunnerId, State};
use stratavore_proto::v1::{
    AdoptRunnerRequest, AdoptRunnerResponse, DeclareRunnerDeadRequest, DeclareRunnerDeadResponse,
    ExplainRunnerRequest, ExplainRunnerResponse, GetRunnerRequest, GetRunnerResponse, KillRunnersRequest,
    KillRunnersResponse, LaunchRunnersRequest, LaunchRunnersResponse, ListRunnersRequest,
    ListRunnersResponse, RestartRunnerRequest, RestartRunnerResponse, Runner, WatchRunnersRequest,
    WatchRunnersResponse,
};

use crate::api::caller::{Administer, Authorized, Operate, Read};
use crate::api::error::ApiError;
use crate::api::{Answers, Api, watch};
use crate::convert::{command, event, explain, id, runner};

/// Runners of one page; with the largest commands a page stays within a gRPC client's default of 4 MiB at their usual
/// size, and callers may ask for less.
const PAGE_MAX: usize = 500;

/// Events of one runner that are shown with it.
const EVENTS_SHOWN: usize = 20;

fn shown(state: &State, ids: &[RunnerId]) -> Vec<Runner> {
    ids.iter().filter_map(|id| state.runner(*id)).map(|record| runner::to_proto(record, state)).collect()
}

fn launched(state: &State, reply: &Reply) -> Option<LaunchRunnersResponse> {
    let Reply::Launched { runners, queued } = reply else { return None };
    Some(LaunchRunnersResponse { runners: shown(state, runners), queued_reason: queued.clone() })
}

fn stopping(state: &State, reply: &Reply) -> Option<KillRunnersResponse> {
    let Reply::Stopping { runners } = reply else { return None };
    Some(KillRunnersResponse { runners: shown(state, runners) })
}

fn declared_dead(state: &State, reply: &Reply) -> Option<DeclareRunnerDeadResponse> {
    let Reply::Stopping { runners } = reply else { return None };
    Some(DeclareRunnerDeadResponse { runner: shown(state, runners).pop() })
}

fn restarted(state: &State, reply: &Reply) -> Option<RestartRunnerResponse> {
    let Reply::Restarted(id) = reply else { return None };
    let runner = state.runner(*id).map(|record| runner::to_proto(record, state))?;
    Some(RestartRunnerResponse { runner: Some(runner) })
}

fn adopted(state: &State, reply: &Reply) -> Option<AdoptRunnerResponse> {
    let Reply::Restarted(id) = reply else { return None };
    Some(AdoptRunnerResponse { runner: shown(state, &[*id]).pop() })
}

impl Api {
    pub(crate) async fn launch_runners(
        &self,
        who: Authorized<Operate>,
        mut request: LaunchRunnersRequest,
    ) -> Result<LaunchRunnersResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        if let Some(spec) = request.spec.as_mut().filter(|spec| spec.session.is_some() && spec.hold_ms == 0) {
            let lease =
                self.raft.read(|state| state.cluster().map(|cluster| cluster.lease)).unwrap_or_default();
            spec.hold_ms =
                self.sessions.config.hold_ms().unwrap_or_default().max(lease.ttl_ms).min(lease.hold_max_ms);
        }
        self.mutate(&who, &request_id, command::launch(request), launched).await
    }

    pub(crate) async fn list_runners(
        &self,
        _: Authorized<Read>,
        request: ListRunnersRequest,
    ) -> Result<ListRunnersResponse, ApiError> {
        let info = self.fresh(request.read).await?;
        let page = Page::of(&request)?;
        let (runners, next_page_token) = self.raft.read(|state| page.read(state))?;
        Ok(ListRunnersResponse { runners, next_page_token, info: Some(info) })
    }

    pub(crate) async fn watch_runners(
        &self,
        _: Authorized<Read>,
        request: WatchRunnersRequest,
    ) -> Result<Answers<WatchRunnersResponse>, ApiError> {
        let filter = runner::filter_of(request.filter)?;
        self.confirmed().await?;
        Ok(watch::start(self, &filter)?)
    }

    pub(crate) async fn get_runner(
        &self,
        _: Authorized<Read>,
        request: GetRunnerRequest,
    ) -> Result<GetRunnerResponse, ApiError> {
        let info = self.fresh(request.read).await?;
        let found = self.raft.read(|state| {
            query::resolve_runner(state, &request.runner)
                .map(|record| (record.id, runner::to_proto(record, state)))
        });
        let (id, runner) = found?;
        let newest_first = self.raft.runner_events(id, EVENTS_SHOWN)?;
        let mut events: Vec<_> = newest_first.iter().rev().map(event::to_proto).collect();
        self.raft.read(|state| event::name_runners(&mut events, state));
        Ok(GetRunnerResponse { runner: Some(runner), info: Some(info), events })
    }

    pub(crate) async fn explain_runner(
        &self,
        _: Authorized<Read>,
        request: ExplainRunnerRequest,
    ) -> Result<ExplainRunnerResponse, ApiError> {
        self.confirmed().await?;
        let explained = self.raft.read(|state| {
            query::resolve_runner(state, &request.runner)
                .map(|record| explain::to_proto(record, state, self.clock.now()))
        });
        Ok(explained?)
    }

    pub(crate) async fn kill_runners(
        &self,
        who: Authorized<Operate>,
        mut request: KillRunnersRequest,
    ) -> Result<KillRunnersResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        self.mutate(&who, &request_id, command::kill(request), stopping).await
    }

    pub(crate) async fn restart_runner(
        &self,
        who: Authorized<Operate>,
        mut request: RestartRunnerRequest,
    ) -> Result<RestartRunnerResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        self.mutate(&who, &request_id, Ok(command::restart(request)), restarted).await
    }

    pub(crate) async fn adopt_runner(
        &self,
        who: Authorized<Administer>,
        mut request: AdoptRunnerRequest,
    ) -> Result<AdoptRunnerResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        self.mutate(&who, &request_id, command::adopt(request), adopted).await
    }

    pub(crate) async fn declare_runner_dead(
        &self,
        who: Authorized<Administer>,
        DeclareRunnerDeadRequest { request_id, runner, seen }: DeclareRunnerDeadRequest,
    ) -> Result<DeclareRunnerDeadResponse, ApiError> {
        let seen = seen.map(id::epoch_of);
        let command = Command::DeclareRunnerDead(DeclareRunnerDead { runner, seen });
        self.mutate(&who, &request_id, Ok(command), declared_dead).await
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
        let asked = usize::try_from(request.page_size).unwrap_or(PAGE_MAX);
        Ok(Self {
            filter: runner::filter_of(request.filter.clone())?,
            after: id::parse_optional("page_token", &request.page_token)?,
            size: if asked == 0 { PAGE_MAX } else { asked.min(PAGE_MAX) },
        })
    }

    fn read(&self, state: &State) -> Result<(Vec<Runner>, String), Rejected> {
        // One more than the page tells whether there is a next one.
        let mut records = self.filter.resolve(state)?.page(state, self.after, self.size + 1);
        let more = records.len() > self.size;
        records.truncate(self.size);
        let next = records.last().filter(|_| more).map(|record| record.id.to_string()).unwrap_or_default();
        Ok((records.into_iter().map(|record| runner::to_proto(record, state)).collect(), next))
    }
}
