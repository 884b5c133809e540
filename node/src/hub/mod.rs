//! The table of the host agents that are connected to this node. A *link* is one agent's established connection; other tasks use
//! its `LinkHandle` to send messages to the agent or to close the connection.
//!
//! A host has at most one link. Each agent numbers its connections in increasing order, and a connection with a higher number
//! replaces one with a lower number (rule P14 in docs/internals/protocol.md).

pub(crate) mod relay;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use stratavore_model::HostId;
use stratavore_model::host::HostRecord;
use stratavore_proto::v1::{LoadReport, NodeMessage, node_message};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The maximum number of messages in the send queue for one agent. A full queue means that the agent has not read for seconds,
/// and the node then closes the link. When the agent reconnects, the node sends it the full list of its runners again.
const SEND_QUEUE_CAPACITY: usize = 1024;

/// Why this node closes a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// The host is no longer registered.
    Removed,
    /// A newer connection of the same host arrived.
    Replaced,
    /// This node is stopping.
    Stopping,
    /// The agent does not read fast enough, and the queue of messages for it is full.
    TooSlow,
    /// This node's replicated state differs from that of the majority of nodes, so it serves no agents until it has copied the
    /// majority's state (rule P24).
    Quarantined,
    /// An agent's report about the commands on its host could not be committed through Raft. Closing the link makes the agent
    /// reconnect and report on all its commands again.
    ReportFailed,
}

/// A message that waits to be written to a link. It is boxed to save memory: each of thousands of links has a queue with dozens
/// of preallocated slots, and an unboxed slot would be as large as the largest kind of message.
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
    connection_number: u64,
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
    latest: Option<LoadReport>,
    /// Whether [`Hub::take_new_load_reports`] has yet to return this report.
    is_unread: bool,
}

impl LinkHandle {
    pub(crate) fn host(&self) -> HostId {
        self.inner.host
    }

    /// The number the agent gave its connection (rule P14).
    pub(crate) fn connection_number(&self) -> u64 {
        self.inner.connection_number
    }

    /// A number that is unique among the links of this process.
    pub(crate) fn serial(&self) -> u64 {
        self.inner.serial
    }

    pub(crate) fn quic(&self) -> &quinn::Connection {
        &self.inner.quic
    }

    /// Queues a message for the agent. If the queue is full, the link is closed, because on an open link the agent must not
    /// miss any message.
    pub(crate) fn send(&self, message: node_message::Message) {
        let message = Box::new(NodeMessage { message: Some(message) });
        if let Err(mpsc::error::TrySendError::Full(_)) = self.inner.outgoing.try_send(message) {
            tracing::warn!(host = %self.inner.host, "agent reads too slowly; closing its connection");
            self.close(CloseReason::TooSlow);
        }
    }

    /// Stores the host's latest load report.
    pub(crate) fn store_load_report(&self, load: LoadReport) {
        *self.lock_load() = Load { latest: Some(load), is_unread: true };
    }

    fn lock_load(&self) -> MutexGuard<'_, Load> {
        self.inner.load.lock()
    }

    /// Asks the link's task to close the connection. Only the first reason is kept.
    pub(crate) fn close(&self, reason: CloseReason) {
        self.inner.close_reason.get_or_init(|| reason);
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
    pub(crate) fn create_link(
        &self,
        host: HostId,
        connection_number: u64,
        quic: quinn::Connection,
    ) -> (LinkHandle, mpsc::Receiver<Frame>) {
        let (outgoing, queue) = mpsc::channel(SEND_QUEUE_CAPACITY);
        let serial = self.next_serial.fetch_add(1, Ordering::Relaxed);
        let inner = Inner {
            host,
            connection_number,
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
        let mut links = self.links.lock();
        if let Some(existing) = links.get(&link.host()) {
            if existing.connection_number() > link.connection_number() {
                return false;
            }
            existing.close(CloseReason::Replaced);
        }
        links.insert(link.host(), link.clone());
        true
    }

    /// Unregisters the link, unless a newer link of the host has replaced it.
    pub(crate) fn unregister(&self, link: &LinkHandle) {
        let mut links = self.links.lock();
        if links.get(&link.host()).is_some_and(|existing| existing.serial() == link.serial()) {
            links.remove(&link.host());
        }
    }

    /// The link of `host`, if its agent is connected to this node.
    pub(crate) fn get(&self, host: HostId) -> Option<LinkHandle> {
        self.links.lock().get(&host).cloned()
    }

    /// As [`Self::get`], but returns `None` if the cluster has recorded a newer connection of the host. The agent has then moved
    /// to another node. Its old connection to this node may still look open until QUIC's idle timeout closes it.
    pub(crate) fn get_current(&self, host: &HostRecord) -> Option<LinkHandle> {
        self.get(host.id).filter(|link| link.connection_number() >= host.connection)
    }

    /// All links of this node.
    pub(crate) fn all(&self) -> Vec<LinkHandle> {
        self.links.lock().values().cloned().collect()
    }

    /// Hosts connected to this node whose disk is full.
    pub(crate) fn hosts_with_full_disk(&self) -> Vec<HostId> {
        let links = self.links.lock();
        let is_full =
            |link: &&LinkHandle| link.lock_load().latest.as_ref().is_some_and(|load| load.disk_full);
        links.values().filter(is_full).map(LinkHandle::host).collect()
    }

    /// The latest load report of each host that has sent one since the previous call.
    pub(crate) fn take_new_load_reports(&self) -> Vec<(HostId, LoadReport)> {
        let links = self.links.lock();
        let take_unread = |link: &LinkHandle| {
            let mut load = link.lock_load();
            let is_unread = std::mem::take(&mut load.is_unread);
            load.latest.filter(|_| is_unread).map(|load| (link.host(), load))
        };
        links.values().filter_map(take_unread).collect()
    }

    /// The number of agents connected to this node.
    pub(crate) fn len(&self) -> usize {
        self.links.lock().len()
    }

    /// The number of links created since this node started. Each reconnection counts as a new link.
    pub(crate) fn total_links_created(&self) -> u64 {
        self.next_serial.load(Ordering::Relaxed)
    }
}
