//! Remembers what this node has sent to each of its agents, and computes the frames to send next
//! (rules P14, P16 in docs/protocol.md). A host's *full set* lists every runner that it should run, stop or remove, one
//! *line* per runner; a *delta* has only the lines that changed. A *host epoch* is the period for which the
//! cluster has admitted a host. A runner's *epoch* is one start of it. The type `Epoch` holds a Raft log position, and names either by
//! the entry at which it began.
//!
//! There is no I/O here. The caller passes in the applied Raft state, and must send the returned frames in
//! order.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_model::query::{self, DesiredRunner};
use stratavore_model::{Epoch, HostId, ObservedKey, RunnerId, State};
use stratavore_proto::v1::{self, node_message};

use crate::convert::agent;
use crate::hosts::welcome::{self, Periods};

/// A host without runners is sent only one in this many of the periodic full sets, since they are all empty.
const EMPTY_SETS_PER_SENT: u32 = 20;

/// A new connection whose first message, the hello, has been committed.
#[derive(Debug)]
pub struct NewConnection {
    pub host: HostId,
    /// A number that is unique among the connections of this process.
    pub serial: u64,
    pub host_epoch: Epoch,
    /// The runner starts (runner and epoch) that the hello listed. The agent needs no new start request for
    /// them.
    pub known_starts: BTreeSet<(RunnerId, Epoch)>,
    /// The runner reports in the hello that are now committed.
    pub acknowledged: Vec<ObservedKey>,
}

/// What the agent of one connection has been sent.
#[derive(Debug)]
struct AgentView {
    serial: u64,
    host_epoch: Epoch,
    /// The agent has been sent every change up to this Raft index.
    sent_up_to: u64,
    /// The last line that was sent for each runner.
    sent: BTreeMap<RunnerId, DesiredRunner>,
    /// How many periodic full sets, sent or skipped, were empty since the host last had a runner.
    empty_sets: u32,
}

/// The runners that a sequence of applied Raft batches has changed.
#[derive(Debug, Default)]
pub struct ChangedRunners {
    /// The Raft index of the newest batch.
    pub index: u64,
    pub runners: BTreeSet<RunnerId>,
    /// Whether individual changes are unknown, as after installing a snapshot. Every agent then needs its
    /// full set.
    pub jumped: bool,
}

/// What has been sent on each connection of this node.
#[derive(Debug, Default)]
pub struct SentState {
    hosts: BTreeMap<HostId, AgentView>,
    /// The host to which each runner was last sent, so that its line can be dropped there when the runner
    /// leaves that host.
    sent_to: SentTo,
}

type SentTo = BTreeMap<RunnerId, HostId>;

impl SentState {
    /// Hosts with a connection.
    pub fn hosts(&self) -> impl Iterator<Item = HostId> + '_ {
        self.hosts.keys().copied()
    }

    /// Registers a connection and returns its first messages. `state` is the state at the Raft index `index`.
    pub fn welcome(
        &mut self,
        state: &State,
        index: u64,
        arrival: NewConnection,
        periods: Periods,
    ) -> Vec<node_message::Message> {
        let NewConnection { host, serial, host_epoch, known_starts, acknowledged } = arrival;
        let needs_start = |line: &DesiredRunner| !known_starts.contains(&(line.runner, line.epoch));
        let (mut frames, sent) = FullSet::of(state, host, host_epoch, needs_start).into_frames(index);
        if is_superseded(state, host, host_epoch) {
            frames.clear();
        }
        let mut frames = frames.into_iter();
        let mut welcome = welcome::message(state, host, host_epoch, periods);
        welcome.desired = frames.next();
        let mut messages = vec![node_message::Message::Welcome(welcome)];
        messages.extend(frames.map(node_message::Message::Desired));
        if !acknowledged.is_empty() {
            messages.push(node_message::Message::ObservedAck(agent::observed_ack(acknowledged)));
        }
        self.forget(host);
        self.sent_to.extend(sent.keys().map(|runner| (*runner, host)));
        self.hosts.insert(host, AgentView { serial, host_epoch, sent_up_to: index, sent, empty_sets: 0 });
        messages
    }

    /// Forgets a closed connection, unless a newer one has replaced it. Returns whether it was the host's
    /// current connection.
    pub fn leave(&mut self, host: HostId, serial: u64) -> bool {
        let is_current = self.hosts.get(&host).is_some_and(|view| view.serial == serial);
        if is_current {
            self.forget(host);
        }
        is_current
    }

    fn forget(&mut self, host: HostId) {
        if let Some(view) = self.hosts.remove(&host) {
            forget(&mut self.sent_to, host, &view.sent);
        }
    }

    /// Returns the delta for each host that `changed` affects. A frame carries the index of the newest batch
    /// in `changed`, although `state` may be newer, because later changes to other runners have not been
    /// examined yet.
    pub fn delta(&mut self, state: &State, changed: &ChangedRunners) -> Vec<(HostId, Vec<v1::Desired>)> {
        let mut lines: BTreeMap<HostId, Vec<v1::DesiredRunner>> = BTreeMap::new();
        for runner in &changed.runners {
            if let Some((host, line)) = self.delta_of(state, *runner, changed.index) {
                lines.entry(host).or_default().push(line);
            }
        }
        let incarnation = state.incarnation();
        let mut frames = Vec::with_capacity(lines.len());
        for (host, lines) in lines {
            let Some(view) = self.hosts.get_mut(&host) else { continue };
            view.sent_up_to = view.sent_up_to.max(changed.index);
            let index = Epoch { incarnation, index: view.sent_up_to };
            let is_full_set = false;
            frames.push((host, welcome::chunks(lines, index, is_full_set)));
        }
        frames
    }

    /// The update for the host of `runner`, if it differs from what that host was sent.
    fn delta_of(
        &mut self,
        state: &State,
        runner: RunnerId,
        index: u64,
    ) -> Option<(HostId, v1::DesiredRunner)> {
        let desired = query::desired_of(state, runner);
        let before = self.sent_to.get(&runner).copied();
        if let Some(before) = before
            && desired.as_ref().is_none_or(|(host, _)| *host != before)
        {
            // The runner is no longer wanted on that host, whose agent already knows that it has ended.
            self.sent_to.remove(&runner);
            if let Some(view) = self.hosts.get_mut(&before) {
                view.sent.remove(&runner);
            }
        }
        let (host, line) = desired?;
        let view = self.hosts.get_mut(&host).filter(|view| !is_superseded(state, host, view.host_epoch))?;
        let sent = view.sent.get(&runner);
        // A start that is newer than the frame's index is left for a later frame.
        if sent == Some(&line) || line.epoch.index > index.max(view.sent_up_to) {
            return None;
        }
        let needs_start = sent.is_none_or(|sent| sent.epoch != line.epoch);
        let message = welcome::line(state, &line, view.host_epoch, needs_start);
        self.sent_to.insert(runner, host);
        view.sent.insert(runner, line);
        view.empty_sets = 0;
        Some((host, message))
    }

    /// As [`Self::full`], for the periodic resend. Skips most sets of a host without runners.
    pub fn periodic(&mut self, state: &State, index: u64, host: HostId) -> Vec<v1::Desired> {
        if let Some(view) = self.hosts.get_mut(&host).filter(|_| state.host_load(host).runners == 0) {
            let is_due = view.empty_sets.is_multiple_of(EMPTY_SETS_PER_SENT);
            view.empty_sets = view.empty_sets.wrapping_add(1);
            if !is_due {
                return Vec::new();
            }
        }
        self.full(state, index, host)
    }

    /// The full set of one host; `state` is at `index`.
    pub fn full(&mut self, state: &State, index: u64, host: HostId) -> Vec<v1::Desired> {
        let view = self.hosts.get_mut(&host).filter(|view| !is_superseded(state, host, view.host_epoch));
        let Some(view) = view else { return Vec::new() };
        let needs_start =
            |line: &DesiredRunner| view.sent.get(&line.runner).is_none_or(|sent| sent.epoch != line.epoch);
        let (frames, sent) = FullSet::of(state, host, view.host_epoch, needs_start).into_frames(index);
        view.sent_up_to = index;
        forget(&mut self.sent_to, host, &view.sent);
        self.sent_to.extend(sent.keys().map(|runner| (*runner, host)));
        if !sent.is_empty() {
            view.empty_sets = 0;
        }
        view.sent = sent;
        frames
    }
}

