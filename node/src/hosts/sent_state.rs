//! Remembers what this node has sent to each connected host agent, and computes the messages to send next (rules P14 and P16 in
//! docs/internals/protocol.md).
//!
//! A host's *full set* lists every runner that the host should run, stop or remove, with one *line* per runner. A *delta* has
//! only the lines that changed. Both are sent as one or more messages, called *frames*. A frame carries the Raft index up to
//! which it is current.
//!
//! A host epoch begins when the cluster admits the host: at its first connection, and again after it has rebooted or been fenced
//! (rule P3). A mere reconnect keeps the host epoch.
//!
//! The type [`Epoch`] holds any log position, so it identifies the epochs of both runners and hosts.
//!
//! There is no I/O here. The caller passes in the applied Raft state, and must send the returned frames in
//! order.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_model::state::query::{self, DesiredRunner};
use stratavore_model::{Epoch, HostId, HostState, ObservedKey, RunnerId, State};
use stratavore_proto::v1::{self, node_message};

use crate::convert::agent;
use crate::hosts::welcome::{self, MessageIntervals};

/// Full sets are resent periodically. A host without runners gets its empty set only once in this many periods.
const EMPTY_SET_INTERVAL: u32 = 20;

/// A new connection from an agent. The agent's first message is the *hello*, which reports the runners on its host. The contents
/// of the hello have already been committed to the Raft log.
#[derive(Debug)]
pub struct NewConnection {
    pub host: HostId,
    /// A number that is unique among the connections to this node process.
    pub serial: u64,
    pub host_epoch: Epoch,
    /// The runners, with their epochs, that the hello listed. The agent already knows them, so their lines omit the details that
    /// are needed to start a runner.
    pub known_starts: BTreeSet<(RunnerId, Epoch)>,
    /// Identifies the hello's reports that are now committed, and that the node must acknowledge.
    pub acknowledged: Vec<ObservedKey>,
}

/// What the agent of one connection has been sent.
#[derive(Debug)]
struct SentToHost {
    serial: u64,
    host_epoch: Epoch,
    /// The agent has been sent every change up to this Raft index.
    sent_up_to: u64,
    /// The last line that was sent for each runner.
    lines: BTreeMap<RunnerId, DesiredRunner>,
    /// How many resend periods in a row the host has had no runner.
    empty_set_count: u32,
}

/// The runners that were changed by a sequence of applied Raft log entries.
#[derive(Debug, Default)]
pub struct ChangedRunners {
    /// The Raft index of the last of those entries.
    pub index: u64,
    pub runners: BTreeSet<RunnerId>,
    /// Whether `runners` is incomplete because the individual changes are unknown, as after installing a snapshot. Every agent
    /// then needs its full set.
    pub is_incomplete: bool,
}

/// What has been sent on each connection of this node.
#[derive(Debug, Default)]
pub struct SentState {
    hosts: BTreeMap<HostId, SentToHost>,
    /// For each runner, the host to which its line was last sent. When the runner leaves that host, this map shows from which entry
    /// of `hosts` the line must be removed.
    host_by_runner: HostByRunner,
}

type HostByRunner = BTreeMap<RunnerId, HostId>;

