//! The model proxy's server: accepts the connections of runners, and holds the state that their requests share: each runner's
//! route (its providers and accounts), the HTTP clients, and the waits for providers' rate limits.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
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
use stratavore_proto::v1::UsageItem;
use subtle::ConstantTimeEq;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::admit::Runner;
use crate::route::Network;
use crate::{Clocks, Dir, IsOver, boot_ms, locked, relay, upstream, watchdog};

const CONNECTIONS_MAX: usize = 16_384;
/// The limit for a connection's buffer. It is small because a buffer keeps its peak size for as long as the response streams.
const BUFFER_BYTES_MAX: usize = 12 * 1024;
/// The idle timeout. It is longer than programs keep an idle connection, so that they are the ones to close it.
const IDLE: Duration = Duration::from_secs(600);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between two requests that have waited for a rate limit.
const SPACING: Duration = Duration::from_millis(100);
/// The longest that a rate limit holds back sessions that were not refused themselves. A limit of several days may end early
/// through a payment.
const SHARED_WAIT_MS: u64 = 3_600_000;

#[derive(Debug)]
pub(crate) struct Proxy {
    pub(crate) dir: Dir,
    pub(crate) is_over: IsOver,
    runners: Mutex<BTreeMap<String, Arc<Runner>>>,
    clients: Mutex<BTreeMap<Network, reqwest::Client>>,
    /// One gate for each account and model, since providers limit each such pair separately.
    gates: Mutex<BTreeMap<(String, String), Arc<Gate>>>,
}

/// Holds requests back until a provider's rate limit ends. Times are in milliseconds since boot.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    until_ms: AtomicU64,
    queue: tokio::sync::Mutex<()>,
}

impl Gate {
    pub(crate) fn until(&self) -> u64 {
        self.until_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn close(&self, until_ms: u64) {
        self.until_ms.fetch_max(until_ms.min(boot_ms() + SHARED_WAIT_MS), Ordering::Relaxed);
    }

    /// Lets waiting requests through one at a time, so that a new refusal stops the later ones.
    pub(crate) async fn turn(&self) {
        let _first = self.queue.lock().await;
        if self.until() <= boot_ms() {
            tokio::time::sleep(SPACING).await;
        }
    }
}

impl Proxy {
    /// Parses `/r/RUNNER_SECRET/PROVIDER/PATH`.
    pub(crate) fn find<'a>(&self, path: &'a str) -> Option<(Arc<Runner>, &'a str, &'a str)> {
        let mut parts = path.strip_prefix("/r/")?.splitn(3, '/');
        let ((name, secret), provider) = (parts.next()?.split_once('_')?, parts.next()?);
        let mut runners = locked(&self.runners);
        if !runners.contains_key(name) {
            runners
                .insert(name.into(), Arc::new(Runner::load(&self.dir, name, self.is_over, Clocks::SYSTEM)?));
        }
        let runner = runners.get(name).filter(|runner| runner.route.endpoints.contains_key(provider))?;
        bool::from(runner.route.secret.as_bytes().ct_eq(secret.as_bytes()))
            .then(|| (Arc::clone(runner), provider, parts.next().unwrap_or_default()))
    }

    pub(crate) fn client(&self, network: &Network) -> reqwest::Result<reqwest::Client> {
        let mut clients = locked(&self.clients);
        if !clients.contains_key(network) {
            clients.insert(network.clone(), upstream::client(network)?);
        }
        Ok(clients[network].clone())
    }

    pub(crate) fn gate(&self, item: &UsageItem) -> Arc<Gate> {
        Arc::clone(locked(&self.gates).entry((item.account.clone(), item.model.clone())).or_default())
    }

    /// Drops the runners whose directory is gone, and the clients and gates that are no longer in use.
    fn drop_unused(&self) {
        let mut runners = locked(&self.runners);
        runners.retain(|_, runner| runner.path.exists());
        let endpoints = || runners.values().flat_map(|runner| runner.route.endpoints.values());
        locked(&self.clients).retain(|network, _| endpoints().any(|endpoint| endpoint.network == *network));
        locked(&self.gates).retain(|_, gate| Arc::strong_count(gate) > 1 || gate.until() > boot_ms());
    }
}

/// Serves until no runner needs the proxy, or until it is retired and its last response has ended.
pub(crate) async fn serve(listener: TcpListener, dir: Dir, is_over: IsOver, retire: CancellationToken) {
    let proxy = Arc::new(Proxy {
        dir,
        is_over,
        runners: Mutex::default(),
        clients: Mutex::default(),
        gates: Mutex::default(),
    });
    let (connections, mut cleanup) = (TaskTracker::new(), tokio::time::interval(CLEANUP_INTERVAL));
    loop {
        tokio::select! {
            biased;
            () = retire.cancelled() => break,
            _ = cleanup.tick() => match watchdog::is_needed(&proxy.dir, is_over) {
                true => proxy.drop_unused(),
                false => retire.cancel(),
            },
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => drop(connections.spawn(connection(Arc::clone(&proxy), stream, retire.clone()))),
                // Out of file descriptors; open connections continue.
                Err(_) => tokio::time::sleep(SPACING).await,
            },
        }
    }
    connections.close();
    connections.wait().await;
}

async fn connection(proxy: Arc<Proxy>, stream: TcpStream, retire: CancellationToken) {
    stream.set_nodelay(true).ok();
    let service = service_fn(move |request| framed(Arc::clone(&proxy), request));
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE).max_buf_size(BUFFER_BYTES_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    if retire.run_until_cancelled(connection.as_mut()).await.is_none() {
        connection.as_mut().graceful_shutdown();
        connection.await.ok();
    }
}

fn framed(
    proxy: Arc<Proxy>,
    request: Request<Incoming>,
) -> BoxFuture<'static, Result<Response<UnsyncBoxBody<Bytes, std::io::Error>>, Infallible>> {
    let boxed = |answer: relay::HttpResponse| {
        Ok(answer.map(|body| UnsyncBoxBody::new(StreamBody::new(body.map_ok(Frame::data)))))
    };
    relay::answer(proxy, request).map(boxed).boxed()
}
