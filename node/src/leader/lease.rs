//! The Raft leader's lease timers, which measure how long each host has been silent. This module does no I/O and reads no clock.
//! The caller passes in each event with its time, and gets back the answer for the host and the commands to propose to Raft. Rule
//! numbers such as P7 refer to docs/internals/protocol.md.
//!
//! A host renews its lease regularly, and a *grant* is the leader's positive answer to a renewal.
//! A shim stops its runner at its *deadline*, about one hold after the last renewal that was granted. A runner with the policy
//! `keep` has no deadline: it keeps running when its host loses contact.
//!
//! Each host epoch has one timer. The timer runs from the last renewal received in this Raft term, or from the term's first
//! commit if that is later. All timers are discarded when the term ends. Silence that might be the leader's own does not count:
//! the timers start again after a stall, after a loss of the quorum, and after an [`Outage`].
//!
//! An *extended grant* gives runners more time than usual. There are two cases. If the cluster has only one host, the grant sets
//! no deadlines. During maintenance, the grant lengthens the holds.
//!
//! When a second host joins or the maintenance ends, the leader sends *bounding grants*, which bring the deadlines back to normal.
//! One unbroken series of bounding grants is a *phase*, and has a number. Once its deadlines are normal again, the host confirms
//! this by sending the phase number in a renewal (rule P13). The leader records the confirmation with `MarkLeaseBounded`.

mod outage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stratavore_model::LeaseBound;
use stratavore_model::command::{
    ConfirmReboot, FenceHost, HostUnreachable, MarkLeaseBounded, StopWaitingForHost,
};
use stratavore_model::limits::MAINTENANCE_MS_MAX;
use stratavore_model::state::query::{Coverable, GrantTerms};
use stratavore_model::{
    Command, DEAD_RUNNERS_PER_ENTRY_MAX, Epoch, FencedRun, HostId, has_silence_outlasted,
};

use self::outage::Outage;

/// The time since an arbitrary fixed starting point. It never decreases.
pub type Moment = Duration;

/// The leader counts as stalled if the time between two calls of [`Leases::on_tick`] exceeds the lease length divided by this
/// number. A stalled leader might have missed renewals, so it must not treat their absence as a host's silence (rule P13).
const STALL_DIVISOR: u32 = 2;

/// What the replicated state says about one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostView {
    pub host: HostId,
    /// The host's current host epoch, if it has one.
    pub current_epoch: Option<Epoch>,
    /// Whether the host is shown as reachable. It is marked unreachable once it has been silent for its lease length plus 1 %,
    /// which allows for clock drift.
    pub is_reachable: bool,
    /// The host epoch that was ended by a fence or by the host's removal (rule P7). Runners whose holds expire later are covered
    /// by further fences, which refer to this same host epoch.
    pub fenced_epoch: Option<Epoch>,
    /// The host epoch from before a reboot. What looks like a reboot might be a clone of a machine that is still running. So the
    /// leader waits for the holds of the earlier boot's runners to expire (rule P8). This field is set during that wait.
    pub earlier_boot_epoch: Option<Epoch>,
    /// Whether the cluster still waits for the host to list all runners that it has. A cluster can forget runners when it is
    /// restored from a backup or forced to go on without a quorum. It then needs this list from every host (rule P30).
    pub is_runner_list_missing: bool,
    /// The length of the host's lease.
    pub ttl_ms: u64,
}

impl HostView {
    fn epochs(&self) -> impl Iterator<Item = Epoch> {
        [self.current_epoch, self.fenced_epoch, self.earlier_boot_epoch].into_iter().flatten()
    }

    /// The host epoch that a fence of this host would name.
    fn fenceable_epoch(&self) -> Option<Epoch> {
        self.current_epoch.or(self.fenced_epoch)
    }
}

/// The queries that this module makes of the replicated state. Those that scan a host's runners are made only for silent hosts.
pub trait LeaseState {
    /// Every host that still needs tracking.
    fn hosts(&self) -> Vec<HostView>;
    /// The host's runners that a fence is allowed to cover, each with its hold (rule P7).
    fn coverable_runners(&self, host: HostId) -> Vec<Coverable>;
    /// The host's runners from before a reboot. They count as dead once the leader has committed `ConfirmReboot` for them (rule
    /// P8).
    fn runners_of_earlier_boots(&self, host: HostId) -> Vec<Coverable>;
    /// Like [`Self::runners_of_earlier_boots`], but only the runners of the boot to which `_boot_epoch` belongs (rule P8). The
    /// default implementation does not distinguish between boots.
    fn runners_of_boot(&self, host: HostId, _boot_epoch: Epoch) -> Vec<Coverable> {
        self.runners_of_earlier_boots(host)
    }
    /// The longest hold that the cluster allows any runner (rule P30).
    fn hold_max_ms(&self) -> u64;
}

