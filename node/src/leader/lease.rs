//! The leader's lease timers: they measure how long each host has been silent. This module does no I/O and
//! reads no clock: it is told what happens and when, and returns what to answer and what to propose. Time is
//! counted from any fixed moment and never goes back. Rule numbers such as P7 refer to docs/protocol.md.
//!
//! A host keeps its *lease* by renewing it, and a *grant* is the leader's positive answer to a renewal. A *hold* is how long a runner
//! may keep running without contact, unless it is a `keep` runner, which never stops for that reason. The *shim*, the process that
//! supervises a runner, enforces the deadline. A *fence* is the leader's committed declaration that runners of a silent host are dead; it
//! *covers* the runners that it names.
//!
//! A *host epoch* is the period from a host's admission to its next fence, and each has one timer. The timer runs from the last renewal
//! received in this Raft term, or from the term's first commit if that is later. All timers are discarded when the term ends.
//!
//! An *extended grant* gives runners more time than usual: no deadline on a cluster's only host, or longer holds during maintenance.
//! When the extension ends, the leader sends *bounding grants*, which bring the deadlines back to normal. One unbroken series of bounding
//! grants is a *phase*; the host confirms the normal deadlines by repeating the phase's number in a renewal (rule P13).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stratavore_model::LeaseBound;
use stratavore_model::command::{
    ConfirmReboot, FenceHost, HostUnreachable, LeaseBounded, StopWaitingForHost,
};
use stratavore_model::query::{Coverable, GrantTerms};
use stratavore_model::{COVERED_MAX, Command, Covered, Epoch, HostId, waited_enough};

/// Time since a fixed moment; see the module.
pub type Moment = Duration;

/// The leader counts as stalled if its loop was paused for longer than the lease divided by this number. It then must not conclude
/// anything from missed renewals (rule P13).
const STALL_DIVISOR: u32 = 2;

/// What the applied state says about one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostView {
    pub host: HostId,
    /// The host's current host epoch, if it has one.
    pub live: Option<Epoch>,
    /// Whether the host is shown as reachable. After 1.01 leases of silence it is marked unreachable.
    pub ready: bool,
    /// The host epoch that was ended by a fence or by the host's removal (rule P7). Later fences, for the
    /// remaining runners, name it too.
    pub fenced: Option<Epoch>,
    /// The host epoch of the host's previous boot, while the leader still has to wait for the holds of that
    /// boot's runners (rule P8).
    pub rebooted: Option<Epoch>,
    /// Whether the host has yet to send its full list of runners after a restore or a forced recovery
    /// (rule P30).
    pub unlisted: bool,
    /// The length of the host's lease.
    pub ttl_ms: u64,
}

impl HostView {
    fn epochs(&self) -> impl Iterator<Item = Epoch> {
        [self.live, self.fenced, self.rebooted].into_iter().flatten()
    }
}

/// The applied state, as this logic reads it. Queries that cost a scan are made for unresponsive hosts only.
pub trait LeaseState {
    /// Every host that still needs tracking.
    fn hosts(&self) -> Vec<HostView>;
    /// The host's runners that a fence may declare dead, each with its hold (rule P7).
    fn coverable(&self, host: HostId) -> Vec<Coverable>;
    /// The host's runners from earlier boots, which count as dead once the reboot is confirmed (rule P8).
    fn reboot_waiting(&self, host: HostId) -> Vec<Coverable>;
    /// Those of [`Self::reboot_waiting`] that ran under the boot to which the given host epoch belonged
    /// (rule P8).
    fn waiting_for_boot(&self, host: HostId, _old: Epoch) -> Vec<Coverable> {
        self.reboot_waiting(host)
    }
    /// The longest hold that the cluster allows any runner (rule P30).
    fn hold_max_ms(&self) -> u64;
}

/// A host's request to renew its lease, with what the state says about the host. The state is read after a
/// majority has confirmed, since the request arrived, that this node still leads (rule P5).
#[derive(Debug, Clone, Copy)]
pub struct Renewal {
    pub host: HostId,
    pub host_epoch: Epoch,
    /// The number of the phase that the host confirms, or 0 for none. It confirms a phase once it has applied a bounding grant of that
    /// phase to every shim that needs a deadline (rule P13).
    pub bounded_phase: u64,
    /// The applied log index at which `terms` were read.
    pub at: u64,
    /// When the leader received it.
    pub received: Moment,
    /// What the host may be granted. `None` if it has no host epoch, or the renewal is not from its current
    /// host epoch and boot (rule P3).
    pub terms: Option<GrantTerms>,
}

/// What a renewal is answered with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RenewalAnswer {
    Grant {
        /// Whether the grant sets no deadlines, as for a cluster's only host.
        unbounded: bool,
        /// The phase number if this is a bounding grant; 0 for any other grant.
        phase: u64,
        /// By how much maintenance extends the lease and every hold; 0 outside maintenance.
        widen_ms: u64,
    },
    /// The host epoch has ended (rule P3).
    Fenced,
    /// No answer. A fence has been proposed and its outcome is unknown, so the leader may neither grant nor
    /// refuse (rule P7).
    NoAnswer,
}

