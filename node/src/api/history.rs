//! `HistoryService`: searches past events, and checks the health of the optional servers that receive them. The leader copies events into
//! Postgres (the projection) and publishes them to RabbitMQ (the relay). Events that have not arrived there yet are the backlog.
//!
//! `confirm_read` waits until a quorum confirms that this node's state is current. `self.history.shared.now()` is a snapshot of the
//! progress of the projection and the relay.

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
use crate::history::query::{Found, Query, matching_types};

/// Components that can be checked.
const COMPONENTS: [&str; 3] = ["api", "database", "messaging"];

/// The default number of events in a page.
const PAGE: usize = 100;
/// The most events in a page.
const PAGE_MAX: usize = 1_000;

/// The time limit for the leader's health check, which connects to Postgres and RabbitMQ and may wait for both to time out.
const LEADER_CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a search waits for a quorum. After that it uses Postgres alone, and may miss the newest events.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// A page of search results, with the cursors of the neighbouring pages.
pub(super) struct EventPage {
    pub(super) found: Vec<Found>,
    pub(super) next: Option<EventId>,
    pub(super) previous: Option<EventId>,
    /// A remark for the user about the results; usually empty.
    pub(super) note: String,
}

impl Api {
    pub(crate) async fn check_health(
        &self,
        _: Authorized<Read>,
        request: CheckHealthRequest,
    ) -> Result<CheckHealthResponse, ApiError> {
        if let Some(mut answer) = self.check_health_on_leader(&request).await {
            answer.components.iter_mut().for_each(|component| self.compare_settings(component));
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
                    // The error that the projection is stuck on, if any.
                    let blocker = self.history.shared.now().projector;
                    let finding = with_blocker(self.history.check_database().await, blocker);
                    component_health(name, finding, self.projection_details())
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
        // `shown` is the event in the form that the API returns.
        let mut events: Vec<_> = found.into_iter().map(|hit| hit.shown).collect();
        self.raft.read(|state| event::name_runners(&mut events, state));
        Ok(ListHistoryResponse { events, next, source: self.history.source().to_owned(), previous, note })
    }

    /// Publishes one page of past events again, to one RabbitMQ queue.
    pub(crate) async fn replay_history(
        &self,
        who: Authorized<Administer>,
        request: ReplayHistoryRequest,
    ) -> Result<ReplayHistoryResponse, ApiError> {
        let queue = request.queue;
        if !(1..=usize::from(u8::MAX)).contains(&queue.len()) {
            return Err(Rejected::bad_argument(
                "queue",
                "a queue name must be 1 to 255 bytes long",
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
        let caught_up = async { self.confirm_read().await.is_ok() };
        Box::pin(self.history.rebuild(&self.raft, request.take_over, caught_up))
            .await
            .map_err(unavailable)?;
        tracing::warn!(by = %who.actor(), "a rebuild of the history in Postgres was requested");
        Ok(RebuildHistoryResponse {})
    }

    /// Discards the oldest part of the backlog. If neither server is configured any more, it ends the export of events instead.
    pub(crate) async fn drop_history(
        &self,
        who: Authorized<Administer>,
        request: DropHistoryRequest,
    ) -> Result<DropHistoryResponse, ApiError> {
        let request_id = request.request_id;
        let ends_export = self.history.destination() == Destination::Nowhere;
        let respond = |state: &State, reply: &Reply| {
            let history = state.history();
            let response = DropHistoryResponse {
                upto: history.and_then(|history| history.dropped).map(id::event_id),
                backlog_percent: u32::try_from(state.backlog().percent()).unwrap_or(u32::MAX),
                wanted: !ends_export,
            };
            (*reply == Reply::Done).then_some(response)
        };
        let command = Command::DropHistory(DropHistory { end: ends_export });
        self.mutate(&who, &request_id, Ok(command), respond).await
    }
}

impl Api {
    /// Searches for a page of events. An unknown project or runner gives an error instead of an empty page.
    pub(super) async fn search_history(&self, mut query: Query) -> Result<EventPage, ApiError> {
        // Only with Postgres (`is_projected`) can a search do without a quorum.
        let is_current = match self.history.is_projected() {
            true => matches!(tokio::time::timeout(QUORUM_TIMEOUT, self.confirm_read()).await, Ok(Ok(()))),
            false => self.confirm_read().await.map(|()| true)?,
        };
        if !query.runner.is_empty() {
            query.runner = self.resolve_past_runner(&query.runner).await?;
        }
        let page = self.history.search(&self.raft, &query, is_current).await.map_err(unavailable)?;
        let Query { project, backwards, .. } = query;
        let exists = |state: &State| project.parse().is_ok_and(|name| state.project(&name).is_some());
        // `stopped` is where the search ended if more events may follow. A removed project is still known if it has any event.
        if page.found.is_empty() && page.stopped.is_none() && !project.is_empty() && !self.raft.read(exists) {
            let message = format!("there is no project \"{project:.80}\"");
            let any_event = Query { project, limit: 1, ..Query::default() };
            let any_event =
                self.history.search(&self.raft, &any_event, is_current).await.map_err(unavailable)?;
            if any_event.found.is_empty() && any_event.stopped.is_none() {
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

    /// Resolves a runner's name or id, also if the runner is so old that only the history still knows it.
    async fn resolve_past_runner(&self, text: &str) -> Result<String, ApiError> {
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

    /// Marks a component as unhealthy if this node has it configured and the leader does not, since one of their configuration files must
    /// be wrong.
    fn compare_settings(&self, component: &mut ComponentHealth) {
        let is_configured = if component.name == "database" {
            self.history.is_projected()
        } else {
            self.history.is_relayed()
        };
        if is_configured && component.health() == Health::Off {
            component.set_health(Health::Bad);
            component.message =
                format!("node {} has the section {}, and the leader does not", self.node, component.name);
            "give every node the same settings; nothing is exported until a node that has them leads"
                .clone_into(&mut component.next);
        }
    }

    /// Checks RabbitMQ. Messages that reached no queue are not a fault, but are mentioned, since they explain why a consumer receives
    /// nothing.
    async fn check_messaging(&self) -> ComponentHealth {
        let progress = self.history.shared.now();
        let blocker = progress.relay.clone().or_else(|| progress.full_queue());
        let mut component = component_health(
            "messaging",
            with_blocker(self.history.check_messaging().await, blocker),
            self.relay_details(),
        );
        if let (Health::Well, Some((count, key))) = (component.health(), progress.unrouted) {
            component
                .message
                .push_str(&format!("; no queue was bound for {count} messages, the last with the key {key}"));
            component.next = "if you want them, bind a queue to the exchange (the key # takes all); \
                `stratavore history replay --queue NAME` sends it what it has missed"
                .to_owned();
        }
        component
    }

    /// Forwards a health check to the leader, since only the leader writes to Postgres and RabbitMQ. Returns `None` if this node is the
    /// leader or cannot reach it; this node then checks for itself.
    async fn check_health_on_leader(&self, request: &CheckHealthRequest) -> Option<CheckHealthResponse> {
        let leader = self.raft.metrics().leader.filter(|leader| *leader != self.node)?;
        tokio::time::timeout(LEADER_CHECK_TIMEOUT, Box::pin(self.channels.health(leader, request.clone())))
            .await
            .ok()?
    }

    /// Checks whether the cluster has a quorum, by confirming a read.
    async fn check_api(&self) -> ComponentHealth {
        let began = std::time::Instant::now();
        let finding = match self.confirm_read().await {
            Ok(()) => Finding::Healthy("a quorum confirms reads".to_owned()),
            Err(error) => Finding::Failed(HistoryError::new(
                format!("reads are not confirmed: {error}"),
                "look at `stratavore cluster status`",
            )),
        };
        let took = format!("{:.1} ms", began.elapsed().as_secs_f64() * 1000.0);
        component_health("api", finding, vec![detail("node", self.node), detail("confirmed_in", took)])
    }

    fn projection_details(&self) -> Vec<HealthDetail> {
        let progress = self.history.shared.now();
        let mut details = self.leader_detail(progress.leads);
        let backlog = self.raft.read(State::backlog);
        details.push(detail("backlog", format!("{} % of the backlog limit", backlog.percent())));
        details.extend(progress.projected.map(|projected| detail("projected_upto", projected.upto)));
        details
    }

    fn relay_details(&self) -> Vec<HealthDetail> {
        let progress = self.history.shared.now();
        let mut details = self.leader_detail(progress.leads);
        if progress.leads {
            // The outbox holds the unconfirmed messages. Parked ones were given up on, because a RabbitMQ queue stayed full.
            details.push(detail("outbox_depth", progress.outbox.depth));
            details.push(detail("outbox_parked", progress.parked));
        }
        details
    }

    /// Says which node exports the events. `leads` is whether this node is the leader.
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
    // Refuses a pattern that matches no type of event.
    check_types(&request.types, |pattern| !matching_types(std::slice::from_ref(pattern)).is_empty())?;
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

/// Turns a healthy finding into a bad one if the server is reachable but the leader's loop is stuck on `blocker`.
fn with_blocker(finding: Finding, blocker: Option<HistoryError>) -> Finding {
    match (finding, blocker) {
        (Finding::Healthy(_), Some(problem)) => Finding::Failed(problem),
        (finding, _) => finding,
    }
}

fn component_health(name: &str, finding: Finding, details: Vec<HealthDetail>) -> ComponentHealth {
    let (health, message, next) = match finding {
        Finding::Off(message) => {
            return ComponentHealth {
                name: name.to_owned(),
                health: Health::Off as i32,
                message,
                ..ComponentHealth::default()
            };
        }
        Finding::Healthy(message) => (Health::Well, message, String::new()),
        Finding::Failed(HistoryError { what, next, .. }) => (Health::Bad, what, next),
    };
    ComponentHealth { name: name.to_owned(), health: health as i32, message, next, details }
}

/// Returns the page size for a requested number of events, where 0 means the default.
pub(super) fn page_size(wanted: u32) -> usize {
    match wanted as usize {
        0 => PAGE,
        wanted => wanted.min(PAGE_MAX),
    }
}

fn unavailable(problem: HistoryError) -> ApiError {
    ApiError::HistoryUnavailable { message: problem.what, next: problem.next }
}