/// A host's request to renew its lease, with what the replicated state says about the host. After the request has arrived, the
/// caller must first confirm with a majority of nodes that this node is still the leader, and only then read the state (rule P5).
#[derive(Debug, Clone, Copy)]
pub struct Renewal {
    pub host: HostId,
    pub host_epoch: Epoch,
    /// The number of the phase that the host confirms, or 0 for none. The host confirms a phase once it has passed a bounding
    /// grant of that phase to every shim whose runner needs a deadline (rule P13).
    pub bounded_phase: u64,
    /// The applied log index at which `terms` were read.
    pub applied_index: u64,
    /// When the leader received the request.
    pub received_at: Moment,
    /// The conditions of the grant that the host is entitled to. `None` if the host has no host epoch, or if the renewal is not
    /// from the host's current host epoch and boot (rule P3).
    pub terms: Option<GrantTerms>,
}

/// What a renewal is answered with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RenewalAnswer {
    Grant {
        /// Whether the grant sets no deadlines, as for the host of a single-host cluster.
        unbounded: bool,
        /// The phase number if this is a bounding grant; 0 for any other grant.
        phase: u64,
        /// By how much maintenance extends the lease and every hold; 0 outside maintenance.
        extension_ms: u64,
    },
    /// The host epoch has ended (rule P3).
    Fenced,
    /// No answer. A fence has been proposed and its outcome is unknown, so the leader must neither grant nor refuse (rule P7).
    NoAnswer,
}

/// The lease timers of all hosts, for one Raft term.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Leases {
    /// When the term's first entry was committed, or when the timers were last restarted after a stall.
    timers_started_at: Moment,
    /// When [`Leases::on_tick`] last ran.
    last_tick: Moment,
    /// For each host epoch, the moment from which its silence is counted.
    timers: BTreeMap<(HostId, Epoch), Moment>,
    /// Fences proposed in this term whose outcome is unknown, with the runners that they name.
    fences_in_flight: BTreeMap<(HostId, Epoch), Vec<FencedRun>>,
    /// The current phase number of each host epoch that is getting bounding grants (rule P13). The number is the applied log
    /// index at which this leader began the phase. At least one log entry is applied between two phases of a host, so its phases
    /// have different numbers, even if the leader changes.
    bounding_phases: BTreeMap<(HostId, Epoch), u64>,
    /// For each host, when the leader last proposed `StopWaitingForHost`. That command ends the cluster's wait for the host's
    /// list of runners (rule P30).
    stop_waiting_proposed_at: BTreeMap<HostId, Moment>,
    outage: Outage,
}

impl Leases {
    /// `first_commit_at` is when this term's first log entry was committed.
    pub fn new(first_commit_at: Moment) -> Self {
        Self {
            timers_started_at: first_commit_at,
            last_tick: first_commit_at,
            timers: BTreeMap::new(),
            fences_in_flight: BTreeMap::new(),
            bounding_phases: BTreeMap::new(),
            stop_waiting_proposed_at: BTreeMap::new(),
            outage: Outage::default(),
        }
    }

    /// Since when the host epoch has been silent.
    pub fn silent_since(&self, host: HostId, host_epoch: Epoch) -> Option<Moment> {
        self.timers.get(&(host, host_epoch)).copied()
    }

    /// Returns the answer to a renewal, and the command to propose because of the renewal, if any.
    pub fn on_renewal(&mut self, renewal: &Renewal) -> (RenewalAnswer, Option<Command>) {
        let key = (renewal.host, renewal.host_epoch);
        let Some(terms) = renewal.terms.filter(|terms| terms.host_epoch == renewal.host_epoch) else {
            return (RenewalAnswer::Fenced, None);
        };
        if self.fences_in_flight.contains_key(&key) {
            return (RenewalAnswer::NoAnswer, None);
        }
        let timer = self.timers.entry(key).or_insert(self.timers_started_at);
        *timer = (*timer).max(renewal.received_at);
        self.outage.remove(key);
        let is_bounding = terms.must_shorten_deadlines;
        let phase = self.update_phase(key, is_bounding, renewal.applied_index);
        // Only a confirmation of the current phase counts. After an earlier phase, an extended grant might have extended the
        // deadlines again.
        let to_propose = (phase != 0 && renewal.bounded_phase == phase).then(|| {
            Command::MarkLeaseBounded(MarkLeaseBounded {
                host: renewal.host,
                host_epoch: renewal.host_epoch,
                // Identifies the latest maintenance, so that the command is refused if a newer one has begun meanwhile.
                maintenance: terms.maintenance_index,
            })
        });
        let unbounded = terms.bound == LeaseBound::Unbounded;
        (RenewalAnswer::Grant { unbounded, phase, extension_ms: terms.extension_ms }, to_propose)
    }

