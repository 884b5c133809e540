//! `HistoryService`: the health of Postgres and RabbitMQ, and queries of the history.

use std::time::Duration;

use stratavore_model::command::DropHistory;
use stratavore_model::query::resolve_runner;
use stratavore_model::{Code, Command, Rejected, Reply, RunnerId, State};
use stratavore_proto::v1::{
    CheckHealthRequest, CheckHealthResponse, ComponentHealth, DropHistoryRequest, DropHistoryResponse,
    EventId, Health, HealthDetail, ListHistoryRequest, ListHistoryResponse, RebuildHistoryRequest,
    RebuildHistoryResponse, ReplayHistoryRequest, ReplayHistoryResponse,
};

use crate::api::Api;
use crate::api::caller::{Administer, Authorized, Read};
use crate::api::error::ApiError;
use crate::api::events::check_types;
use crate::convert::{event, id};
use crate::history::check::Finding;
use crate::history::error::HistoryError;
use crate::history::progress_notes::Destination;
use crate::history::query::{Found, Query, fitting};

/// Components that can be checked.
const COMPONENTS: [&str; 3] = ["api", "database", "messaging"];

/// Events per page: the default, and the maximum.
const PAGE: usize = 100;
/// See [`PAGE`].
const PAGE_MAX: usize = 1_000;

/// The leader's check takes one connection to each server, with their time limits.
const LEADER_WITHIN: Duration = Duration::from_secs(20);

/// Postgres can answer without a quorum, so one is not waited for longer.
const QUORUM_WITHIN: Duration = Duration::from_secs(3);

/// A page as callers get it.
pub(super) struct EventPage {
    pub(super) found: Vec<Found>,
    pub(super) next: Option<EventId>,
    pub(super) previous: Option<EventId>,
    pub(super) note: String,
}

impl Api {
    pub(crate) async fn check_health(
        &self,
        _: Authorized<Read>,
        request: CheckHealthRequest,
    ) -> Result<CheckHealthResponse, ApiError> {
        if let Some(mut answer) = self.asked_of_leader(&request).await {
            answer.components.iter_mut().for_each(|part| self.compare_settings(part));
            return Ok(answer);
        }
        let wanted = request.components;
        if let Some(unknown) = wanted.iter().find(|name| !COMPONENTS.contains(&name.as_str())) {
            let message = format!("there is no component {:?}", unknown.chars().take(80).collect::<String>());
            let refused = Rejected::bad_argument("components", message, "use api, database or messaging");
            return Err(refused.into());
        }
        let mut components = Vec::new();
        for name in
            COMPONENTS.into_iter().filter(|name| wanted.is_empty() || wanted.iter().any(|n| n == name))
        {
            components.push(match name {
                "api" => self.check_api().await,
                "database" => {
                    let held = self.history.shared.now().projector;
                    let finding = held_by(self.history.check_database().await, held);
                    shown(name, finding, self.projection())
                }
                _ => self.check_messaging().await,
            });
        }
        Ok(CheckHealthResponse { components })
    }

    pub(crate) async fn list_history(
        &self,
        who: Authorized<Read>,
        mut request: ListHistoryRequest,
    ) -> Result<ListHistoryResponse, ApiError> {
        request.project = self.project_to_search(&who, request.project)?;
        let EventPage { found, next, previous, note } =
            Box::pin(self.search_history(query_of(request)?)).await?;
        let mut events: Vec<_> = found.into_iter().map(|one| one.shown).collect();
        self.raft.read(|state| event::name_runners(&mut events, state));
        Ok(ListHistoryResponse { events, next, source: self.history.source().to_owned(), previous, note })
    }

    pub(crate) async fn replay_history(
        &self,
        who: Authorized<Administer>,
        request: ReplayHistoryRequest,
    ) -> Result<ReplayHistoryResponse, ApiError> {
        let queue = request.queue;
        if !(1..=usize::from(u8::MAX)).contains(&queue.len()) {
            return Err(Rejected::bad_argument(
                "queue",
                "the name of a queue has 1 to 255 bytes",
                "see `rabbitmqctl list_queues`",
            )
            .into());
        }
        let cluster = self.raft.read(|state| state.cluster().map(|cluster| cluster.id));
        let cluster =
            cluster.ok_or_else(|| Rejected::new(Code::NotInitialized, "there is no cluster here yet", ""))?;
        let EventPage { found, next, .. } =
            Box::pin(self.search_history(query_of(request.events.unwrap_or_default())?)).await?;
        let sent = Box::pin(self.history.replay(cluster, &queue, &found)).await.map_err(unavailable)?;
        tracing::info!(by = %who.actor(), queue, sent, "messages were replayed");
        Ok(ReplayHistoryResponse { sent, next })
    }

