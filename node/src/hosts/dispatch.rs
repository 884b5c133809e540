//! Tells each agent that is connected to this node which runners its host should run, based on this node's
//! applied Raft state (rule P16 in docs/protocol.md). A new connection, or *link*, first gets the host's
//! *full set* of runners. After that it gets only changes, and the full set again periodically.
//!
//! One task does all the sending, so an agent receives frames in the order of their Raft indexes, and a frame
//! with index N includes every change for its host up to N.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use stratavore_model::{Epoch, HostId, ObservedKey, RunnerId};
use stratavore_proto::v1::{self, node_message};
use stratavore_raft::{AppliedBatch, Handle};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::hosts::sent_state::{ChangedRunners, NewConnection, SentState};
use crate::hosts::welcome::Periods;
use crate::link::hub::LinkHandle;

/// The most connect and disconnect notices that may be queued. The dispatcher handles each in microseconds.
const REQUEST_QUEUE: usize = 256;

/// The agents are split into this many groups, which get their periodic full set at different times. Sending
/// to thousands at once, and handling their answers, would delay lease renewals and launches.
const RESYNC_GROUPS: u32 = 32;

/// How often a node that is out of contact with the leader checks whether it may send updates again.
const STALE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A new link whose first message, the hello, has been committed.
pub(crate) struct Connected {
    pub(crate) link: LinkHandle,
    /// Identifies the period for which the cluster has admitted the host.
    pub(crate) host_epoch: Epoch,
    /// The runner starts (runner and epoch) that the hello listed. The agent needs no new start request for
    /// them.
    pub(crate) known_starts: BTreeSet<(RunnerId, Epoch)>,
    /// The runner reports in the hello that are now committed.
    pub(crate) acknowledged: Vec<ObservedKey>,
}

enum Request {
    /// `welcomed` is signalled once the link's first frames are queued.
    Connected { connected: Connected, welcomed: oneshot::Sender<()> },
    /// `serial` tells the closed link from a newer one of the same host.
    Disconnected { host: HostId, serial: u64 },
}

/// Tells the dispatcher about links.
#[derive(Debug, Clone)]
pub(crate) struct DispatchHandle {
    requests: mpsc::Sender<Request>,
}

impl DispatchHandle {
    /// Registers a link. Returns once its `Welcome` message is queued, so that anything the caller sends
    /// comes after it.
    pub(crate) async fn connected(&self, connected: Connected) {
        let (welcomed, done) = oneshot::channel();
        if self.requests.send(Request::Connected { connected, welcomed }).await.is_ok() {
            // An error means that the dispatcher stopped, and the link with it.
            done.await.ok();
        }
    }

    pub(crate) async fn disconnected(&self, link: &LinkHandle) {
        let gone = Request::Disconnected { host: link.host(), serial: link.serial() };
        self.requests.send(gone).await.ok();
    }
}

/// The dispatcher of one node.
pub(crate) struct Dispatch {
    raft: Handle,
    /// The intervals of the protocol with agents. `resync` is the one between two full sets.
    periods: Periods,
    requests: mpsc::Receiver<Request>,
    /// Remembers what each agent has been sent, and builds the next frames from that.
    sent_state: SentState,
    links: BTreeMap<HostId, LinkHandle>,
    /// Whether updates were withheld because this node's state may be outdated (rule P17). If so, every agent
    /// needs its full set.
    stale: bool,
    /// The group of agents that most recently got its periodic full set.
    group: u32,
}

impl Dispatch {
    /// Creates a dispatcher without links, and its handle.
    pub(crate) fn new(raft: Handle, periods: Periods) -> (Self, DispatchHandle) {
        let (sender, requests) = mpsc::channel(REQUEST_QUEUE);
        let (sent_state, links) = (SentState::default(), BTreeMap::new());
        let dispatch = Self { raft, periods, requests, sent_state, links, stale: false, group: 0 };
        (dispatch, DispatchHandle { requests: sender })
    }

