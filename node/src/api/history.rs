//! `HistoryService`: searches past events, and checks the health of Postgres and RabbitMQ, the two optional servers to which the
//! leader exports events.
//!
//! `confirm_state_is_current` waits for a quorum to confirm that this node's state is current. In a health report or an error,
//! the field `next` tells the user what to do next.

use std::time::Duration;

use stratavore_model::command::DropHistory;
use stratavore_model::state::query::resolve_runner;
use stratavore_model::{Code, Command, Rejected, Reply, RunnerId, State};
use stratavore_proto::v1::{
    CheckHealthRequest, CheckHealthResponse, ComponentHealth, DropHistoryRequest, DropHistoryResponse,
    EventId, Health, HealthDetail, ListHistoryRequest, ListHistoryResponse, RebuildHistoryRequest,
    RebuildHistoryResponse, ReplayHistoryRequest, ReplayHistoryResponse,
};

use crate::api::Api;
use crate::api::caller::{Administer, Authorized, Read};
use crate::api::events::check_types;
use crate::convert::{event, id};
use crate::error::ApiError;
use crate::history::check::Finding;
use crate::history::error::HistoryError;
use crate::history::progress_notes::Destination;
use crate::history::query::{FoundEvent, Query, matching_types};

/// Components that can be checked.
const COMPONENTS: [&str; 3] = ["api", "database", "messaging"];

/// The default number of events in a page.
const PAGE_SIZE_DEFAULT: usize = 100;
/// The most events in a page.
const PAGE_SIZE_MAX: usize = 1_000;

