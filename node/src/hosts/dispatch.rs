//! The *dispatcher* tells host agents which runners to run. It serves the agents that are connected to this node, and reads
//! this node's applied Raft state (rule P16 in docs/internals/protocol.md).
//!
//! A new connection, or *link*, first gets the host's *full set* of runners. After that it gets only changes,
//! and the full set again periodically. Both are sent as one or more messages called *frames*.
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
use crate::hosts::welcome::MessageIntervals;
use crate::hub::LinkHandle;

/// The capacity of the queue of connect and disconnect requests. The dispatcher handles each in microseconds.
const REQUEST_QUEUE_CAPACITY: usize = 256;

/// The agents are split into this many groups, which get their periodic full set at different times. Sending
/// to thousands of agents at once and handling their answers would delay other work: starting runners, and
/// answering the lease renewals by which hosts show that they are alive.
const RESYNC_GROUPS: u32 = 32;

/// How often a node that is out of contact with the leader checks whether its state is current again.
const STALE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A new link. The cluster has committed the contents of its *hello*, the first message from the agent.
pub(crate) struct NewLink {
    pub(crate) link: LinkHandle,
    /// Identifies the period for which the cluster has admitted the host.
    pub(crate) host_epoch: Epoch,
    /// The runners that the hello listed, each with its epoch. The agent already has these runners, so the first full set
    /// omits the details that are needed to start them.
    pub(crate) known_starts: BTreeSet<(RunnerId, Epoch)>,
    /// The hello also reports the state of each runner. These are the reports that are now committed, and that the
    /// dispatcher acknowledges to the agent.
    pub(crate) committed_reports: Vec<ObservedKey>,
}

enum Request {
    /// `welcomed` is signalled once the link's first frames are queued.
    Connected { connected: NewLink, welcomed: oneshot::Sender<()> },
    /// `serial` is a unique number that distinguishes the closed link from a newer link of the same host.
    Disconnected { host: HostId, serial: u64 },
}

/// Tells the dispatcher about links.
#[derive(Debug, Clone)]
pub(crate) struct DispatchHandle {
    requests: mpsc::Sender<Request>,
}

impl DispatchHandle {
    /// Registers a link. Returns once `Welcome`, the node's answer to the hello, is queued, so that anything
    /// the caller sends comes after it.
    pub(crate) async fn register_link(&self, connected: NewLink) {
        let (welcomed, done) = oneshot::channel();
        if self.requests.send(Request::Connected { connected, welcomed }).await.is_ok() {
            // An error means that the dispatcher has stopped, which also ends the link.
            done.await.ok();
        }
    }

    pub(crate) async fn unregister_link(&self, link: &LinkHandle) {
        let request = Request::Disconnected { host: link.host(), serial: link.serial() };
        self.requests.send(request).await.ok();
    }
}

/// The dispatcher of one node.
pub(crate) struct Dispatcher {
    raft: Handle,
    /// The time intervals that the node and its agents use. `resync` is the time between two periodic full sets.
    periods: MessageIntervals,
    requests: mpsc::Receiver<Request>,
    /// Remembers what each agent has been sent, and builds the next frames from that.
    sent_state: SentState,
    links: BTreeMap<HostId, LinkHandle>,
    /// Whether every agent needs its full set. That is so if changes were missed, or were withheld because this
    /// node's state might be outdated (rule P17).
    needs_full_resync: bool,
    /// The group of agents that most recently got its periodic full set.
    last_group: u32,
}

impl Dispatcher {
    /// Creates a dispatcher without links, and its handle.
    pub(crate) fn new(raft: Handle, periods: MessageIntervals) -> (Self, DispatchHandle) {
        let (sender, requests) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let (sent_state, links) = (SentState::default(), BTreeMap::new());
        let dispatcher =
            Self { raft, periods, requests, sent_state, links, needs_full_resync: false, last_group: 0 };
        (dispatcher, DispatchHandle { requests: sender })
    }