    /// Returns the phase number for a grant. A bounding grant continues the current phase, or begins one numbered `log_index`.
    /// Any other grant ends the phase and gets 0. Every grant passes through here, so an extended grant always ends the current
    /// phase.
    fn update_phase(&mut self, key: (HostId, Epoch), is_bounding: bool, log_index: u64) -> u64 {
        if is_bounding {
            return *self.bounding_phases.entry(key).or_insert(log_index);
        }
        self.bounding_phases.remove(&key);
        0
    }

    /// Checks every timer and returns the commands to propose. This method runs twenty times per lease length, and there can be
    /// 20,000 hosts. So it does not look up the runners of hosts that renew in time.
    ///
    /// A majority of the nodes must have just confirmed that this node leads. Time without a quorum is then a gap between two
    /// calls, which restarts the timers like any other stall (rule P13).
    pub fn on_tick(&mut self, now: Moment, state: &impl LeaseState) -> Vec<Command> {
        let hosts = state.hosts();
        let min_ttl_ms = hosts.iter().map(|view| view.ttl_ms).min().unwrap_or(u64::MAX);
        let gap = now.saturating_sub(self.last_tick);
        self.last_tick = now;
        self.sync_timers(now, &hosts);
        if was_stalled(gap, min_ttl_ms) {
            self.restart_timers(now, gap, &hosts);
        }
        self.track_outage(now, Duration::from_millis(min_ttl_ms), &hosts);
        // `has_silence_outlasted(limit, waited)` is true once `waited` reaches `limit` plus the 1 % for clock drift.
        let is_overdue = |since: Moment| has_silence_outlasted(min_ttl_ms, millis(now.saturating_sub(since)));
        let mut overdue: BTreeSet<HostId> =
            self.timers.iter().filter(|(_, since)| is_overdue(**since)).map(|((host, _), _)| *host).collect();
        overdue.extend(self.fences_in_flight.keys().map(|(host, _)| *host));
        let mut commands = Vec::new();
        for view in hosts.iter().filter(|view| view.is_runner_list_missing || overdue.contains(&view.host)) {
            self.check_host(now, view, state, &mut commands);
        }
        commands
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
        self.fences_in_flight.retain(|key, _| current.binary_search(key).is_ok());
        self.bounding_phases.retain(|key, _| current.binary_search(key).is_ok());
    }

    /// After this leader was stalled for `gap`, restarts the timers of the hosts whose renewals it might have
    /// missed (rule P13).
    fn restart_timers(&mut self, now: Moment, gap: Duration, hosts: &[HostView]) {
        tracing::warn!(
            gap_ms = gap.as_millis(),
            "this leader was stalled or had no quorum; its lease timers restart"
        );
        for view in hosts.iter().filter(|view| was_stalled(gap, view.ttl_ms)) {
            self.timers.extend(view.epochs().map(|epoch| ((view.host, epoch), now)));
        }
        self.timers_started_at = self.timers_started_at.max(now);
    }

    /// Tells the [`Outage`] which hosts are lost, and restarts their timers when it ends (rule P13).
    fn track_outage(&mut self, now: Moment, lease: Duration, hosts: &[HostView]) {
        let mut answering = 0;
        let mut unreachable = BTreeSet::new();
        for view in hosts {
            let Some(host_epoch) = view.fenceable_epoch() else { continue };
            let key = (view.host, host_epoch);
            let since = self.silent_since(view.host, host_epoch).unwrap_or(now);
            if !view.is_reachable || view.current_epoch.is_none() {
                unreachable.insert(key);
            } else if has_silence_outlasted(view.ttl_ms, millis(now.saturating_sub(since))) {
                unreachable.insert(key);
                self.outage.add(key, since);
            } else {
                answering += 1;
            }
        }
        // A host that has returned with another host epoch is no longer lost.
        self.outage.retain(|key| unreachable.contains(key));
        for key in self.outage.update(now, lease, answering) {
            self.timers.insert(key, now);
        }
    }