/// The time limit for a health check that is forwarded to the leader. It is long because the leader might wait for both Postgres
/// and RabbitMQ to time out.
const LEADER_CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a search waits for a quorum if Postgres is configured. After that it uses Postgres alone, and might miss the newest
/// events.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// A page of search results.
pub(super) struct EventPage {
    pub(super) found: Vec<FoundEvent>,
    /// The cursor of the page with later events.
    pub(super) next: Option<EventId>,
    /// The cursor of the page with earlier events.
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
            answer.components.iter_mut().for_each(|component| self.flag_settings_mismatch(component));
            return Ok(answer);
        }
        let wanted = request.components;
        if let Some(unknown) = wanted.iter().find(|name| !COMPONENTS.contains(&name.as_str())) {
            let message = format!("there is no component {:?}", unknown.chars().take(80).collect::<String>());
            let rejection = Rejected::bad_argument("components", message, "use api, database or messaging");
            return Err(rejection.into());
        }
        let mut components = Vec::new();
        for name in
            COMPONENTS.into_iter().filter(|name| wanted.is_empty() || wanted.iter().any(|n| n == name))
        {
            components.push(match name {
                "api" => self.check_api().await,
                "database" => {
                    let blocker = self.history.export_status.progress().projector_problem;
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
        caller: Authorized<Read>,
        mut request: ListHistoryRequest,
    ) -> Result<ListHistoryResponse, ApiError> {
        // An empty name means all projects. If the caller may read only one project, it means that project.
        request.project = self.project_to_search(&caller, request.project)?;
        let EventPage { found, next, previous, note } =
            Box::pin(self.search_history(build_query(request)?)).await?;
        let mut events: Vec<_> = found.into_iter().map(|hit| hit.api_event).collect();
        self.raft.read(|state| event::fill_in_runner_names(&mut events, state));
        Ok(ListHistoryResponse { events, next, source: self.history.source().to_owned(), previous, note })
    }

    /// Publishes one page of past events again, to one RabbitMQ queue.
    pub(crate) async fn replay_history(
        &self,
        caller: Authorized<Administer>,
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
            Box::pin(self.search_history(build_query(request.events.unwrap_or_default())?)).await?;
        let sent = Box::pin(self.history.replay(cluster, &queue, &found)).await.map_err(to_api_error)?;
        tracing::info!(by = %caller.actor(), queue, sent, "messages were replayed");

        Ok(ReplayHistoryResponse { sent, next })
    }

    /// Requests that the tables in Postgres be filled again from the replicated state. The database might belong to another copy
    /// of the cluster, such as one restored from the same backup. With `take_over`, this cluster claims the database anyway.
    pub(crate) async fn rebuild_history(
        &self,
        caller: Authorized<Administer>,
        request: RebuildHistoryRequest,
    ) -> Result<RebuildHistoryResponse, ApiError> {
        let caught_up = async { self.confirm_state_is_current().await.is_ok() };
        Box::pin(self.history.rebuild(&self.raft, request.take_over, caught_up))
            .await
            .map_err(to_api_error)?;
        tracing::warn!(by = %caller.actor(), "a rebuild of the history in Postgres was requested");
        self.record_action(&caller, "rebuild_history", format!("take_over={}", request.take_over)).await;
        Ok(RebuildHistoryResponse {})
    }

    /// Discards the oldest part of the backlog. If neither Postgres nor RabbitMQ is configured any more, it discards nothing and
    /// turns the export of events off.
    pub(crate) async fn drop_history(
        &self,
        caller: Authorized<Administer>,
        request: DropHistoryRequest,
    ) -> Result<DropHistoryResponse, ApiError> {
        let request_id = request.request_id;
        let ends_export = self.history.destination() == Destination::Nowhere;
        let respond = |state: &State, reply: &Reply| {
            let progress = state.export_progress();
            let response = DropHistoryResponse {
                // The newest event that was ever discarded.
                upto: progress.and_then(|progress| progress.dropped).map(id::event_id_to_proto),
                backlog_percent: u32::try_from(state.backlog().percent()).unwrap_or(u32::MAX),
                // `wanted` tells the client whether events are still exported.
                wanted: !ends_export,
            };
            (*reply == Reply::Done).then_some(response)
        };
        let command = Command::DropHistory(DropHistory { end: ends_export });
        self.propose_and_respond(&caller, &request_id, Ok(command), respond).await
    }
}

impl Api {
    /// Searches for a page of events. An unknown project or runner gives an error instead of an empty page.
    pub(super) async fn search_history(&self, mut query: Query) -> Result<EventPage, ApiError> {
        // Without a quorum, a search continues if Postgres is configured, and fails otherwise.
        let is_current = match self.history.has_postgres() {
            true => matches!(
                tokio::time::timeout(QUORUM_TIMEOUT, self.confirm_state_is_current()).await,
                Ok(Ok(()))
            ),
            false => self.confirm_state_is_current().await.map(|()| true)?,
        };
        if !query.runner.is_empty() {
            query.runner = self.resolve_past_runner(&query.runner).await?;
        }
        let page = self.history.search(&self.raft, &query, is_current).await.map_err(to_api_error)?;
        let Query { project, backwards, .. } = query;
        let project_exists = |state: &State| project.parse().is_ok_and(|name| state.project(&name).is_some());
        // An empty result might mean that the project is unknown. A removed project still counts as known if it has any event.
        // `stopped_at` is the event at which the search stopped, and `None` if the search reached the end.
        if page.events.is_empty()
            && page.stopped_at.is_none()
            && !project.is_empty()
            && !self.raft.read(project_exists)
        {
            let message = format!("there is no project \"{project:.80}\"");
            let any_event_query = Query { project, limit: 1, ..Query::default() };
            let any_event =
                self.history.search(&self.raft, &any_event_query, is_current).await.map_err(to_api_error)?;
            if any_event.events.is_empty() && any_event.stopped_at.is_none() {
                return Err(Rejected::new(
                    Code::ProjectNotFound,
                    message,
                    "list them with `stratavore projects`",
                )
                .into());
            }
        }
        let cursor = page.stopped_at.map(id::event_id_to_proto);
        let (next, previous) = if backwards { (None, cursor) } else { (cursor, None) };
        let note = if is_current { "" } else { "no quorum answers, so the newest events may be missing" };
        Ok(EventPage { found: page.events, next, previous, note: note.to_owned() })
    }

    /// Returns the id of the runner that `text` names. This also finds a runner that is so old that only past events mention it.
    async fn resolve_past_runner(&self, text: &str) -> Result<String, ApiError> {
        let not_found = match self.raft.read(|state| resolve_runner(state, text).map(|runner| runner.id)) {
            Err(error) if error.code == Code::RunnerNotFound => error,
            resolved => return Ok(resolved?.to_string()),
        };
        if let Ok(id) = text.parse::<RunnerId>()
            && !self.raft.runner_events(id, 1)?.is_empty()
        {
            return Ok(id.to_string());
        }
        match self.history.find_runner(text).await.map_err(to_api_error)?.as_slice() {
            [] => Err(not_found.into()),
            [id] => Ok(id.clone()),
            several => {
                let message = format!("{text:?} could be {}", several.join(" or "));
                Err(Rejected::new(Code::RunnerAmbiguous, message, "give more characters of the id").into())
            }
        }
    }

    /// Marks a component in the leader's answer as unhealthy if it is configured on this node but not on the leader. One of the
    /// two nodes must then have a wrong configuration file.
    fn flag_settings_mismatch(&self, component: &mut ComponentHealth) {
        let is_configured = if component.name == "database" {
            self.history.has_postgres()
        } else {
            self.history.has_rabbitmq()
        };
        if is_configured && component.health() == Health::Off {
            component.set_health(Health::Bad);
            component.message =
                format!("node {} has {} settings, and the leader does not", self.node, component.name);
            "give every node the same settings; nothing is exported while the leader lacks them"
                .clone_into(&mut component.next);
        }
    }

    /// Checks RabbitMQ. The check does not fail because of messages that RabbitMQ could route to no queue. The report still
    /// mentions them, since they explain why a consumer receives nothing.
    async fn check_messaging(&self) -> ComponentHealth {
        let progress = self.history.export_status.progress();
        let blocker = progress.relay_problem.clone().or_else(|| progress.full_queue_error());
        let mut component = component_health(
            "messaging",
            with_blocker(self.history.check_messaging().await, blocker),
            self.relay_details(),
        );
        if let (Health::Well, Some((count, key))) = (component.health(), progress.unrouted) {
            component
                .message
                .push_str(&format!("; no queue was bound for {count} messages, the last with the key {key}"));
            component.next =
                "if you want these messages, bind a queue to the exchange (the routing key # matches all); \
                then run `stratavore history replay --queue NAME` to send the missed messages to that queue"
                    .to_owned();
        }
        component
    }

    /// Forwards a health check to the leader, since only the leader writes to Postgres and RabbitMQ. Returns `None` if this node
    /// is the leader or cannot reach the leader; this node then runs the check itself.
    async fn check_health_on_leader(&self, request: &CheckHealthRequest) -> Option<CheckHealthResponse> {
        let leader = self.raft.metrics().leader.filter(|leader| *leader != self.node)?;
        tokio::time::timeout(
            LEADER_CHECK_TIMEOUT,
            Box::pin(self.channels.fetch_health(leader, request.clone())),
        )
        .await
        .ok()?
    }

    /// Checks whether the cluster has a quorum, by asking the cluster to confirm that this node's state is current.
    async fn check_api(&self) -> ComponentHealth {
        let began = std::time::Instant::now();
        let finding = match self.confirm_state_is_current().await {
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
        let progress = self.history.export_status.progress();
        let mut details = self.exporter_details(progress.is_leader);
        let backlog = self.raft.read(State::backlog);
        details.push(detail("backlog", format!("{} % of the backlog limit", backlog.percent())));
        details.extend(progress.projected.map(|projected| detail("projected_upto", projected.last_event)));
        details
    }

    fn relay_details(&self) -> Vec<HealthDetail> {
        let progress = self.history.export_status.progress();
        let mut details = self.exporter_details(progress.is_leader);
        if progress.is_leader {
            // A message is *parked* when the relay gives up on it because a RabbitMQ queue stays full.
            details.push(detail("outbox_depth", progress.outbox.message_count));
            details.push(detail("outbox_parked", progress.parked_count));
        }
        details
    }

    /// Returns the health detail that says which node exports the events.
    fn exporter_details(&self, is_leader: bool) -> Vec<HealthDetail> {
        let leader = self.raft.metrics().leader;
        match leader {
            _ if is_leader => vec![detail("done_by", format!("this node ({})", self.node))],
            Some(leader) => vec![detail("done_by", format!("node {leader}, which leads"))],
            None => vec![detail("done_by", "nobody, until a leader is elected")],
        }
    }
}

fn build_query(request: ListHistoryRequest) -> Result<Query, Rejected> {
    // Refuses a pattern that matches no type of event.
    check_types(&request.types, |pattern| !matching_types(std::slice::from_ref(pattern)).is_empty())?;
    Ok(Query {
        after: request.after.map(id::event_id_from_proto),
        before: request.before.map(id::event_id_from_proto),
        // `last` asks for the newest page instead of the oldest.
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

/// Turns a healthy finding into a failed one if there is a `blocker`: an error that stops the export although the server is
/// reachable.
fn with_blocker(finding: Finding, blocker: Option<HistoryError>) -> Finding {
    match (finding, blocker) {
        (Finding::Healthy(_), Some(problem)) => Finding::Failed(problem),
        (finding, _) => finding,
    }
}

fn component_health(name: &str, finding: Finding, details: Vec<HealthDetail>) -> ComponentHealth {
    let (health, message, next) = match finding {
        Finding::NotConfigured(message) => {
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
        0 => PAGE_SIZE_DEFAULT,
        wanted => wanted.min(PAGE_SIZE_MAX),
    }
}

fn to_api_error(problem: HistoryError) -> ApiError {
    ApiError::HistoryUnavailable { message: problem.what, next: problem.next }
}
