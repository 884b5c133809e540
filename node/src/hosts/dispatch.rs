//! Sends desired state from this node's applied state to its own agents (P16). Level-triggered: what an agent was sent is remembered per
//! connection, and only differences are sent; every new connection begins with the full set.
//!
//! One task owns all of it, so the frames of a connection are in the order of the state indexes they were read at, and
//! a frame at index S covers every change of its host up to S.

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

use crate::hosts::sent_state::{Arrival, SentState, Touched};
use crate::hosts::welcome::Periods;
use crate::link::hub::LinkHandle;

/// Arrivals and departures of agents that wait for the dispatcher, which does each in microseconds.
const REQUEST_QUEUE: usize = 256;

/// Every agent gets its full set once a period, but not all at once: thousands of them, each with an answer, would take the
/// processor from renewals and launches.
const RESYNC_PARTS: u32 = 32;

/// How soon after contact returns the withheld updates are sent.
const STALE_LOOK: Duration = Duration::from_millis(100);

/// A link whose hello is committed.
pub(crate) struct Connected {
    pub(crate) link: LinkHandle,
    pub(crate) host_epoch: Epoch,
    /// Runners that the hello listed: the host has their start requests.
    pub(crate) known: BTreeSet<(RunnerId, Epoch)>,
    /// Observations of the hello that are committed now.
    pub(crate) acknowledged: Vec<ObservedKey>,
}

enum Request {
    Connected { connected: Connected, welcomed: oneshot::Sender<()> },
    Disconnected { host: HostId, serial: u64 },
}

/// Tells the dispatcher about links.
#[derive(Debug, Clone)]
pub(crate) struct DispatchHandle {
    requests: mpsc::Sender<Request>,
}

impl DispatchHandle {
    /// Returns when the welcome is queued, so that whatever is sent next comes after it.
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
    periods: Periods,
    requests: mpsc::Receiver<Request>,
    sent_state: SentState,
    links: BTreeMap<HostId, LinkHandle>,
    /// P17: something was not pushed because the applied state may be stale; everything is due.
    stale: bool,
    /// Which part of the agents had its full set last.
    part: u32,
}

impl Dispatch {
    /// No agents yet.
    pub(crate) fn new(raft: Handle, periods: Periods) -> (Self, DispatchHandle) {
        let (sender, requests) = mpsc::channel(REQUEST_QUEUE);
        let (sent_state, links) = (SentState::default(), BTreeMap::new());
        let dispatch = Self { raft, periods, requests, sent_state, links, stale: false, part: 0 };
        (dispatch, DispatchHandle { requests: sender })
    }

    /// Runs until cancelled, or until raft stops.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut changes = self.raft.changes();
        let mut resync = tokio::time::interval(self.periods.resync / RESYNC_PARTS);
        resync.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                Some(request) = self.requests.recv() => self.request(request),
                changed = changes.recv() => match changed {
                    Ok(first) => self.changed(first, &mut changes),
                    Err(RecvError::Lagged(_)) => self.everything(),
                    Err(RecvError::Closed) => return Ok(()),
                },
                _ = resync.tick() => self.next_part(),
                () = tokio::time::sleep(STALE_LOOK), if self.stale => self.everything(),
            }
        }
    }

    fn request(&mut self, request: Request) {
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

    /// The first frames of a connection.
    fn welcome(&mut self, connected: Connected) {
        let Connected { link, host_epoch, known, acknowledged } = connected;
        let (host, serial) = (link.host(), link.serial());
        let arrival = Arrival { host, serial, host_epoch, known, acknowledged };
        let (sent_state, periods) = (&mut self.sent_state, self.periods);
        let messages =
            self.raft.read_with_index(|state, index| sent_state.welcome(state, index, arrival, periods));
        messages.into_iter().for_each(|message| link.send(message));
        self.links.insert(host, link);
    }

    /// One applied batch and those that queued up after it.
    fn changed(&mut self, first: Arc<AppliedBatch>, changes: &mut broadcast::Receiver<Arc<AppliedBatch>>) {
        let mut touched = Touched::default();
        add(&mut touched, &first);
        loop {
            match changes.try_recv() {
                Ok(batch) => add(&mut touched, &batch),
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                Err(TryRecvError::Lagged(_)) => touched.jumped = true,
            }
        }
        if touched.jumped || self.stale || !self.raft.is_fresh() {
            self.everything();
        } else {
            self.delta(&touched);
        }
    }

    /// Sends each host what changed for it.
    fn delta(&mut self, touched: &Touched) {
        let sent_state = &mut self.sent_state;
        for (host, frames) in self.raft.read(|state| sent_state.delta(state, touched)) {
            self.send_all(host, frames);
        }
    }

    /// Sends the full set to every agent: after a jump of the applied index, or after lagging behind.
    fn everything(&mut self) {
        self.stale = true;
        self.full_sets(|_| true);
    }

    /// The full set to the next of [`RESYNC_PARTS`] parts of the agents, whatever was sent before.
    fn next_part(&mut self) {
        self.part = (self.part + 1) % RESYNC_PARTS;
        let part = u64::from(self.part);
        self.full_sets(|link| link.serial() % u64::from(RESYNC_PARTS) == part);
    }

    fn full_sets(&mut self, due: impl Fn(&LinkHandle) -> bool) {
        // Once the state is fresh again, every agent is due.
        let everybody = std::mem::replace(&mut self.stale, !self.raft.is_fresh());
        if self.stale {
            return;
        }
        let due = self.links.iter().filter(|(_, link)| everybody || due(link));
        let hosts: Vec<HostId> = due.map(|(host, _)| *host).collect();
        for host in hosts {
            let sent_state = &mut self.sent_state;
            let frames = self.raft.read_with_index(|state, index| {
                if everybody {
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

fn add(touched: &mut Touched, batch: &AppliedBatch) {
    touched.index = touched.index.max(batch.index);
    touched.runners.extend(batch.runners.iter().copied());
    touched.jumped |= batch.jumped;
}
