//! The table of agents that are connected to this node. A *link* is one agent's established connection; other
//! tasks use its `LinkHandle` to send to the agent or to close the connection.
//!
//! A host has at most one link. Agents number their connections, and a higher number replaces a lower one
//! (rule P14 in docs/protocol.md).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use stratavore_model::HostId;
use stratavore_model::host::HostRecord;
use stratavore_proto::v1::{LoadReport, NodeMessage, node_message};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Why this node closes a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// The host is no longer registered.
    Removed,
    /// A newer connection of the same host arrived.
    Replaced,
    /// The node stops.
    Stopping,
    /// The agent does not read its frames, and its queue is full.
    TooSlow,
    /// This node's state differs from the majority's, so it serves no agents until it has copied the
    /// majority's state (rule P24).
    Quarantined,
    /// A report from the agent could not be committed. The agent reports all its runners again when it
    /// reconnects.
    ReportFailed,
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
    /// The number that the agent gave this connection.
    connection: u64,
    /// The number that this node gave the link.
    serial: u64,
    quic: quinn::Connection,
    outgoing: mpsc::Sender<Frame>,
    close_reason: OnceLock<CloseReason>,
    /// Cancelled to ask the link's task to close the connection.
    close_signal: CancellationToken,
    /// The host's latest load report. It is only displayed, and never replicated.
    load: Mutex<Load>,
}

#[derive(Debug, Default)]
struct Load {
    newest: Option<LoadReport>,
    /// The report has not been read since it arrived.
    is_unread: bool,
}

impl LinkHandle {
    pub(crate) fn host(&self) -> HostId {
        self.inner.host
    }

    /// The number the agent gave its connection (rule P14).
    pub(crate) fn connection(&self) -> u64 {
        self.inner.connection
    }

    /// A number that is unique among the links of this process.
    pub(crate) fn serial(&self) -> u64 {
        self.inner.serial
    }

    pub(crate) fn quic(&self) -> &quinn::Connection {
        &self.inner.quic
    }

    /// Queues a frame for the agent. If the queue is full, closes the link, because the agent must not miss a
    /// frame.
    pub(crate) fn send(&self, message: node_message::Message) {
        let message = Box::new(NodeMessage { message: Some(message) });
        if let Err(mpsc::error::TrySendError::Full(_)) = self.inner.outgoing.try_send(message) {
            tracing::warn!(host = %self.inner.host, "agent reads too slowly; closing its connection");
            self.close(CloseReason::TooSlow);
        }
    }

    /// Keeps the newest load report.
    pub(crate) fn report_load(&self, load: LoadReport) {
        *self.load() = Load { newest: Some(load), is_unread: true };
    }

    fn load(&self) -> MutexGuard<'_, Load> {
        self.inner.load.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the link's task to close the connection. Only the first reason is kept.
    pub(crate) fn close(&self, why: CloseReason) {
        self.inner.close_reason.get_or_init(|| why);
        self.inner.close_signal.cancel();
    }

    /// Waits until closing the link is requested, and returns the reason.
    pub(crate) async fn close_requested(&self) -> CloseReason {
        self.inner.close_signal.cancelled().await;
        self.inner.close_reason.get().copied().unwrap_or(CloseReason::Stopping)
    }
}

/// The links of this node, by host.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hub {
    links: Arc<Mutex<BTreeMap<HostId, LinkHandle>>>,
    /// The serial number of the next link.
    next_serial: Arc<AtomicU64>,
}

impl Hub {
    /// Creates the handle of a new link, and the queue of frames that the link's task must write.
    pub(crate) fn link(
        &self,
        host: HostId,
        connection: u64,
        quic: quinn::Connection,
    ) -> (LinkHandle, mpsc::Receiver<Frame>) {
        let (outgoing, queue) = mpsc::channel(super::SEND_QUEUE_CAPACITY);
        let serial = self.next_serial.fetch_add(1, Ordering::Relaxed);
        let inner = Inner {
            host,
            connection,
            serial,
            quic,
            outgoing,
            close_reason: OnceLock::new(),
            close_signal: CancellationToken::new(),
            load: Mutex::default(),
        };
        (LinkHandle { inner: Arc::new(inner) }, queue)
    }

    /// Registers the link and closes the host's previous one. Returns false, and changes nothing, if the host
    /// already has a newer connection here.
    pub(crate) fn register(&self, link: &LinkHandle) -> bool {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(existing) = links.get(&link.host()) {
            if existing.connection() > link.connection() {
                return false;
            }
            existing.close(CloseReason::Replaced);
        }
        links.insert(link.host(), link.clone());
        true
    }

    /// Unregisters the link, unless a newer link of the host has replaced it.
    pub(crate) fn unregister(&self, link: &LinkHandle) {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        if links.get(&link.host()).is_some_and(|existing| existing.serial() == link.serial()) {
            links.remove(&link.host());
        }
    }

    /// The link of `host`, if its agent is connected to this node.
    pub(crate) fn get(&self, host: HostId) -> Option<LinkHandle> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner).get(&host).cloned()
    }

    /// As [`Self::get`], but returns `None` if the cluster has recorded a newer connection of the host. The
    /// agent has then moved to another node, although its old connection may look open until the idle timeout.
    pub(crate) fn connected(&self, host: &HostRecord) -> Option<LinkHandle> {
        self.get(host.id).filter(|link| link.connection() >= host.connection)
    }

    /// All links of this node.
    pub(crate) fn all(&self) -> Vec<LinkHandle> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Hosts connected to this node whose disk is full.
    pub(crate) fn full_disks(&self) -> Vec<HostId> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = |link: &&LinkHandle| link.load().newest.as_ref().is_some_and(|load| load.disk_full);
        links.values().filter(is_full).map(LinkHandle::host).collect()
    }

    /// The latest load report of each host that has sent one since the previous call.
    pub(crate) fn new_loads(&self) -> Vec<(HostId, LoadReport)> {
        let links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let take_unread = |link: &LinkHandle| {
            let mut load = link.load();
            let is_unread = std::mem::take(&mut load.is_unread);
            load.newest.filter(|_| is_unread).map(|load| (link.host(), load))
        };
        links.values().filter_map(take_unread).collect()
    }

    /// The number of agents connected to this node.
    pub(crate) fn len(&self) -> usize {
        self.links.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// The number of links since the node started, including reconnects.
    pub(crate) fn connections_seen(&self) -> u64 {
        self.next_serial.load(Ordering::Relaxed)
    }
}