/// The lease timers of all hosts, for one Raft term.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Leases {
    /// When the term's first entry was committed, or when the timers were last restarted after a stall.
    began: Moment,
    /// When [`Leases::on_tick`] last ran.
    last_tick: Moment,
    /// For each host epoch, the moment from which its silence is counted.
    timers: BTreeMap<(HostId, Epoch), Moment>,
    /// Fences proposed in this term whose outcome is unknown.
    in_flight: BTreeSet<(HostId, Epoch)>,
    /// The current phase number of each host epoch that is getting bounding grants (rule P13). The number is
    /// the applied log index at which this leader began the phase. An entry is always applied between two
    /// phases of a host, so no two of them have the same number, even if the leader changed.
    bounding: BTreeMap<(HostId, Epoch), u64>,
    /// When the leader last proposed `StopWaitingForHost` for each host, that is, to stop waiting for the host's list
    /// of runners (rule P30).
    list_wait_end_proposed_at: BTreeMap<HostId, Moment>,
}

impl Leases {
    /// `began`: when this term's first entry was committed.
    pub fn new(began: Moment) -> Self {
        Self {
            began,
            last_tick: began,
            timers: BTreeMap::new(),
            in_flight: BTreeSet::new(),
            bounding: BTreeMap::new(),
            list_wait_end_proposed_at: BTreeMap::new(),
        }
    }

    /// Since when the host epoch has been silent.
    pub fn silent_since(&self, host: HostId, host_epoch: Epoch) -> Option<Moment> {
        self.timers.get(&(host, host_epoch)).copied()
    }

    /// Decides one renewal; also returns what has to be proposed because of it.
    pub fn on_renewal(&mut self, renewal: &Renewal) -> (RenewalAnswer, Option<Command>) {
        let key = (renewal.host, renewal.host_epoch);
        let Some(terms) = renewal.terms.filter(|terms| terms.host_epoch == renewal.host_epoch) else {
            return (RenewalAnswer::Fenced, None);
        };
        if self.in_flight.contains(&key) {
            return (RenewalAnswer::NoAnswer, None);
        }
        let timer = self.timers.entry(key).or_insert(self.began);
        *timer = (*timer).max(renewal.received);
        let phase = self.phase(key, terms.lower, renewal.at);
        // Only a confirmation of the current phase counts: since an earlier phase, an extended grant may have raised the deadlines.
        let to_propose = (phase != 0 && renewal.bounded_phase == phase).then(|| {
            Command::LeaseBounded(LeaseBounded {
                host: renewal.host,
                host_epoch: renewal.host_epoch,
                maintenance: terms.maintenance,
            })
        });
        let unbounded = terms.bound == LeaseBound::Unbounded;
        (RenewalAnswer::Grant { unbounded, phase, widen_ms: terms.widen_ms }, to_propose)
    }

    /// Returns the phase number for a grant. A bounding grant continues the current phase, or begins one numbered `log_index`. Any
    /// other grant ends the phase and gets 0. Every grant passes through here, so no phase outlasts an extended grant.
    fn phase(&mut self, key: (HostId, Epoch), is_bounding: bool, log_index: u64) -> u64 {
        if is_bounding {
            return *self.bounding.entry(key).or_insert(log_index);
        }
        self.bounding.remove(&key);
        0
    }

    /// Checks every timer and returns the commands to propose. Runners are not looked up for hosts that renew in time: there may be
    /// 20,000 such hosts, and this runs twenty times per lease.
    pub fn on_tick(&mut self, now: Moment, state: &impl LeaseState) -> Vec<Command> {
        let hosts = state.hosts();
        let min_ttl_ms = hosts.iter().map(|view| view.ttl_ms).min().unwrap_or(u64::MAX);
        let gap = now.saturating_sub(self.last_tick);
        self.last_tick = now;
        self.sync_timers(now, &hosts);
        if was_stalled(gap, min_ttl_ms) {
            self.restart_timers(now, gap, &hosts);
        }
        let is_overdue = |since: Moment| waited_enough(min_ttl_ms, millis(now.saturating_sub(since)));
        let overdue: BTreeSet<HostId> =
            self.timers.iter().filter(|(_, since)| is_overdue(**since)).map(|((host, _), _)| *host).collect();
        let mut due = Vec::new();
        for view in hosts.iter().filter(|view| view.unlisted || overdue.contains(&view.host)) {
            self.check_host(now, view, state, &mut due);
        }
        due
    }

    /// Starts a timer for each new host epoch in `hosts`, and forgets the host epochs that are no longer there.
    fn sync_timers(&mut self, now: Moment, hosts: &[HostView]) {
        let mut current: Vec<(HostId, Epoch)> =
            hosts.iter().flat_map(|view| view.epochs().map(|epoch| (view.host, epoch))).collect();
        current.sort();
        current.dedup();
        if !self.timers.keys().eq(&current) {
            self.timers =
                current.iter().map(|key| (*key, self.timers.get(key).copied().unwrap_or(now))).collect();
        }
        self.in_flight.retain(|key| current.binary_search(key).is_ok());
        self.bounding.retain(|key, _| current.binary_search(key).is_ok());
    }

