//! The HTTP port for monitoring: `/metrics`, `/healthz`, `/readyz`. It has no TLS, so it listens on loopback by default.
//! Connections are unauthenticated, so their number is limited. At the limit, a new connection evicts an older one.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Value, json};
use stratavore_raft::{Handle, Role};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::health::quarantine::Quarantine;
use crate::hub::Hub;
use crate::listen::accept::ACCEPT_ERROR_PAUSE;
use crate::listen::preauth::{PreauthLimiter, PreauthSlot};
use crate::monitoring::metrics::MetricSources;

/// With less free disk space than this, the node is not ready, because a database write might fail. The node keeps a
/// placeholder file to reserve space for emergencies. That space does not count as free.
const DISK_FREE_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// The maximum number of open connections. Only a few scrapers and probes are expected. The limit is much higher, so that during
/// a flood of connections a legitimate client has time to finish before it is evicted. Each connection takes up to 20 KiB and a
/// file descriptor.
const CONNECTIONS_MAX: usize = 256;

/// How long a client has to send its request headers, which are only a few hundred bytes. An idle keep-alive connection is also
/// closed after this time, and the scraper then reconnects.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of the node that the three endpoints read.
#[derive(Clone)]
pub(crate) struct HealthSources {
    pub(crate) raft: Handle,
    /// The connections to this node from host agents.
    pub(crate) hub: Hub,
    /// Says whether this node has stopped serving because its replicated state differs from the majority's.
    pub(crate) quarantine: Quarantine,
    pub(crate) data_dir: PathBuf,
    pub(crate) metrics: MetricSources,
}

/// Serves until cancelled.
pub(crate) async fn serve(
    listener: TcpListener,
    sources: HealthSources,
    stop: CancellationToken,
) -> Result<(), Infallible> {
    let app = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .with_state(sources);
    // The limiter gives each unauthenticated ("pre-auth") connection a slot. When all slots are taken, it prefers to evict
    // an idle connection.
    let limiter = PreauthLimiter::new(CONNECTIONS_MAX);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((tcp, address)) => {
                    connections.spawn(serve_connection(tcp, limiter.acquire_slot(address.ip()), app.clone()));
                }
                Err(error) => {
                    tracing::warn!(port = "metrics", %error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
                }
            },
        }
    }
}

/// Answers the requests of one connection until it ends or is evicted.
async fn serve_connection(tcp: TcpStream, slot: PreauthSlot, app: Router) {
    let service = service_fn(|request: Request<Incoming>| {
        slot.record_activity();
        app.clone().oneshot(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(tcp), service);
    tokio::select! {
        result = connection => if let Err(error) = result {
            tracing::debug!(%error, "a connection to the metrics port broke");
        },
        () = slot.eviction_token().cancelled() => {}
    }
}

async fn metrics(State(sources): State<HealthSources>) -> Response {
    match sources.metrics.encode_as_text() {
        Ok(text) => ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// The liveness probe. It shows only that the process answers.
async fn healthz() -> Result<Response, Infallible> {
    Ok(json_response(StatusCode::OK, &json!({"status": "ok", "version": env!("CARGO_PKG_VERSION")})))
}

/// The readiness probe. The node is ready if it knows a leader, its replicated state matches the majority's, and its disk has
/// free space.
async fn readyz(State(sources): State<HealthSources>) -> Response {
    let checks = [
        ("raft", sources.check_raft()),
        ("state", sources.check_replicated_state()),
        ("disk", sources.check_disk()),
        // "Link" is the name for the connection between a host agent and a node.
        ("link", sources.report_host_agents()),
    ];
    let ready = checks.iter().all(|(_, check)| check.ok);
    let details: serde_json::Map<String, Value> = checks
        .into_iter()
        .map(|(name, check)| (name.to_owned(), json!({"ok": check.ok, "detail": check.detail})))
        .collect();
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    json_response(status, &json!({"ready": ready, "components": details}))
}

fn json_response(status: StatusCode, body: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], format!("{body}\n")).into_response()
}

/// The result of one readiness check.
struct CheckResult {
    ok: bool,
    detail: String,
}

impl HealthSources {
    fn check_raft(&self) -> CheckResult {
        let metrics = self.raft.metrics();
        let has_leader = metrics.leader.is_some() && metrics.role != Role::Stopped;
        let detail = format!(
            "{}, term {}, applied {} of {}",
            metrics.role.as_str(),
            metrics.term,
            metrics.last_applied,
            metrics.committed
        );
        CheckResult { ok: has_leader, detail }
    }

    /// Fails while the node is quarantined (rule P24 in docs/internals/protocol.md).
    fn check_replicated_state(&self) -> CheckResult {
        match self.quarantine.reason() {
            None => {
                CheckResult { ok: true, detail: "matches the majority's at the last comparison".to_owned() }
            }
            Some(reason) => CheckResult { ok: false, detail: format!("quarantined: {reason}") },
        }
    }

    fn check_disk(&self) -> CheckResult {
        match rustix::fs::statvfs(&self.data_dir) {
            Ok(stats) => {
                let free = stats.f_bavail.saturating_mul(stats.f_frsize);
                CheckResult { ok: free >= DISK_FREE_BYTES_MIN, detail: format!("{} MiB free", free >> 20) }
            }
            Err(error) => CheckResult { ok: false, detail: error.to_string() },
        }
    }

    /// Never fails; it only reports how many host agents are connected.
    fn report_host_agents(&self) -> CheckResult {
        CheckResult { ok: true, detail: format!("{} agents connected", self.hub.len()) }
    }
}