impl SentState {
    /// Hosts with a connection.
    pub fn hosts(&self) -> impl Iterator<Item = HostId> + '_ {
        self.hosts.keys().copied()
    }

    /// Registers a connection and returns the first messages to send on it: the *welcome*, which answers the hello and contains
    /// the first frame of the full set; then the other frames; then the acknowledgement of the hello's reports. `state` is the
    /// state at the Raft index `index`.
    pub fn register_connection(
        &mut self,
        state: &State,
        index: u64,
        connection: NewConnection,
        periods: MessageIntervals,
    ) -> Vec<node_message::Message> {
        let NewConnection { host, serial, host_epoch, known_starts, acknowledged } = connection;
        let needs_start_details = |line: &DesiredRunner| !known_starts.contains(&(line.runner, line.epoch));
        let (mut frames, sent) =
            FullSet::from_state(state, host, host_epoch, needs_start_details).into_frames(index);
        if is_superseded(state, host, host_epoch) {
            frames.clear();
        }
        let mut frames = frames.into_iter();
        let mut welcome = welcome::build_welcome(state, host, host_epoch, periods);
        welcome.desired = frames.next();
        let mut messages = vec![node_message::Message::Welcome(welcome)];
        messages.extend(frames.map(node_message::Message::Desired));
        if !acknowledged.is_empty() {
            messages.push(node_message::Message::ObservedAck(agent::build_observed_ack(acknowledged)));
        }
        self.forget_host(host);
        self.host_by_runner.extend(sent.keys().map(|runner| (*runner, host)));
        self.hosts.insert(
            host,
            SentToHost { serial, host_epoch, sent_up_to: index, lines: sent, empty_set_count: 0 },
        );
        messages
    }

    /// Forgets a closed connection, unless a newer one has replaced it. Returns whether it was the host's
    /// current connection.
    pub fn remove_if_current(&mut self, host: HostId, serial: u64) -> bool {
        let is_current = self.hosts.get(&host).is_some_and(|record| record.serial == serial);
        if is_current {
            self.forget_host(host);
        }
        is_current
    }

    fn forget_host(&mut self, host: HostId) {
        if let Some(record) = self.hosts.remove(&host) {
            forget_runners_of_host(&mut self.host_by_runner, host, &record.lines);
        }
    }

    /// Returns the frames of a delta for each host that `changed` affects. The frames carry `changed.index` even if `state` is
    /// newer, because this method has not looked at the runners that changed after that index.
    pub fn delta_frames(
        &mut self,
        state: &State,
        changed: &ChangedRunners,
    ) -> Vec<(HostId, Vec<v1::Desired>)> {
        let mut lines: BTreeMap<HostId, Vec<v1::DesiredRunner>> = BTreeMap::new();
        for runner in &changed.runners {
            if let Some((host, line)) = self.changed_line(state, *runner, changed.index) {
                lines.entry(host).or_default().push(line);
            }
        }
        let incarnation = state.incarnation();
        let mut frames = Vec::with_capacity(lines.len());
        for (host, lines) in lines {
            let Some(record) = self.hosts.get_mut(&host) else { continue };
            record.sent_up_to = record.sent_up_to.max(changed.index);
            let index = Epoch { incarnation, index: record.sent_up_to };
            let is_full_set = false;
            frames.push((host, welcome::split_into_frames(lines, index, is_full_set)));
        }
        frames
    }

    /// Returns the host of `runner` and the runner's current line, and records the line as sent. Returns `None` if there is
    /// nothing new to send. `index` is the Raft index that the frame will carry.
    fn changed_line(
        &mut self,
        state: &State,
        runner: RunnerId,
        index: u64,
    ) -> Option<(HostId, v1::DesiredRunner)> {
        let desired = query::host_and_desired_entry(state, runner);
        let previous_host = self.host_by_runner.get(&runner).copied();
        if let Some(previous_host) = previous_host
            && desired.as_ref().is_none_or(|(host, _)| *host != previous_host)
        {
            // The runner no longer belongs on the previous host. No line is sent, because the agent there already knows that the
            // runner has ended.
            self.host_by_runner.remove(&runner);
            if let Some(record) = self.hosts.get_mut(&previous_host) {
                record.lines.remove(&runner);
            }
        }
        let (host, line) = desired?;
        let record =
            self.hosts.get_mut(&host).filter(|record| !is_superseded(state, host, record.host_epoch))?;
        let sent = record.lines.get(&runner);
        // Skip an unchanged line. Also skip an epoch that began after the frame's index: a later frame will carry it.
        if sent == Some(&line) || line.epoch.index > index.max(record.sent_up_to) {
            return None;
        }
        let needs_start_details = sent.is_none_or(|sent| sent.epoch != line.epoch);
        let message = welcome::build_line(state, &line, record.host_epoch, needs_start_details);
        self.host_by_runner.insert(runner, host);
        record.lines.insert(runner, line);
        record.empty_set_count = 0;
        Some((host, message))
    }

    /// Like [`Self::full_set_frames`], but for the periodic resend. For a host without runners, most calls return no frames (see
    /// [`EMPTY_SET_INTERVAL`]).
    pub fn periodic_frames(&mut self, state: &State, index: u64, host: HostId) -> Vec<v1::Desired> {
        if let Some(record) = self.hosts.get_mut(&host).filter(|_| state.host_load(host).runners == 0) {
            let is_due = record.empty_set_count.is_multiple_of(EMPTY_SET_INTERVAL);
            record.empty_set_count = record.empty_set_count.wrapping_add(1);
            if !is_due {
                return Vec::new();
            }
        }
        self.full_set_frames(state, index, host)
    }

    /// Returns the frames of the host's full set, and records its lines as sent. `state` is the state at the Raft index `index`.
    pub fn full_set_frames(&mut self, state: &State, index: u64, host: HostId) -> Vec<v1::Desired> {
        let record =
            self.hosts.get_mut(&host).filter(|record| !is_superseded(state, host, record.host_epoch));
        let Some(record) = record else { return Vec::new() };
        let needs_start_details =
            |line: &DesiredRunner| record.lines.get(&line.runner).is_none_or(|sent| sent.epoch != line.epoch);
        let (frames, sent) =
            FullSet::from_state(state, host, record.host_epoch, needs_start_details).into_frames(index);
        record.sent_up_to = index;
        forget_runners_of_host(&mut self.host_by_runner, host, &record.lines);
        self.host_by_runner.extend(sent.keys().map(|runner| (*runner, host)));
        if !sent.is_empty() {
            record.empty_set_count = 0;
        }
        record.lines = sent;
        frames
    }
}

