//! The server of the model proxy, which forwards requests from runners to model providers. The server accepts connections, and
//! holds the state that requests share: each runner's *route* (its providers and provider accounts), the HTTP clients, and the
//! *gates*, which hold requests back while a provider's rate limit is in force.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use http::{Request, Response};
use http_body_util::StreamBody;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use stratavore_proto::v1::UsageItem;
use subtle::ConstantTimeEq;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::admit::RunnerContext;
use crate::network::Network;
use crate::{Clocks, Dir, ReadLife, boot_ms, relay, watchdog};

const CONNECTIONS_MAX: usize = 16_384;
/// The limit for a connection's buffer. It is small because a buffer keeps its peak size for as long as the response streams.
const BUFFER_BYTES_MAX: usize = 12 * 1024;
/// This is longer than clients keep an idle connection, so that the client closes the connection and not the proxy.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between two requests that have waited for a rate limit, and the delay after a failed `accept`.
const SHORT_DELAY: Duration = Duration::from_millis(100);
/// The longest time for which a gate stays closed.
const GATE_CLOSED_MS_MAX: u64 = 3_600_000;

#[derive(Debug)]
pub(crate) struct Proxy {
    /// The proxy's directory. It has a subdirectory for each runner, which holds that runner's route.
    pub(crate) dir: Dir,
    pub(crate) read_life: ReadLife,
    runners: Mutex<BTreeMap<String, Arc<RunnerContext>>>,
    /// One HTTP client for each combination of network settings.
    clients: Mutex<BTreeMap<Network, reqwest::Client>>,
    /// One gate for each provider account and model, since providers limit each such pair separately.
    gates: Mutex<BTreeMap<(String, String), Arc<Gate>>>,
    /// The accounts whose endpoint has answered a model request properly.
    answered: Mutex<BTreeSet<String>>,
}

/// Holds requests back until a provider's rate limit ends. Times are in milliseconds since boot.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    until_ms: AtomicU64,
    queue: tokio::sync::Mutex<()>,
}

impl Gate {
    pub(crate) fn closed_until_ms(&self) -> u64 {
        self.until_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn close(&self, until_ms: u64) {
        self.until_ms.fetch_max(until_ms.min(boot_ms() + GATE_CLOSED_MS_MAX), Ordering::Relaxed);
    }

    /// Lets waiting requests through one at a time. If the provider refuses one of them, the gate can thus close again before the
    /// rest are sent.
    pub(crate) async fn wait_for_turn(&self) {
        let _guard = self.queue.lock().await;
        if self.closed_until_ms() <= boot_ms() {
            tokio::time::sleep(SHORT_DELAY).await;
        }
    }
}

impl Proxy {
    /// Parses `/r/<runner>_<secret>/<provider>/<rest>` and checks the secret. Returns the runner, the provider and the rest of
    /// the path.
    pub(crate) fn authenticate<'a>(&self, path: &'a str) -> Option<(Arc<RunnerContext>, &'a str, &'a str)> {
        let mut parts = path.strip_prefix("/r/")?.splitn(3, '/');
        let ((name, secret), provider) = (parts.next()?.split_once('_')?, parts.next()?);
        let mut runners = self.runners.lock();
        if !runners.contains_key(name) {
            runners.insert(
                name.into(),
                Arc::new(RunnerContext::load(&self.dir, name, self.read_life, Clocks::SYSTEM)?),
            );
        }
        let runner = runners.get(name).filter(|runner| runner.route.endpoints.contains_key(provider))?;
        bool::from(runner.route.secret.as_bytes().ct_eq(secret.as_bytes()))
            .then(|| (Arc::clone(runner), provider, parts.next().unwrap_or_default()))
    }

    pub(crate) fn client(&self, network: &Network) -> Result<reqwest::Client, String> {
        let mut clients = self.clients.lock();
        if !clients.contains_key(network) {
            clients.insert(network.clone(), network.build_client()?);
        }
        Ok(clients[network].clone())
    }

    /// The gate for the account and model that a request uses. Both are taken from `item`, the request's usage record.
    pub(crate) fn gate(&self, item: &UsageItem) -> Arc<Gate> {
        Arc::clone(self.gates.lock().entry((item.account.clone(), item.model.clone())).or_default())
    }

    pub(crate) fn note_answer(&self, account: &str) {
        self.answered.lock().insert(account.into());
    }

    pub(crate) fn has_answered(&self, account: &str) -> bool {
        self.answered.lock().contains(account)
    }

    /// Drops the runners whose directory is gone, and the clients and gates that are no longer in use.
    fn drop_unused(&self) {
        let mut runners = self.runners.lock();
        runners.retain(|_, runner| runner.path.exists());
        let endpoints = || runners.values().flat_map(|runner| runner.route.endpoints.values());
        self.clients.lock().retain(|network, _| endpoints().any(|endpoint| endpoint.network == *network));
        self.answered.lock().retain(|account| endpoints().any(|endpoint| endpoint.account == *account));
        self.gates.lock().retain(|_, gate| Arc::strong_count(gate) > 1 || gate.closed_until_ms() > boot_ms());
    }
}

/// Serves until no runner needs the proxy or `shutdown` is cancelled. It then waits for the responses in progress.
pub(crate) async fn serve(listener: TcpListener, dir: Dir, read_life: ReadLife, shutdown: CancellationToken) {
    let proxy = Arc::new(Proxy {
        dir,
        read_life,
        runners: Mutex::default(),
        clients: Mutex::default(),
        gates: Mutex::default(),
        answered: Mutex::default(),
    });
    let (connections, mut cleanup) = (TaskTracker::new(), tokio::time::interval(CLEANUP_INTERVAL));
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            _ = cleanup.tick() => match watchdog::is_needed(&proxy.dir, read_life) {
                true => proxy.drop_unused(),
                false => shutdown.cancel(),
            },
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => drop(connections.spawn(serve_client(Arc::clone(&proxy), stream, shutdown.clone()))),
                // The process has probably run out of file descriptors. Open connections are not affected.
                Err(_) => tokio::time::sleep(SHORT_DELAY).await,
            },
        }
    }
    connections.close();
    connections.wait().await;
}

async fn serve_client(proxy: Arc<Proxy>, stream: TcpStream, shutdown: CancellationToken) {
    stream.set_nodelay(true).ok();
    let service = service_fn(move |request| handle_request(Arc::clone(&proxy), request));
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(BUFFER_BYTES_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    if shutdown.run_until_cancelled(connection.as_mut()).await.is_none() {
        connection.as_mut().graceful_shutdown();
        connection.await.ok();
    }
}

fn handle_request(
    proxy: Arc<Proxy>,
    request: Request<Incoming>,
) -> BoxFuture<'static, Result<Response<UnsyncBoxBody<Bytes, std::io::Error>>, Infallible>> {
    let box_body = |answer: relay::HttpResponse| {
        Ok(answer.map(|body| UnsyncBoxBody::new(StreamBody::new(body.map_ok(Frame::data)))))
    };
    relay::handle_request(proxy, request).map(box_body).boxed()
}
