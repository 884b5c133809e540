//! The HTTP port for monitoring: `/metrics`, `/healthz`, `/readyz`. It has no TLS, so it listens on loopback by default.
//! Connections are unauthenticated, so their number is limited: when all slots are taken, the one that has been idle longest is evicted.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use axum::Router;
use axum::extract::State as Extracted;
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

use crate::health::metrics::Metrics;
use crate::health::quarantine::Quarantine;
use crate::link::hub::Hub;
use crate::listen::accept::ACCEPT_ERROR_PAUSE;
use crate::listen::preauth::{PreauthLimiter, PreauthSlot};

/// With less free space the node is not ready, because a database write may fail. The space that the node
/// sets aside in its reserve file does not count as free.
const DISK_FREE_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// The most open connections. Only a few scrapers and probes are expected, but more slots give a new
/// connection more time before a flood evicts it. Each takes up to 20 KiB and a file descriptor.
const CONNECTIONS_MAX: usize = 256;

/// A request is a few hundred bytes. A kept-alive connection is closed after this time too; a scraper opens another.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of the node that the three endpoints read.
#[derive(Clone)]
pub(crate) struct Probes {
    pub(crate) raft: Handle,
    /// The connections of agents to this node.
    pub(crate) hub: Hub,
    pub(crate) quarantine: Quarantine,
    pub(crate) data_dir: PathBuf,
    pub(crate) metrics: Metrics,
}

/// Serves until cancelled.
pub(crate) async fn serve(
    listener: TcpListener,
    probes: Probes,
    stop: CancellationToken,
) -> Result<(), Infallible> {
    let app = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .with_state(probes);
    let preauth = PreauthLimiter::new(CONNECTIONS_MAX);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((tcp, address)) => {
                    connections.spawn(serve_connection(tcp, preauth.enter(address.ip()), app.clone()));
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
        ended = connection => if let Err(error) = ended {
            tracing::debug!(%error, "a connection to the metrics port broke");
        },
        () = slot.evicted().cancelled() => {}
    }
}

async fn metrics(Extracted(probes): Extracted<Probes>) -> Response {
    match probes.metrics.text() {
        Ok(text) => ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// The liveness probe. It shows only that the process answers.
async fn healthz() -> Result<Response, Infallible> {
    Ok(json_response(StatusCode::OK, &json!({"status": "ok", "version": env!("CARGO_PKG_VERSION")})))
}

/// The readiness probe. The node is ready if it knows a leader, its state matches the majority's, and its
/// disk has free space.
async fn readyz(Extracted(probes): Extracted<Probes>) -> Response {
    let components = [
        ("raft", probes.raft_component()),
        ("state", probes.state()),
        ("disk", probes.disk()),
        ("link", probes.link()),
    ];
    let ready = components.iter().all(|(_, component)| component.ok);
    let details: serde_json::Map<String, Value> = components
        .into_iter()
        .map(|(name, component)| (name.to_owned(), json!({"ok": component.ok, "detail": component.detail})))
        .collect();
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    json_response(status, &json!({"ready": ready, "components": details}))
}

fn json_response(status: StatusCode, body: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], format!("{body}\n")).into_response()
}

/// The result of one readiness check.
struct Component {
    ok: bool,
    detail: String,
}

impl Probes {
    fn raft_component(&self) -> Component {
        let metrics = self.raft.metrics();
        let has_leader = metrics.leader.is_some() && metrics.role != Role::Stopped;
        let detail = format!(
            "{}, term {}, applied {} of {}",
            metrics.role.as_str(),
            metrics.term,
            metrics.last_applied,
            metrics.committed
        );
        Component { ok: has_leader, detail }
    }

    /// Fails while the node is quarantined because its state differs from the majority's (rule P24 in
    /// docs/protocol.md).
    fn state(&self) -> Component {
        match self.quarantine.why() {
            None => {
                Component { ok: true, detail: "matches the majority's at the last comparison".to_owned() }
            }
            Some(why) => Component { ok: false, detail: format!("quarantined: {why}") },
        }
    }

    fn disk(&self) -> Component {
        match rustix::fs::statvfs(&self.data_dir) {
            Ok(stats) => {
                let free = stats.f_bavail.saturating_mul(stats.f_frsize);
                Component { ok: free >= DISK_FREE_BYTES_MIN, detail: format!("{} MiB free", free >> 20) }
            }
            Err(error) => Component { ok: false, detail: error.to_string() },
        }
    }

    /// Never fails; it only reports how many agents are connected.
    fn link(&self) -> Component {
        Component { ok: true, detail: format!("{} agents connected", self.hub.len()) }
    }
}
