//! The connections to one server of an application. Visitors share them, and each takes one of the host's streams.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, StatusCode};
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use stratavore_proto::window::AGENT_STREAMS_MAX;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::tunnel::{Connection, no_response};
use crate::{Body, Cluster, Endpoint, Problem};

/// Leaves streams for other nodes, other previews and terminals.
const CONNECTIONS_MAX: usize = AGENT_STREAMS_MAX as usize / 4;
/// How many quick requests run at once. Over HTTP/2 a browser asks for a hundred modules together, which would open as many
/// tunnels and overflow a development server's listen queue.
const QUICK_REQUESTS_MAX: usize = 8;
/// A request that takes longer, such as a long poll, no longer holds up the others.
const QUICK_TIME: Duration = Duration::from_millis(250);
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) struct Pool {
    endpoint: Endpoint,
    slots: Arc<Semaphore>,
    quick_slots: Arc<Semaphore>,
    /// Each with the time of its last use, the newest last.
    idle: Mutex<Vec<(Instant, Connection)>>,
}

impl Pool {
    pub(crate) fn new(endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self {
            endpoint,
            slots: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            quick_slots: Arc::new(Semaphore::new(QUICK_REQUESTS_MAX)),
            idle: Mutex::default(),
        })
    }

    /// Takes a connection that has been idle for less than `idle_max`, or opens one.
    pub(crate) async fn lease(
        self: Arc<Self>,
        cluster: &impl Cluster,
        idle_max: Duration,
    ) -> Result<Lease, Problem> {
        let Ok(Some(slot)) = timeout(QUEUE_TIMEOUT, self.wait_for_slot()).await else {
            return Err(Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("all {CONNECTIONS_MAX} connections to the application are in use"),
                "close other tabs that show this preview, and reload the page",
            ));
        };
        let connection = match self.take_idle(idle_max) {
            Some(connection) => connection,
            None => {
                let tunnel = cluster.connect(self.endpoint.clone()).await?;
                Box::pin(Connection::over(tunnel)).await?
            }
        };
        Ok(Lease { pool: self, connection, slot })
    }

    async fn wait_for_slot(&self) -> Option<Slot> {
        let permit = self.slots.clone().acquire_owned().await.ok()?;
        let quick = self.quick_slots.clone().acquire_owned().await.ok()?;
        Some(Slot { _permit: permit, quick: Some(quick), quick_until: Instant::now() + QUICK_TIME })
    }

    fn take_idle(&self, idle_max: Duration) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, connection)| connection.sender.is_ready());
        idle.pop().filter(|(since, _)| since.elapsed() < idle_max).map(|(_, connection)| connection)
    }

    fn close_expired(&self) {
        self.idle.lock().retain(|(since, _)| since.elapsed() < IDLE_TIMEOUT);
    }
}

struct Slot {
    _permit: OwnedSemaphorePermit,
    quick: Option<OwnedSemaphorePermit>,
    quick_until: Instant,
}

impl Slot {
    /// Awaits `work`, and lets the next request begin if it turns out to be slow.
    async fn run<F: Future>(&mut self, work: F) -> F::Output {
        let mut work = Box::pin(work);
        if let Ok(output) = timeout_at(self.quick_until, &mut work).await {
            return output;
        }
        drop(self.quick.take());
        work.await
    }
}

/// A connection that is reserved for one request.
pub(crate) struct Lease {
    pool: Arc<Pool>,
    connection: Connection,
    slot: Slot,
}

impl Lease {
    pub(crate) async fn send(&mut self, request: Request<Body>) -> Result<http::Response<Incoming>, Problem> {
        let result = self.slot.run(self.connection.sender.send_request(request)).await;
        result.map_err(|error| self.connection.failure.get().cloned().unwrap_or_else(|| no_response(error)))
    }

    /// Streams the response's body, and then returns the connection to the pool.
    pub(crate) fn stream(self, body: Incoming, access_ended: BoxFuture<'static, ()>) -> Body {
        let (reading, read) = oneshot::channel();
        let failure = self.connection.failure.clone();
        tokio::spawn(self.release_after(read));
        Body::new(ResponseBody { body, access_ended, failure, _reading: reading })
    }

    async fn release_after(self, read: oneshot::Receiver<()>) {
        let Self { pool, mut connection, mut slot } = self;
        slot.run(read).await.ok();
        let Ok(Ok(())) = slot.run(timeout(IDLE_TIMEOUT, connection.sender.ready())).await else { return };
        pool.idle.lock().push((Instant::now(), connection));
        drop(slot);
        tokio::time::sleep(IDLE_TIMEOUT).await;
        pool.close_expired();
    }

    /// Copies a WebSocket's bytes in both directions.
    pub(crate) async fn join(
        mut self,
        browser: OnUpgrade,
        application: OnUpgrade,
        access_ended: BoxFuture<'static, ()>,
    ) {
        drop(self.slot.quick.take());
        let Ok((browser, application)) = tokio::try_join!(browser, application) else { return };
        let mut browser = TokioIo::new(browser);
        let mut application = TokioIo::new(application);
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut browser, &mut application) => {}
            () = access_ended => {}
        }
    }
}

struct ResponseBody {
    body: Incoming,
    access_ended: BoxFuture<'static, ()>,
    failure: Arc<OnceLock<Problem>>,
    _reading: oneshot::Sender<()>,
}

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.access_ended.poll_unpin(context).is_ready() {
            // A finished future must not be polled again.
            self.access_ended = std::future::ready(()).boxed();
            return Poll::Ready(Some(Err(io::ErrorKind::PermissionDenied.into())));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        // A body without a length ends with its connection, so a broken tunnel would make it look complete.
        if frame.is_none() && !self.body.is_end_stream() && self.failure.get().is_some() {
            return Poll::Ready(Some(Err(io::ErrorKind::ConnectionAborted.into())));
        }
        Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
