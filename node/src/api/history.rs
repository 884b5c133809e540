//! `HistoryService`: how Postgres and RabbitMQ do, and what they know.

use std::time::Duration;

use stratavore_model::command::DropHistory;
use stratavore_model::{Command, Rejected, Reply, State};
use stratavore_proto::v1::{
    CheckHealthRequest, CheckHealthResponse, ComponentHealth, DropHistoryRequest, DropHistoryResponse,
    Health, HealthDetail, ListHistoryRequest, ListHistoryResponse, RebuildHistoryRequest,
    RebuildHistoryResponse,
};

use crate::api::Api;
use crate::api::caller::{Administer, Authorized, Read};
use crate::api::error::ApiError;
use crate::convert::id;
use crate::history::History;
use crate::history::check::Finding;
use crate::history::notes::Wanted;
use crate::history::query::Query;
use crate::history::trouble::Trouble;

/// Parts that can be looked at.
const COMPONENTS: [&str; 3] = ["api", "database", "messaging"];

/// Events of one page, unless it is said otherwise, and at most.
const PAGE: usize = 100;
/// See [`PAGE`].
const PAGE_MAX: usize = 1_000;

/// Its look takes one connection to each server, with their time limits.
const LEADER_WITHIN: Duration = Duration::from_secs(20);

/// Type patterns of one question: more than there are types.
const TYPES_MAX: usize = 64;

impl Api {
    pub(crate) async fn check_health(
        &self,
        _: Authorized<Read>,
        request: CheckHealthRequest,
    ) -> Result<CheckHealthResponse, ApiError> {
        if let Some(answer) = self.asked_of_leader(&request).await {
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
                _ => {
                    let held = self.history.shared.now().relay;
                    let finding = held_by(self.history.check_messaging().await, held);
                    shown(name, finding, self.relay())
                }
            });
        }
        Ok(CheckHealthResponse { components })
    }

    pub(crate) async fn list_history(
        &self,
        _: Authorized<Read>,
        request: ListHistoryRequest,
    ) -> Result<ListHistoryResponse, ApiError> {
        if request.types.len() > TYPES_MAX {
            let message = format!("{} types, at most {TYPES_MAX} are possible", request.types.len());
            let refused = Rejected::bad_argument("types", message, "use a prefix such as runner.*");
            return Err(refused.into());
        }
        let limit = page_size(request.page_size);
        let query = Query {
            after: request.after.map(id::event_id_of),
            limit,
            project: request.project,
            runner: request.runner,
            types: request.types,
            since_ms: request.since_unix_ms,
            until_ms: request.until_unix_ms,
        };
        let page = if self.history.is_projected() {
            self.history.query(&query).await.map_err(unavailable)?
        } else {
            self.confirmed().await?;
            History::query_log(&self.raft, &query)?
        };
        let source = self.history.source().to_owned();
        Ok(ListHistoryResponse { events: page.events, next: page.next, source })
    }

    pub(crate) async fn rebuild_history(
        &self,
        who: Authorized<Administer>,
        _: RebuildHistoryRequest,
    ) -> Result<RebuildHistoryResponse, ApiError> {
        let cluster = self.raft.read(|state| state.cluster().map(|cluster| cluster.id.to_string()));
        self.history.request_rebuild(&cluster.unwrap_or_default()).await.map_err(unavailable)?;
        tracing::warn!(by = %who.actor(), "the history in Postgres is to be seeded again");
        Ok(RebuildHistoryResponse {})
    }

    pub(crate) async fn drop_history(
        &self,
        who: Authorized<Administer>,
        request: DropHistoryRequest,
    ) -> Result<DropHistoryResponse, ApiError> {
        let request_id = request.request_id;
        let end = self.history.wanted() == Wanted::Nowhere;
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
    /// The leader does the work, so its look counts; when it cannot be asked, this node's own does.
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
            Err(error) => Finding::Bad(Trouble::new(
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
        details.push(detail("backlog", format!("{} % of what may wait", backlog.percent())));
        details.extend(now.projected.map(|projected| detail("projected_upto", projected.upto)));
        details
    }

    fn relay(&self) -> Vec<HealthDetail> {
        let now = self.history.shared.now();
        let mut details = self.leader_detail(now.leads);
        if now.leads {
            details.push(detail("outbox_depth", now.outbox.depth));
            details.push(detail("outbox_parked", now.outbox.parked));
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

fn detail(name: &str, value: impl ToString) -> HealthDetail {
    HealthDetail { name: name.to_owned(), value: value.to_string() }
}

/// What holds the leader's loop is bad even when the server can be reached.
fn held_by(finding: Finding, held: Option<Trouble>) -> Finding {
    match (finding, held) {
        (Finding::Well(_), Some(trouble)) => Finding::Bad(trouble),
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
        Finding::Bad(Trouble { what, next, .. }) => (Health::Bad, what, next),
    };
    ComponentHealth { name: name.to_owned(), health: health as i32, message, next, details }
}

/// How many events a page has of which so many were asked for.
pub(super) fn page_size(wanted: u32) -> usize {
    match wanted as usize {
        0 => PAGE,
        wanted => wanted.min(PAGE_MAX),
    }
}

pub(super) fn unavailable(trouble: Trouble) -> ApiError {
    ApiError::HistoryUnavailable { message: trouble.what, next: trouble.next }
}
