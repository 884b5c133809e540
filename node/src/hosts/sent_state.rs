//! Tracks what one node's agents have been sent, and computes what to send next (P14, P16). No I/O: the applied state comes in, frames
//! come out, in the order in which they have to be sent.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_model::query::{self, DesiredRunner};
use stratavore_model::{Epoch, HostId, ObservedKey, RunnerId, State};
use stratavore_proto::v1::{self, node_message};

use crate::convert::agent;
use crate::hosts::welcome::{self, Periods};

/// For a host without runners, only one in this many periodic sets is sent: they repeat the first.
const EMPTY_SETS_PER_SENT: u32 = 20;

/// A connection whose hello is committed.
#[derive(Debug)]
pub struct Arrival {
    pub host: HostId,
    /// Names the connection among those of this process.
    pub serial: u64,
    pub host_epoch: Epoch,
    /// Runners that the hello listed: the host has their start requests.
    pub known: BTreeSet<(RunnerId, Epoch)>,
    /// Observations of the hello that are committed now.
    pub acknowledged: Vec<ObservedKey>,
}

/// What the agent of one connection has been sent.
#[derive(Debug)]
struct AgentView {
    serial: u64,
    host_epoch: Epoch,
    /// Changes up to this index are covered by what was sent.
    covered: u64,
    sent: BTreeMap<RunnerId, DesiredRunner>,
    /// Periodic sets in a row that were empty, sent or not, since the host was last told of a runner.
    empty_sets: u32,
}

/// What a run of applied batches touched.
#[derive(Debug, Default)]
pub struct Touched {
    /// Of the newest batch.
    pub index: u64,
    pub runners: BTreeSet<RunnerId>,
    /// The applied index jumped: everything is due.
    pub jumped: bool,
}

/// The connections of one node.
#[derive(Debug, Default)]
pub struct SentState {
    hosts: BTreeMap<HostId, AgentView>,
    /// Where each runner was last sent, so that a runner that leaves a host is looked up there too.
    sent_to: SentTo,
}

type SentTo = BTreeMap<RunnerId, HostId>;

impl SentState {
    /// Hosts with a connection.
    pub fn hosts(&self) -> impl Iterator<Item = HostId> + '_ {
        self.hosts.keys().copied()
    }

    /// The first frames of a connection; `state` is at `index`.
    pub fn welcome(
        &mut self,
        state: &State,
        index: u64,
        arrival: Arrival,
        periods: Periods,
    ) -> Vec<node_message::Message> {
        let Arrival { host, serial, host_epoch, known, acknowledged } = arrival;
        let needs_start = |line: &DesiredRunner| !known.contains(&(line.runner, line.epoch));
        let (mut frames, sent) = FullSet::of(state, host, host_epoch, needs_start).at(index);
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
        self.hosts.insert(host, AgentView { serial, host_epoch, covered: index, sent, empty_sets: 0 });
        messages
    }

    /// The connection is gone; one that replaced it stays. Returns whether it was the current one.
    pub fn leave(&mut self, host: HostId, serial: u64) -> bool {
        let present = self.hosts.get(&host).is_some_and(|told| told.serial == serial);
        if present {
            self.forget(host);
        }
        present
    }

    fn forget(&mut self, host: HostId) {
        if let Some(told) = self.hosts.remove(&host) {
            forget(&mut self.sent_to, host, &told.sent);
        }
    }

    /// The updates for each host about what was touched. A frame carries the index of the newest batch examined, not that of the state
    /// it was read from: later changes come with their own batch.
    pub fn delta(&mut self, state: &State, touched: &Touched) -> Vec<(HostId, Vec<v1::Desired>)> {
        let mut lines: BTreeMap<HostId, Vec<v1::DesiredRunner>> = BTreeMap::new();
        for runner in &touched.runners {
            if let Some((host, line)) = self.delta_of(state, *runner, touched.index) {
                lines.entry(host).or_default().push(line);
            }
        }
        let incarnation = state.incarnation();
        let mut frames = Vec::with_capacity(lines.len());
        for (host, lines) in lines {
            let Some(told) = self.hosts.get_mut(&host) else { continue };
            told.covered = told.covered.max(touched.index);
            let index = Epoch { incarnation, index: told.covered };
            frames.push((host, welcome::chunks(lines, index, false)));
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
            // The host knows of its end, so there is nothing left to send.
            self.sent_to.remove(&runner);
            if let Some(told) = self.hosts.get_mut(&before) {
                told.sent.remove(&runner);
            }
        }
        let (host, line) = desired?;
        let told = self.hosts.get_mut(&host).filter(|told| !is_superseded(state, host, told.host_epoch))?;
        let sent = told.sent.get(&runner);
        if sent == Some(&line) || line.epoch.index > index.max(told.covered) {
            return None;
        }
        let new_epoch = sent.is_none_or(|sent| sent.epoch != line.epoch);
        let message = welcome::line(state, &line, told.host_epoch, new_epoch);
        self.sent_to.insert(runner, host);
        told.sent.insert(runner, line);
        told.empty_sets = 0;
        Some((host, message))
    }

    /// As [`Self::full`], when only time has passed.
    pub fn periodic(&mut self, state: &State, index: u64, host: HostId) -> Vec<v1::Desired> {
        if let Some(told) = self.hosts.get_mut(&host).filter(|_| state.host_load(host).runners == 0) {
            let is_due = told.empty_sets.is_multiple_of(EMPTY_SETS_PER_SENT);
            told.empty_sets = told.empty_sets.wrapping_add(1);
            if !is_due {
                return Vec::new();
            }
        }
        self.full(state, index, host)
    }

    /// The full set of one host; `state` is at `index`.
    pub fn full(&mut self, state: &State, index: u64, host: HostId) -> Vec<v1::Desired> {
        let told = self.hosts.get_mut(&host).filter(|told| !is_superseded(state, host, told.host_epoch));
        let Some(told) = told else { return Vec::new() };
        let needs_start =
            |line: &DesiredRunner| told.sent.get(&line.runner).is_none_or(|sent| sent.epoch != line.epoch);
        let (frames, sent) = FullSet::of(state, host, told.host_epoch, needs_start).at(index);
        told.covered = index;
        forget(&mut self.sent_to, host, &told.sent);
        self.sent_to.extend(sent.keys().map(|runner| (*runner, host)));
        if !sent.is_empty() {
            told.empty_sets = 0;
        }
        told.sent = sent;
        frames
    }
}

/// P8: whether the host has had a later host epoch than that of a connection. Commands go only to the later one: it may be a clone of
/// the machine, which is told to remove the runners that run on the original.
fn is_superseded(state: &State, host: HostId, host_epoch: Epoch) -> bool {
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
    lines: Vec<v1::DesiredRunner>,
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

    /// Converts to at least one frame, and to the record of what was sent.
    fn at(self, index: u64) -> (Vec<v1::Desired>, BTreeMap<RunnerId, DesiredRunner>) {
        let index = Epoch { incarnation: self.incarnation, index };
        let sent = self.desired.into_iter().map(|line| (line.runner, line)).collect();
        (welcome::chunks(self.lines, index, true), sent)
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
        let arrival =
            Arrival { host, serial: 1, host_epoch, known: BTreeSet::new(), acknowledged: Vec::new() };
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