    /// After this leader was stalled for `gap`, restarts the timers of the hosts whose renewals it may have
    /// missed (rule P13).
    fn restart_timers(&mut self, now: Moment, gap: Duration, hosts: &[HostView]) {
        tracing::warn!(gap_ms = gap.as_millis(), "this leader was stalled; its lease timers restart");
        for view in hosts.iter().filter(|view| was_stalled(gap, view.ttl_ms)) {
            self.timers.extend(view.epochs().map(|epoch| ((view.host, epoch), now)));
        }
        self.began = self.began.max(now);
    }

    /// Adds to `due` the commands that one host's silence calls for: mark it unreachable, fence its runners
    /// (rule P7), confirm its reboot (rule P8), or stop waiting for its list of runners (rule P30).
    fn check_host(&mut self, now: Moment, view: &HostView, state: &impl LeaseState, due: &mut Vec<Command>) {
        let host = view.host;
        if let Some(host_epoch) = view.live.or(view.fenced) {
            let waited_ms = self.waited(now, host, host_epoch);
            let silent = waited_enough(view.ttl_ms, waited_ms);
            if silent && view.ready && view.live.is_some() {
                due.push(Command::HostUnreachable(HostUnreachable { host, host_epoch }));
            }
            let runners =
                if silent { with_expired_hold(state.coverable(host), waited_ms) } else { Vec::new() };
            if !runners.is_empty() {
                // From here on the host gets no reply until the outcome is known.
                self.in_flight.insert((host, host_epoch));
                due.push(Command::FenceHost(FenceHost { host, host_epoch, waited_ms, runners }));
            }
        }
        if let Some(host_epoch) = view.rebooted {
            let waited_ms = self.waited(now, host, host_epoch);
            let silent = waited_enough(view.ttl_ms, waited_ms);
            let waiting = if silent { state.waiting_for_boot(host, host_epoch) } else { Vec::new() };
            let runners = with_expired_hold(waiting, waited_ms);
            if !runners.is_empty() {
                due.push(Command::ConfirmReboot(ConfirmReboot { host, host_epoch, waited_ms, runners }));
            }
        }
        let waited_ms = millis(now.saturating_sub(self.began));
        if view.unlisted
            && waited_enough(state.hold_max_ms(), waited_ms)
            && self.should_end_list_wait(host, now, state)
        {
            due.push(Command::StopWaitingForHost(StopWaitingForHost { host, waited_ms }));
        }
    }

    /// Whether to propose `StopWaitingForHost` for the host now; if so, records the time. The command is refused while
    /// the host may have a `keep` runner (rule P30). An operator may resolve that later, so it is proposed
    /// again, at most once per longest hold.
    fn should_end_list_wait(&mut self, host: HostId, now: Moment, state: &impl LeaseState) -> bool {
        let pause = Duration::from_millis(state.hold_max_ms());
        let due = self
            .list_wait_end_proposed_at
            .get(&host)
            .is_none_or(|proposed_at| now.saturating_sub(*proposed_at) >= pause);
        if due {
            self.list_wait_end_proposed_at.insert(host, now);
        }
        due
    }

    /// How long the host epoch has been silent, in ms; 0 if it has no timer.
    fn waited(&self, now: Moment, host: HostId, host_epoch: Epoch) -> u64 {
        self.silent_since(host, host_epoch).map_or(0, |since| millis(now.saturating_sub(since)))
    }

    /// Records the outcome of a proposal. `applied` is true if its entry, or a later one of this term, is
    /// known to be applied. False does not mean that it failed: the entry may still be committed, so a host
    /// with a proposed fence still gets no answer (rule P7).
    pub fn on_proposed(&mut self, command: &Command, applied: bool) {
        if let (Command::FenceHost(fence), true) = (command, applied) {
            self.in_flight.remove(&(fence.host, fence.host_epoch));
        }
    }
}

/// Whether `gap`, the time between two ticks, counts as a stall of the leader for a lease of `ttl_ms`
/// (rule P13).
fn was_stalled(gap: Duration, ttl_ms: u64) -> bool {
    gap > Duration::from_millis(ttl_ms) / STALL_DIVISOR
}

/// The runners whose hold has expired after `waited_ms` of silence, as many as fit in one entry; the rest follow at the next check.
fn with_expired_hold(candidates: Vec<Coverable>, waited_ms: u64) -> Vec<Covered> {
    let expired = candidates.into_iter().filter(|candidate| waited_enough(candidate.hold_ms, waited_ms));
    expired
        .map(|candidate| Covered { runner: candidate.runner, epoch: candidate.epoch })
        .take(COVERED_MAX)
        .collect()
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