    pub(crate) async fn rebuild_history(
        &self,
        who: Authorized<Administer>,
        request: RebuildHistoryRequest,
    ) -> Result<RebuildHistoryResponse, ApiError> {
        let caught_up = async { self.confirmed().await.is_ok() };
        Box::pin(self.history.rebuild(&self.raft, request.take_over, caught_up))
            .await
            .map_err(unavailable)?;
        tracing::warn!(by = %who.actor(), "a rebuild of the history in Postgres was requested");
        Ok(RebuildHistoryResponse {})
    }

    pub(crate) async fn drop_history(
        &self,
        who: Authorized<Administer>,
        request: DropHistoryRequest,
    ) -> Result<DropHistoryResponse, ApiError> {
        let request_id = request.request_id;
        let end = self.history.wanted() == Destination::Nowhere;
        let show = |state: &State, reply: &Reply| {
            let history = state.history();
            let response = DropHistoryResponse {
                upto: history.and_then(|history| history.dropped).map(id::event_id),
                backlog_percent: u32::try_from(state.backlog().percent()).unwrap_or(u32::MAX),
                wanted: !end,
            };
            (*reply == Reply::Done).then_some(response)
        };
        self.mutate(&who, &request_id, Ok(Command::DropHistory(DropHistory { end })), show).await
    }
}

impl Api {
    /// A page of events. A project or runner that is known nowhere is an error, and not an empty page.
    pub(super) async fn search_history(&self, mut query: Query) -> Result<EventPage, ApiError> {
        let is_current = match self.history.is_projected() {
            true => matches!(tokio::time::timeout(QUORUM_WITHIN, self.confirmed()).await, Ok(Ok(()))),
            false => self.confirmed().await.map(|()| true)?,
        };
        if !query.runner.is_empty() {
            query.runner = self.past_runner(&query.runner).await?;
        }
        let page = self.history.search(&self.raft, &query, is_current).await.map_err(unavailable)?;
        let Query { project, backwards, .. } = query;
        let exists = |state: &State| project.parse().is_ok_and(|name| state.project(&name).is_some());
        if page.found.is_empty() && page.stopped.is_none() && !project.is_empty() && !self.raft.read(exists) {
            let message = format!("there is no project \"{project:.80}\"");
            let ever = Query { project, limit: 1, ..Query::default() };
            let ever = self.history.search(&self.raft, &ever, is_current).await.map_err(unavailable)?;
            if ever.found.is_empty() && ever.stopped.is_none() {
                return Err(Rejected::new(
                    Code::ProjectNotFound,
                    message,
                    "list them with `stratavore projects`",
                )
                .into());
            }
        }
        let stopped = page.stopped.map(id::event_id);
        let (next, previous) = if backwards { (None, stopped) } else { (stopped, None) };
        let note = if is_current { "" } else { "no quorum answers, so the newest events may be missing" };
        Ok(EventPage { found: page.found, next, previous, note: note.to_owned() })
    }

    /// The id of a runner that the state may have forgotten.
    async fn past_runner(&self, text: &str) -> Result<String, ApiError> {
        let unknown = match self.raft.read(|state| resolve_runner(state, text).map(|runner| runner.id)) {
            Err(unknown) if unknown.code == Code::RunnerNotFound => unknown,
            known => return Ok(known?.to_string()),
        };
        if let Ok(id) = text.parse::<RunnerId>()
            && !self.raft.runner_events(id, 1)?.is_empty()
        {
            return Ok(id.to_string());
        }
        match self.history.find_runner(text).await.map_err(unavailable)?.as_slice() {
            [] => Err(unknown.into()),
            [id] => Ok(id.clone()),
            several => {
                let message = format!("{text:?} could be {}", several.join(" or "));
                Err(Rejected::new(Code::RunnerAmbiguous, message, "give more characters of the id").into())
            }
        }
    }

    /// A setting that is off at the leader and on here is a mistake in one of their files.
    fn compare_settings(&self, part: &mut ComponentHealth) {
        let is_on =
            if part.name == "database" { self.history.is_projected() } else { self.history.is_relayed() };
        if is_on && part.health() == Health::Off {
            part.set_health(Health::Bad);
            part.message =
                format!("node {} has the section {}, and the leader does not", self.node, part.name);
            "give every node the same settings; nothing gets there until a node that has them leads"
                .clone_into(&mut part.next);
        }
    }