    /// Runs until cancelled, or until raft stops.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut changes = self.raft.changes();
        let mut resync = tokio::time::interval(self.periods.resync / RESYNC_GROUPS);
        resync.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                Some(request) = self.requests.recv() => self.on_request(request),
                changed = changes.recv() => match changed {
                    Ok(first) => self.on_applied(first, &mut changes),
                    Err(RecvError::Lagged(_)) => self.resync_all(),
                    Err(RecvError::Closed) => return Ok(()),
                },
                _ = resync.tick() => self.resync_next_group(),
                () = tokio::time::sleep(STALE_CHECK_INTERVAL), if self.stale => self.resync_all(),
            }
        }
    }

    fn on_request(&mut self, request: Request) {
        match request {
            Request::Connected { connected, welcomed } => {
                self.welcome(connected);
                welcomed.send(()).ok();
            }
            Request::Disconnected { host, serial } => {
                if self.sent_state.leave(host, serial) {
                    self.links.remove(&host);
                }
            }
        }
    }

    /// Sends the first frames of a new link.
    fn welcome(&mut self, connected: Connected) {
        let Connected { link, host_epoch, known_starts, acknowledged } = connected;
        let (host, serial) = (link.host(), link.serial());
        let arrival = NewConnection { host, serial, host_epoch, known_starts, acknowledged };
        let (sent_state, periods) = (&mut self.sent_state, self.periods);
        let messages =
            self.raft.read_with_index(|state, index| sent_state.welcome(state, index, arrival, periods));
        messages.into_iter().for_each(|message| link.send(message));
        self.links.insert(host, link);
    }

    /// Handles the applied batch `first` and all batches queued behind it.
    fn on_applied(&mut self, first: Arc<AppliedBatch>, changes: &mut broadcast::Receiver<Arc<AppliedBatch>>) {
        let mut touched = ChangedRunners::default();
        add_batch(&mut touched, &first);
        loop {
            match changes.try_recv() {
                Ok(batch) => add_batch(&mut touched, &batch),
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                Err(TryRecvError::Lagged(_)) => touched.jumped = true,
            }
        }
        // `jumped` means that individual changes are unknown. `is_fresh` means that the state was recently confirmed as current.
        if touched.jumped || self.stale || !self.raft.is_fresh() {
            self.resync_all();
        } else {
            self.send_changes(&touched);
        }
    }

    /// Sends each host what changed for it.
    fn send_changes(&mut self, touched: &ChangedRunners) {
        let sent_state = &mut self.sent_state;
        for (host, frames) in self.raft.read(|state| sent_state.delta(state, touched)) {
            self.send_all(host, frames);
        }
    }

    /// Sends the full set to every agent. This is needed when individual changes are unknown, for example
    /// after a Raft snapshot was installed.
    fn resync_all(&mut self) {
        self.stale = true;
        self.send_full_sets(|_| true);
    }

    /// Sends the periodic full set to the next group of agents.
    fn resync_next_group(&mut self) {
        self.group = (self.group + 1) % RESYNC_GROUPS;
        let group = u64::from(self.group);
        self.send_full_sets(|link| link.serial() % u64::from(RESYNC_GROUPS) == group);
    }

    fn send_full_sets(&mut self, is_due: impl Fn(&LinkHandle) -> bool) {
        // If updates were withheld, every agent gets its full set as soon as the state is current again.
        let send_to_all = std::mem::replace(&mut self.stale, !self.raft.is_fresh());
        if self.stale {
            return;
        }
        let due = self.links.iter().filter(|(_, link)| send_to_all || is_due(link));
        let hosts: Vec<HostId> = due.map(|(host, _)| *host).collect();
        for host in hosts {
            let sent_state = &mut self.sent_state;
            let frames = self.raft.read_with_index(|state, index| {
                if send_to_all {
                    sent_state.full(state, index, host)
                } else {
                    sent_state.periodic(state, index, host)
                }
            });
            self.send_all(host, frames);
        }
    }

    fn send_all(&self, host: HostId, frames: Vec<v1::Desired>) {
        let Some(link) = self.links.get(&host) else { return };
        frames.into_iter().for_each(|desired| link.send(node_message::Message::Desired(desired)));
    }
}

fn add_batch(touched: &mut ChangedRunners, batch: &AppliedBatch) {
    touched.index = touched.index.max(batch.index);
    touched.runners.extend(batch.runners.iter().copied());
    touched.jumped |= batch.state_replaced;
}
