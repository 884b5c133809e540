//! The leader's clocks over hosts (P5, P7, P8, P13), as a pure core: it is told what happens and when, and says what to
//! answer and what to propose. Time is counted from any fixed moment and never goes back; no clock is read here.
//!
//! A clock belongs to one host epoch and runs from the later of the last renewal received in this term and the term's
//! own first commit. The whole table dies with the term.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stratavore_model::LeaseBound;
use stratavore_model::command::{ConfirmReboot, FenceHost, ForgoList, HostUnreachable, LeaseBounded};
use stratavore_model::query::{Coverable, GrantTerms};
use stratavore_model::{COVERED_MAX, Command, Covered, Epoch, HostId, waited_enough};

/// Since when; see the module.
pub type Moment = Duration;

/// P13: a leader whose loop rested longer than this part of a lease has no right to judge by what it did not hear.
const GAP_PART: u32 = 2;

/// What the applied state says about one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostView {
    pub host: HostId,
    /// It holds this host epoch.
    pub live: Option<Epoch>,
    /// Shown as reachable: a silence of 1.01 leases is news.
    pub ready: bool,
    /// P7: the host epoch that a fence or the removal ended; further coverage names it.
    pub fenced: Option<Epoch>,
    /// P8: the host epoch of the boot before, not yet waited for.
    pub rebooted: Option<Epoch>,
    /// P30: it has not listed what it runs since the incarnation was raised.
    pub unlisted: bool,
    pub ttl_ms: u64,
}

impl HostView {
    fn epochs(&self) -> impl Iterator<Item = Epoch> {
        [self.live, self.fenced, self.rebooted].into_iter().flatten()
    }
}

/// The applied state, as the core reads it. What costs a scan is asked for silent hosts only.
pub trait World {
    /// Every host that is not done with.
    fn hosts(&self) -> Vec<HostView>;
    /// P7: what a fence may cover.
    fn coverable(&self, host: HostId) -> Vec<Coverable>;
    /// P8: what proven reboots would settle.
    fn reboot_waiting(&self, host: HostId) -> Vec<Coverable>;
    /// P8: of that, what lived under the boot that this host epoch belonged to.
    fn waiting_for_boot(&self, host: HostId, _old: Epoch) -> Vec<Coverable> {
        self.reboot_waiting(host)
    }
    /// P30: the longest hold that there can be.
    fn hold_max_ms(&self) -> u64;
}

/// A renewal after the quorum round that followed it (P5), and what the state says about its host by then.
#[derive(Debug, Clone, Copy)]
pub struct Renewal {
    pub host: HostId,
    pub host_epoch: Epoch,
    /// P13: of the bounding grant since which every shim holds its own deadline; 0 = not so.
    pub bounded_phase: u64,
    /// The applied index that `terms` were read at.
    pub at: u64,
    /// When the leader received it.
    pub received: Moment,
    /// `None`: not the present host epoch or boot of a host that may have one (P3).
    pub terms: Option<GrantTerms>,
}

/// What a renewal is answered with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RenewalAnswer {
    Grant {
        unbounded: bool,
        /// The phase of a bounding grant; 0: it is none.
        phase: u64,
        widen_ms: u64,
    },
    /// The host epoch has ended (P3).
    Fenced,
    /// P7: a fence is under way and its outcome not known; neither yes nor no may be said.
    Silence,
}

/// The table of one term.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Leases {
    /// The term's own first commit.
    began: Moment,
    looked: Moment,
    clocks: BTreeMap<(HostId, Epoch), Moment>,
    /// Fences proposed in this term whose fate is not known.
    in_flight: BTreeSet<(HostId, Epoch)>,
    /// P13: the phase in which a host epoch is being bounded. It is the index at which the phase began here: between two
    /// phases of a host an entry was applied, so no two have one number, whoever led meanwhile.
    bounding: BTreeMap<(HostId, Epoch), u64>,
    /// P30: when apply was asked last to wait for a host no longer.
    forgone: BTreeMap<HostId, Moment>,
}

impl Leases {
    /// `began`: when this term's first entry was committed.
    pub fn new(began: Moment) -> Self {
        Self {
            began,
            looked: began,
            clocks: BTreeMap::new(),
            in_flight: BTreeSet::new(),
            bounding: BTreeMap::new(),
            forgone: BTreeMap::new(),
        }
    }

    /// Since when the host epoch has been silent.
    pub fn since(&self, host: HostId, host_epoch: Epoch) -> Option<Moment> {
        self.clocks.get(&(host, host_epoch)).copied()
    }

    /// Judges one renewal; with what has to be proposed because of it.
    pub fn on_renewal(&mut self, renewal: &Renewal) -> (RenewalAnswer, Option<Command>) {
        let key = (renewal.host, renewal.host_epoch);
        let Some(terms) = renewal.terms.filter(|terms| terms.host_epoch == renewal.host_epoch) else {
            return (RenewalAnswer::Fenced, None);
        };
        if self.in_flight.contains(&key) {
            return (RenewalAnswer::Silence, None);
        }
        let clock = self.clocks.entry(key).or_insert(self.began);
        *clock = (*clock).max(renewal.received);
        let phase = self.phase(key, terms.lower, renewal.at);
        // A renewal of another phase speaks of deadlines that a wider grant may have raised since.
        let due = (phase != 0 && renewal.bounded_phase == phase).then(|| {
            Command::LeaseBounded(LeaseBounded {
                host: renewal.host,
                host_epoch: renewal.host_epoch,
                maintenance: terms.maintenance,
            })
        });
        let unbounded = terms.bound == LeaseBound::Unbounded;
        (RenewalAnswer::Grant { unbounded, phase, widen_ms: terms.widen_ms }, due)
    }