    /// Unrouted messages are not a fault, but they explain why a consumer receives nothing.
    async fn check_messaging(&self) -> ComponentHealth {
        let now = self.history.shared.now();
        let held = now.relay.clone().or_else(|| now.full_queue());
        let mut part = shown("messaging", held_by(self.history.check_messaging().await, held), self.relay());
        if let (Health::Well, Some((count, key))) = (part.health(), now.unrouted) {
            part.message
                .push_str(&format!("; no queue was bound for {count} messages, the last with the key {key}"));
            part.next = "if you want them, bind a queue to the exchange (the key # takes all); \
                `stratavore history replay --queue NAME` sends it what it has missed"
                .to_owned();
        }
        part
    }

    /// The leader does the work, so its check counts; when it cannot be asked, this node's own does.
    async fn asked_of_leader(&self, request: &CheckHealthRequest) -> Option<CheckHealthResponse> {
        let leader = self.raft.metrics().leader.filter(|leader| *leader != self.node)?;
        tokio::time::timeout(LEADER_WITHIN, Box::pin(self.channels.health(leader, request.clone())))
            .await
            .ok()?
    }

    /// This node answers; whether it can also confirm a read says whether there is a quorum.
    async fn check_api(&self) -> ComponentHealth {
        let began = std::time::Instant::now();
        let finding = match self.confirmed().await {
            Ok(()) => Finding::Well("a quorum confirms reads".to_owned()),
            Err(error) => Finding::Bad(HistoryError::new(
                format!("reads are not confirmed: {error}"),
                "look at `stratavore cluster status`",
            )),
        };
        let took = format!("{:.1} ms", began.elapsed().as_secs_f64() * 1000.0);
        shown("api", finding, vec![detail("node", self.node), detail("confirmed_in", took)])
    }

    fn projection(&self) -> Vec<HealthDetail> {
        let now = self.history.shared.now();
        let mut details = self.leader_detail(now.leads);
        let backlog = self.raft.read(State::backlog);
        details.push(detail("backlog", format!("{} % of the backlog limit", backlog.percent())));
        details.extend(now.projected.map(|projected| detail("projected_upto", projected.upto)));
        details
    }

    fn relay(&self) -> Vec<HealthDetail> {
        let now = self.history.shared.now();
        let mut details = self.leader_detail(now.leads);
        if now.leads {
            details.push(detail("outbox_depth", now.outbox.depth));
            details.push(detail("outbox_parked", now.parked));
        }
        details
    }

    fn leader_detail(&self, leads: bool) -> Vec<HealthDetail> {
        let leader = self.raft.metrics().leader;
        match leader {
            _ if leads => vec![detail("done_by", format!("this node ({})", self.node))],
            Some(leader) => vec![detail("done_by", format!("node {leader}, which leads"))],
            None => vec![detail("done_by", "nobody, until somebody leads")],
        }
    }
}

fn query_of(request: ListHistoryRequest) -> Result<Query, Rejected> {
    check_types(&request.types, |pattern| !fitting(std::slice::from_ref(pattern)).is_empty())?;
    Ok(Query {
        after: request.after.map(id::event_id_of),
        before: request.before.map(id::event_id_of),
        backwards: request.last,
        limit: page_size(request.page_size),
        project: request.project,
        runner: request.runner,
        types: request.types,
        since_ms: request.since_unix_ms,
        until_ms: request.until_unix_ms,
        ..Query::default()
    })
}

fn detail(name: &str, value: impl ToString) -> HealthDetail {
    HealthDetail { name: name.to_owned(), value: value.to_string() }
}

/// A problem that blocks the leader's loop counts even when the server can be reached.
fn held_by(finding: Finding, held: Option<HistoryError>) -> Finding {
    match (finding, held) {
        (Finding::Well(_), Some(problem)) => Finding::Bad(problem),
        (finding, _) => finding,
    }
}

fn shown(name: &str, finding: Finding, details: Vec<HealthDetail>) -> ComponentHealth {
    let (health, message, next) = match finding {
        Finding::Off(message) => {
            return ComponentHealth {
                name: name.to_owned(),
                health: Health::Off as i32,
                message,
                ..ComponentHealth::default()
            };
        }
        Finding::Well(message) => (Health::Well, message, String::new()),
        Finding::Bad(HistoryError { what, next, .. }) => (Health::Bad, what, next),
    };
    ComponentHealth { name: name.to_owned(), health: health as i32, message, next, details }
}

/// The page size, given the requested number of events.
pub(super) fn page_size(wanted: u32) -> usize {
    match wanted as usize {
        0 => PAGE,
        wanted => wanted.min(PAGE_MAX),
    }
}

fn unavailable(problem: HistoryError) -> ApiError {
    ApiError::HistoryUnavailable { message: problem.what, next: problem.next }
}