/// Whether the host was admitted again after the connection with `host_epoch` was made (rule P8). Only the
/// later connection gets instructions. It may belong to a clone of the machine, and the order to remove the
/// runners that the clone lacks must not reach the original.
fn is_superseded(state: &State, host: HostId, host_epoch: Epoch) -> bool {
    // While the host is not admitted, `fenced` holds its last host epoch.
    state.host(host).and_then(|host| host.host_epoch.or(host.fenced)) > Some(host_epoch)
}

/// Forgets what was sent to `host`; a runner that has since been sent to another host stays.
fn forget(sent_to: &mut SentTo, host: HostId, sent: &BTreeMap<RunnerId, DesiredRunner>) {
    for runner in sent.keys() {
        if sent_to.get(runner) == Some(&host) {
            sent_to.remove(runner);
        }
    }
}

/// The full set of a host, from one read of the state.
struct FullSet {
    incarnation: u64,
    /// The lines as they are sent.
    lines: Vec<v1::DesiredRunner>,
    /// The same lines in the model's form, to be remembered.
    desired: Vec<DesiredRunner>,
}

impl FullSet {
    fn of(
        state: &State,
        host: HostId,
        host_epoch: Epoch,
        needs_start: impl Fn(&DesiredRunner) -> bool,
    ) -> Self {
        let desired = query::desired(state, host);
        let lines =
            desired.iter().map(|line| welcome::line(state, line, host_epoch, needs_start(line))).collect();
        Self { incarnation: state.incarnation(), lines, desired }
    }

    /// Returns the frames, at least one, for the Raft index `index`, and the lines to remember as sent.
    fn into_frames(self, index: u64) -> (Vec<v1::Desired>, BTreeMap<RunnerId, DesiredRunner>) {
        let index = Epoch { incarnation: self.incarnation, index };
        let sent = self.desired.into_iter().map(|line| (line.runner, line)).collect();
        let is_full_set = true;
        (welcome::chunks(self.lines, index, is_full_set), sent)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn p16_an_empty_set_is_repeated_seldom_but_always_after_a_jump() {
        let (state, mut sent_state, host) =
            (State::new(), SentState::default(), "0000000001".parse().unwrap());
        let host_epoch = Epoch { incarnation: 1, index: 1 };
        let arrival = NewConnection {
            host,
            serial: 1,
            host_epoch,
            known_starts: BTreeSet::new(),
            acknowledged: Vec::new(),
        };
        sent_state.welcome(
            &state,
            1,
            arrival,
            Periods { resync: Duration::ZERO, load_report: Duration::ZERO },
        );
        let sent: Vec<_> = (0..45).filter(|_| !sent_state.periodic(&state, 1, host).is_empty()).collect();
        assert_eq!(sent, [0, 20, 40]);
        assert_eq!(sent_state.full(&state, 1, host).len(), 1);
    }
}