/// Whether the host was admitted again after the connection with `host_epoch` was made (rule P8). If so, no more frames are sent
/// on that older connection.
///
/// The later admission might be that of a clone, which has the same host id as the original machine. The cluster takes that for a
/// reboot, and orders the host to remove the runners that were started before the admission. Those orders must not reach the
/// original machine, where the runners are still running.
///
/// A removed host gets no frames either. Its set is empty, so it would stop its runners as unwanted before it has been told of the
/// removal and has asked the other nodes (rule P18).
fn is_superseded(state: &State, host: HostId, host_epoch: Epoch) -> bool {
    // While the host is not admitted, its `host_epoch` is `None`, and `ended_host_epoch` holds its last host epoch.
    state.host(host).is_some_and(|host| {
        host.state == HostState::Removed || host.host_epoch.or(host.ended_host_epoch) > Some(host_epoch)
    })
}

/// Removes the runners in `sent` from `host_by_runner`, except those that have since been sent to a host other than `host`.
fn forget_runners_of_host(
    host_by_runner: &mut HostByRunner,
    host: HostId,
    sent: &BTreeMap<RunnerId, DesiredRunner>,
) {
    for runner in sent.keys() {
        if host_by_runner.get(runner) == Some(&host) {
            host_by_runner.remove(runner);
        }
    }
}

/// The full set of a host, from one read of the state.
struct FullSet {
    incarnation: u64,
    /// The lines as protobuf messages.
    lines: Vec<v1::DesiredRunner>,
    /// The same lines as values of the `model` crate, which is how `SentState` remembers them.
    desired: Vec<DesiredRunner>,
}

impl FullSet {
    fn from_state(
        state: &State,
        host: HostId,
        host_epoch: Epoch,
        needs_start_details: impl Fn(&DesiredRunner) -> bool,
    ) -> Self {
        let desired = query::desired_set(state, host);
        let lines = desired
            .iter()
            .map(|line| welcome::build_line(state, line, host_epoch, needs_start_details(line)))
            .collect();
        Self { incarnation: state.incarnation(), lines, desired }
    }

    /// Returns one or more frames that carry the Raft index `index`, and the lines to remember as sent.
    fn into_frames(self, index: u64) -> (Vec<v1::Desired>, BTreeMap<RunnerId, DesiredRunner>) {
        let index = Epoch { incarnation: self.incarnation, index };
        let sent = self.desired.into_iter().map(|line| (line.runner, line)).collect();
        let is_full_set = true;
        (welcome::split_into_frames(self.lines, index, is_full_set), sent)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn p16_an_empty_set_is_rarely_resent_periodically_but_always_sent_on_request() {
        let (state, mut sent_state, host) =
            (State::new(), SentState::default(), "0000000001".parse().unwrap());
        let host_epoch = Epoch { incarnation: 1, index: 1 };
        let connection = NewConnection {
            host,
            serial: 1,
            host_epoch,
            known_starts: BTreeSet::new(),
            acknowledged: Vec::new(),
        };
        sent_state.register_connection(
            &state,
            1,
            connection,
            MessageIntervals { resync: Duration::ZERO, load_report: Duration::ZERO },
        );
        let periods_with_frames: Vec<_> =
            (0..45).filter(|_| !sent_state.periodic_frames(&state, 1, host).is_empty()).collect();
        assert_eq!(periods_with_frames, [0, 20, 40]);
        assert_eq!(sent_state.full_set_frames(&state, 1, host).len(), 1);
    }
}