    /// Runs until cancelled, or until Raft stops.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut changes = self.raft.subscribe_to_changes();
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
                () = tokio::time::sleep(STALE_CHECK_INTERVAL), if self.needs_full_resync => self.resync_all(),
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
                if self.sent_state.remove_if_current(host, serial) {
                    self.links.remove(&host);
                }
            }
        }
    }

    /// Sends the first frames of a new link.
    fn welcome(&mut self, connected: NewLink) {
        let NewLink { link, host_epoch, known_starts, committed_reports: acknowledged } = connected;
        let (host, serial) = (link.host(), link.serial());
        let connection = NewConnection { host, serial, host_epoch, known_starts, acknowledged };
        let (sent_state, periods) = (&mut self.sent_state, self.periods);
        let messages = self.raft.read_passing_applied_index(|state, index| {
            sent_state.register_connection(state, index, connection, periods)
        });
        messages.into_iter().for_each(|message| link.send(message));
        self.links.insert(host, link);
    }

    /// Handles the applied batch `first` and all batches queued behind it.
    fn on_applied(&mut self, first: Arc<AppliedBatch>, changes: &mut broadcast::Receiver<Arc<AppliedBatch>>) {
        let mut changed_runners = ChangedRunners::default();
        add_batch(&mut changed_runners, &first);
        loop {
            match changes.try_recv() {
                Ok(batch) => add_batch(&mut changed_runners, &batch),
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                Err(TryRecvError::Lagged(_)) => changed_runners.is_incomplete = true,
            }
        }
        // `is_fresh` says whether this node has recently confirmed that its state is current.
        if changed_runners.is_incomplete || self.needs_full_resync || !self.raft.is_fresh() {
            self.resync_all();
        } else {
            self.send_changes(&changed_runners);
        }
    }

    /// Sends each host what changed for it.
    fn send_changes(&mut self, changed_runners: &ChangedRunners) {
        let sent_state = &mut self.sent_state;
        for (host, frames) in self.raft.read(|state| sent_state.delta_frames(state, changed_runners)) {
            self.send_frames(host, frames);
        }
    }

    /// Sends the full set to every agent. This is needed when individual changes are unknown, for example
    /// after a Raft snapshot was installed.
    fn resync_all(&mut self) {
        self.needs_full_resync = true;
        self.send_full_sets(|_| true);
    }

    /// Sends the periodic full set to the next group of agents.
    fn resync_next_group(&mut self) {
        self.last_group = (self.last_group + 1) % RESYNC_GROUPS;
        let group = u64::from(self.last_group);
        self.send_full_sets(|link| link.serial() % u64::from(RESYNC_GROUPS) == group);
    }

    fn send_full_sets(&mut self, is_due: impl Fn(&LinkHandle) -> bool) {
        // While this node's state might be outdated, send nothing. Once it is current again, every agent gets its full set.
        let is_stale = !self.raft.is_fresh();
        let send_to_all = std::mem::replace(&mut self.needs_full_resync, is_stale);
        if is_stale {
            return;
        }
        let due = self.links.iter().filter(|(_, link)| send_to_all || is_due(link));
        let hosts: Vec<HostId> = due.map(|(host, _)| *host).collect();
        for host in hosts {
            let sent_state = &mut self.sent_state;
            let frames = self.raft.read_passing_applied_index(|state, index| {
                if send_to_all {
                    sent_state.full_set_frames(state, index, host)
                } else {
                    // `periodic_frames` also returns the full set, but usually returns nothing for a host without runners.
                    sent_state.periodic_frames(state, index, host)
                }
            });
            self.send_frames(host, frames);
        }
    }

    fn send_frames(&self, host: HostId, frames: Vec<v1::Desired>) {
        let Some(link) = self.links.get(&host) else { return };
        frames.into_iter().for_each(|desired| link.send(node_message::Message::Desired(desired)));
    }
}

fn add_batch(changed_runners: &mut ChangedRunners, batch: &AppliedBatch) {
    changed_runners.index = changed_runners.index.max(batch.index);
    changed_runners.runners.extend(batch.runners.iter().copied());
    changed_runners.is_incomplete |= batch.state_replaced;
}
