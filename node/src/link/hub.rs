//! Which agents are connected to this node: at most one link per host, and the newest connection wins (P14).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use stratavore_model::HostId;
use stratavore_model::host::HostRecord;
use stratavore_proto::v1::{LoadReport, NodeMessage, node_message};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Why a link is ended from this side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    /// The host is no longer registered.
    Removed,
    /// A newer connection of the same host arrived.
    Replaced,
    /// The node stops.
    Stopping,
    /// The agent does not read.
    TooSlow,
    /// P24: this node is quarantined.
    Quarantined,
    /// A report could not be committed; the next connection brings the full list.
    Unreported,
}

/// A frame that waits to be written. Boxed: a queue preallocates dozens of them, thousands of agents have one queue each, and most
/// frames are much smaller than the largest kind.
pub(crate) type Frame = Box<NodeMessage>;

/// One agent's connection, as the rest of the node sees it.
#[derive(Debug, Clone)]
pub(crate) struct LinkHandle {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    host: HostId,
    connection: u64,
    serial: u64,
    quic: quinn::Connection,
    down: mpsc::Sender<Frame>,
    cut: OnceLock<Cut>,
    ended: CancellationToken,
    /// The machine's last load report: for display, never replicated.
    load: Mutex<Load>,
}

#[derive(Debug, Default)]
struct Load {
    newest: Option<LoadReport>,
    /// The report has not been read since it arrived.
    is_news: bool,
}

impl LinkHandle {
    pub(crate) fn host(&self) -> HostId {
        self.inner.host
    }

    /// The number the agent gave its connection (P14).
    pub(crate) fn connection(&self) -> u64 {
        self.inner.connection
    }

    /// Distinguishes links of this process.
    pub(crate) fn serial(&self) -> u64 {
        self.inner.serial
    }

    pub(crate) fn quic(&self) -> &quinn::Connection {
        &self.inner.quic
    }

    /// Queues a frame for the agent. An agent whose queue is full is cut: nothing may be skipped.
    pub(crate) fn send(&self, message: node_message::Message) {
        let message = Box::new(NodeMessage { message: Some(message) });
        if let Err(mpsc::error::TrySendError::Full(_)) = self.inner.down.try_send(message) {
            tracing::warn!(host = %self.inner.host, "agent does not read, its connection is cut");
            self.cut(Cut::TooSlow);
        }
    }

    /// Keeps the newest load report.
    pub(crate) fn report_load(&self, load: LoadReport) {
        *self.load() = Load { newest: Some(load), is_news: true };
    }

    fn load(&self) -> MutexGuard<'_, Load> {
        self.inner.load.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the link; the first reason stays.
    pub(crate) fn cut(&self, why: Cut) {
        self.inner.cut.get_or_init(|| why);
        self.inner.ended.cancel();
    }

    /// Resolves when the link was cut.
    pub(crate) async fn was_cut(&self) -> Cut {
        self.inner.ended.cancelled().await;
        self.inner.cut.get().copied().unwrap_or(Cut::Stopping)
    }
}

/// The routing table of this node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hub {
    links: Arc<Mutex<BTreeMap<HostId, LinkHandle>>>,
    serials: Arc<AtomicU64>,
}

impl Hub {
    /// A handle for a new link and the queue of frames that it has to write.
    pub(crate) fn link(
        &self,
        host: HostId,
        connection: u64,
        quic: quinn::Connection,
    ) -> (LinkHandle, mpsc::Receiver<Frame>) {
        let (down, queue) = mpsc::channel(super::DOWN_QUEUE);
        let serial = self.serials.fetch_add(1, Ordering::Relaxed);
        let inner = Inner {
            host,
            connection,
            serial,
            quic,
            down,
            cut: OnceLock::new(),
            ended: CancellationToken::new(),
            load: Mutex::default(),
        };
        (LinkHandle { inner: Arc::new(inner) }, queue)
    }

    /// Registers the link and cuts the one it replaces. False when a newer connection of the host is already here.
    pub(crate) fn enter(&self, link: &LinkHandle) -> bool {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(present) = links.get(&link.host()) {
            if present.connection() > link.connection() {
                return false;
            }
            present.cut(Cut::Replaced);
        }
        links.insert(link.host(), link.clone());
        true
    }

    /// Forgets the link, unless another one of the host has taken its place.
    pub(crate) fn leave(&self, link: &LinkHandle) {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        if links.get(&link.host()).is_some_and(|present| present.serial() == link.serial()) {
            links.remove(&link.host());
        }
    }

    /// The link of `host`, if its agent is connected to this node.
    pub(crate) fn get(&self, host: HostId) -> Option<LinkHandle> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner).get(&host).cloned()
    }

    /// The link by which `host` is connected to this node. None if the cluster knows a newer connection: that agent is elsewhere, though
    /// its old connection may look open until the idle timeout.
    pub(crate) fn connected(&self, host: &HostRecord) -> Option<LinkHandle> {
        self.get(host.id).filter(|link| link.connection() >= host.connection)
    }

    /// The agents of this node.
    pub(crate) fn all(&self) -> Vec<LinkHandle> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Hosts connected to this node whose disk is full.
    pub(crate) fn full_disks(&self) -> Vec<HostId> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = |link: &&LinkHandle| link.load().newest.as_ref().is_some_and(|load| load.disk_full);
        links.values().filter(is_full).map(LinkHandle::host).collect()
    }

    /// Load reports that came since the last call, the newest of each host.
    pub(crate) fn new_loads(&self) -> Vec<(HostId, LoadReport)> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let news = |link: &LinkHandle| {
            let mut load = link.load();
            let is_news = std::mem::take(&mut load.is_news);
            load.newest.filter(|_| is_news).map(|load| (link.host(), load))
        };
        links.values().filter_map(news).collect()
    }

    /// Agents connected to this node.
    pub(crate) fn len(&self) -> usize {
        self.links.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Connections seen since the start, reconnects included.
    pub(crate) fn connections_seen(&self) -> u64 {
        self.serials.load(Ordering::Relaxed)
    }
}