    /// Of a host epoch that is being bounded; 0 for any other. Wider grants end it, because they come from here too.
    fn phase(&mut self, key: (HostId, Epoch), lower: bool, at: u64) -> u64 {
        if lower {
            return *self.bounding.entry(key).or_insert(at);
        }
        self.bounding.remove(&key);
        0
    }

    /// Looks at every clock. Hosts that renew cost no lookup here: there may be 20,000 of them, twenty times a lease.
    pub fn on_tick(&mut self, now: Moment, world: &impl World) -> Vec<Command> {
        let hosts = world.hosts();
        let shortest_ms = hosts.iter().map(|view| view.ttl_ms).min().unwrap_or(u64::MAX);
        let gap = now.saturating_sub(self.looked);
        self.looked = now;
        self.follow(now, &hosts);
        if was_away(gap, shortest_ms) {
            self.restart(now, gap, &hosts);
        }
        let is_late = |since: Moment| waited_enough(shortest_ms, millis(now.saturating_sub(since)));
        let late: BTreeSet<HostId> =
            self.clocks.iter().filter(|(_, since)| is_late(**since)).map(|((host, _), _)| *host).collect();
        let mut due = Vec::new();
        for view in hosts.iter().filter(|view| view.unlisted || late.contains(&view.host)) {
            self.look_at(now, view, world, &mut due);
        }
        due
    }

    /// Keeps clocks for what the state names.
    fn follow(&mut self, now: Moment, hosts: &[HostView]) {
        let mut named: Vec<(HostId, Epoch)> =
            hosts.iter().flat_map(|view| view.epochs().map(|epoch| (view.host, epoch))).collect();
        named.sort();
        named.dedup();
        if !self.clocks.keys().eq(&named) {
            self.clocks =
                named.iter().map(|key| (*key, self.clocks.get(key).copied().unwrap_or(now))).collect();
        }
        self.in_flight.retain(|key| named.binary_search(key).is_ok());
        self.bounding.retain(|key, _| named.binary_search(key).is_ok());
    }

    /// Restarts the clocks that this leader was not there to run.
    fn restart(&mut self, now: Moment, gap: Duration, hosts: &[HostView]) {
        tracing::warn!(gap_ms = gap.as_millis(), "this leader was stalled; its lease timers restart");
        for view in hosts.iter().filter(|view| was_away(gap, view.ttl_ms)) {
            self.clocks.extend(view.epochs().map(|epoch| ((view.host, epoch), now)));
        }
        self.began = self.began.max(now);
    }

    fn look_at(&mut self, now: Moment, view: &HostView, world: &impl World, due: &mut Vec<Command>) {
        let host = view.host;
        if let Some(host_epoch) = view.live.or(view.fenced) {
            let waited_ms = self.waited(now, host, host_epoch);
            let silent = waited_enough(view.ttl_ms, waited_ms);
            if silent && view.ready && view.live.is_some() {
                due.push(Command::HostUnreachable(HostUnreachable { host, host_epoch }));
            }
            let runners = if silent { passed(world.coverable(host), waited_ms) } else { Vec::new() };
            if !runners.is_empty() {
                // From here on the host hears nothing until the outcome is known.
                self.in_flight.insert((host, host_epoch));
                due.push(Command::FenceHost(FenceHost { host, host_epoch, waited_ms, runners }));
            }
        }
        if let Some(host_epoch) = view.rebooted {
            let waited_ms = self.waited(now, host, host_epoch);
            let silent = waited_enough(view.ttl_ms, waited_ms);
            let waiting = if silent { world.waiting_for_boot(host, host_epoch) } else { Vec::new() };
            let runners = passed(waiting, waited_ms);
            if !runners.is_empty() {
                due.push(Command::ConfirmReboot(ConfirmReboot { host, host_epoch, waited_ms, runners }));
            }
        }
        let waited_ms = millis(now.saturating_sub(self.began));
        if view.unlisted && waited_enough(world.hold_max_ms(), waited_ms) && self.may_forgo(host, now, world)
        {
            due.push(Command::ForgoList(ForgoList { host, waited_ms }));
        }
    }

    /// Apply refuses while something kept may be there (P30). An operator may settle that meanwhile, so it is asked
    /// again, as seldom as costs nothing.
    fn may_forgo(&mut self, host: HostId, now: Moment, world: &impl World) -> bool {
        let pause = Duration::from_millis(world.hold_max_ms());
        let due = self.forgone.get(&host).is_none_or(|asked| now.saturating_sub(*asked) >= pause);
        if due {
            self.forgone.insert(host, now);
        }
        due
    }

    fn waited(&self, now: Moment, host: HostId, host_epoch: Epoch) -> u64 {
        self.since(host, host_epoch).map_or(0, |since| millis(now.saturating_sub(since)))
    }

    /// What became of a proposal. `applied`: its entry, or a later one of this term, is known to be applied; anything
    /// else says nothing about the entry, which may still come (P7: unknown is not no).
    pub fn on_proposed(&mut self, command: &Command, applied: bool) {
        if let (Command::FenceHost(fence), true) = (command, applied) {
            self.in_flight.remove(&(fence.host, fence.host_epoch));
        }
    }
}

fn was_away(gap: Duration, ttl_ms: u64) -> bool {
    gap > Duration::from_millis(ttl_ms) / GAP_PART
}

/// Those whose hold has passed, as many as one entry carries; the others follow with the next look.
fn passed(lines: Vec<Coverable>, waited_ms: u64) -> Vec<Covered> {
    let passed = lines.into_iter().filter(|line| waited_enough(line.hold_ms, waited_ms));
    passed.map(|line| Covered { runner: line.runner, epoch: line.epoch }).take(COVERED_MAX).collect()
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