    /// Adds to `commands` what one host's silence calls for: mark it unreachable, fence its runners
    /// (rule P7), confirm its reboot (rule P8), or stop waiting for its list of runners (rule P30).
    fn check_host(
        &mut self,
        now: Moment,
        view: &HostView,
        state: &impl LeaseState,
        commands: &mut Vec<Command>,
    ) {
        let host = view.host;
        if let Some(host_epoch) = view.fenceable_epoch() {
            let waited_ms = self.silence_ms(now, host, host_epoch);
            let lease_expired = has_silence_outlasted(view.ttl_ms, waited_ms);
            if lease_expired && view.is_reachable && view.current_epoch.is_some() {
                commands.push(Command::HostUnreachable(HostUnreachable { host, host_epoch }));
            }
            let is_to_blame = lease_expired && !self.outage.excuses((host, host_epoch));
            let candidates = if is_to_blame { state.coverable_runners(host) } else { Vec::new() };
            let runners = self.runners_to_fence(host, host_epoch, waited_ms, candidates);
            if !runners.is_empty() {
                // From here on the host gets no reply until the outcome is known.
                self.fences_in_flight.insert((host, host_epoch), runners.clone());
                commands.push(Command::FenceHost(FenceHost { host, host_epoch, waited_ms, runners }));
            }
        }
        if let Some(host_epoch) = view.earlier_boot_epoch {
            let waited_ms = self.silence_ms(now, host, host_epoch);
            let lease_expired = has_silence_outlasted(view.ttl_ms, waited_ms);
            let waiting = if lease_expired { state.runners_of_boot(host, host_epoch) } else { Vec::new() };
            let runners = with_expired_hold(waiting, waited_ms);
            if !runners.is_empty() {
                commands.push(Command::ConfirmReboot(ConfirmReboot { host, host_epoch, waited_ms, runners }));
            }
        }
        let waited_ms = millis(now.saturating_sub(self.timers_started_at));
        // The lost log entries might have extended every hold. Nodes that stop cleanly before a restore do just that.
        if view.is_runner_list_missing
            && has_silence_outlasted(state.hold_max_ms() + MAINTENANCE_MS_MAX, waited_ms)
            && self.claim_stop_waiting_proposal(host, now, state)
        {
            commands.push(Command::StopWaitingForHost(StopWaitingForHost { host, waited_ms }));
        }
    }

    /// The candidates whose holds have expired. Without any, a fence of unknown outcome is repeated although it might be refused:
    /// only an outcome lets the host have grants again (rule P7).
    fn runners_to_fence(
        &self,
        host: HostId,
        host_epoch: Epoch,
        waited_ms: u64,
        candidates: Vec<Coverable>,
    ) -> Vec<FencedRun> {
        let expired = with_expired_hold(candidates, waited_ms);
        match self.fences_in_flight.get(&(host, host_epoch)) {
            Some(proposed) if expired.is_empty() => proposed.clone(),
            _ => expired,
        }
    }

    /// Returns whether to propose `StopWaitingForHost` for the host now, and if so records the time. The command is refused while
    /// the host might still have a `keep` runner (rule P30). An operator can remove that obstacle later, so the command is
    /// proposed repeatedly, at intervals of at least [`LeaseState::hold_max_ms`].
    fn claim_stop_waiting_proposal(&mut self, host: HostId, now: Moment, state: &impl LeaseState) -> bool {
        let retry_interval = Duration::from_millis(state.hold_max_ms());
        let is_due = self
            .stop_waiting_proposed_at
            .get(&host)
            .is_none_or(|proposed_at| now.saturating_sub(*proposed_at) >= retry_interval);
        if is_due {
            self.stop_waiting_proposed_at.insert(host, now);
        }
        is_due
    }

    /// How long the host epoch has been silent, in ms; 0 if it has no timer.
    fn silence_ms(&self, now: Moment, host: HostId, host_epoch: Epoch) -> u64 {
        self.silent_since(host, host_epoch).map_or(0, |since| millis(now.saturating_sub(since)))
    }

    /// Records the outcome of proposing `command`. `applied` is true if the command's log entry, or a later entry of this term,
    /// is known to be applied. False does not mean that the proposal failed: the entry might still be committed. So if `applied`
    /// is false for a fence, the host's renewals continue to get no answer (rule P7).
    pub fn on_proposal_outcome(&mut self, command: &Command, applied: bool) {
        if let (Command::FenceHost(fence), true) = (command, applied) {
            self.fences_in_flight.remove(&(fence.host, fence.host_epoch));
        }
    }
}

/// Whether `gap`, the time between two ticks, counts as a stall of the leader for a lease of `ttl_ms`
/// (rule P13).
fn was_stalled(gap: Duration, ttl_ms: u64) -> bool {
    gap > Duration::from_millis(ttl_ms) / STALL_DIVISOR
}

/// The runners whose hold has expired after `waited_ms` of silence, as many as fit in one log entry. The rest follow at a later
/// tick.
fn with_expired_hold(candidates: Vec<Coverable>, waited_ms: u64) -> Vec<FencedRun> {
    let expired =
        candidates.into_iter().filter(|candidate| has_silence_outlasted(candidate.hold_ms, waited_ms));
    expired
        // This `epoch` is the runner's, not a host epoch.
        .map(|candidate| FencedRun { runner: candidate.runner, epoch: candidate.epoch })
        .take(DEAD_RUNNERS_PER_ENTRY_MAX)
        .collect()
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod outage_tests;
#[cfg(test)]
mod tests;
