//! Which runners may be fenced, after how long, and the terms of a grant (P5, P7, P9-P11, P13). Pure reads, shared by the leader's loop
//! and the check in apply.

use std::collections::BTreeSet;

use crate::command::REVISED_SINCE;
use crate::host::{Fence, HostLease, HostRecord, HostState, LeaseBound};
use crate::id::{Epoch, HostId, RunnerId};
use crate::runner::{Lost, OnDisconnect, RunnerRecord, RunnerSpec, RunnerState};
use crate::state::State;
use crate::tx::Tx;

/// P5, P7: the leader waits one percent longer than a lease lasts, since its clock may be that much fast; the host, whose clock may be
/// that much slow, stops one percent early.
const WAIT_PERCENT: u64 = 101;

/// Whether a host's silence of `waited_ms`, by the leader's clock, has outlasted a hold of `hold_ms`.
#[must_use]
pub const fn waited_enough(hold_ms: u64, waited_ms: u64) -> bool {
    waited_ms.saturating_mul(100) >= hold_ms.saturating_mul(WAIT_PERCENT)
}

/// P9: the disconnect policy that a runner of this spec gets on this host. P11: without a strong fence a runner is never replaced.
pub(crate) fn placed_policy(spec: &RunnerSpec, host: &HostRecord) -> OnDisconnect {
    if host.fence.is_strong() { spec.on_disconnect } else { OnDisconnect::Keep }
}

/// P9: the hold that a placement fixes: the spec's, else the cluster's, never below a lease nor above the longest.
pub(crate) fn placed_hold(state: &State, spec: &RunnerSpec) -> u64 {
    let Some(lease) = state.cluster().map(|cluster| cluster.lease) else { return 0 };
    let wanted = if spec.hold_ms == 0 { lease.hold_ms } else { spec.hold_ms };
    wanted.min(lease.hold_max_ms).max(lease.ttl_ms)
}

/// Whether a fence may cover the runner. A `keep` runner is kept, and so is every runner on a host whose shims may have no deadline
/// (P13), whose fence is not strong (P11), or that has not listed its runners (P30). Any other runner counts as `stop` until it is first
/// reported running (P10).
#[must_use]
pub fn effective_policy(state: &State, runner: &RunnerRecord) -> OnDisconnect {
    let host = runner.host.and_then(|id| state.host(id));
    let fenceable = host.is_some_and(|host| {
        host.lease.bound == LeaseBound::Bounded && host.fence.is_strong() && !host.unlisted
    });
    // Unlike the fence that the host reported on connecting, this one applies to this very process tree.
    let sure = fenceable && runner.fence != Fence::Weak;
    match (sure, runner.state) {
        (false, _) => OnDisconnect::Keep,
        (true, RunnerState::Starting) => OnDisconnect::Stop,
        (true, _) => runner.on_disconnect,
    }
}

/// How long the runner may live without contact: its hold, a lease until it is known to run (P10), and what maintenance
/// may have granted on top (P13). 0 for one without a host.
#[must_use]
pub fn hold_ms(state: &State, runner: &RunnerRecord) -> u64 {
    let Some(host) = runner.host.and_then(|id| state.host(id)) else { return 0 };
    let own = if runner.state == RunnerState::Starting { host.lease.ttl_ms } else { runner.hold_ms };
    own.saturating_add(host.lease.widened_ms)
}

/// P13: whether any runner would stop on its own if no more leases were granted.
#[must_use]
pub fn any_finite_hold(state: &State) -> bool {
    // Under a lease that is being bounded some shims hold their deadlines already.
    let bounded = |host: &&HostRecord| {
        host.host_epoch.is_some() && host.lease.bound != LeaseBound::Unbounded && host.fence.is_strong()
    };
    let finite = |runner: &RunnerRecord| {
        let starting = runner.state == RunnerState::Starting;
        runner.is_live()
            && runner.fence != Fence::Weak
            && (starting || runner.on_disconnect == OnDisconnect::Stop)
    };
    state.hosts().filter(bounded).any(|host| state.runners_on(host.id).any(finite))
}

/// One runner that may be covered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverable {
    pub runner: RunnerId,
    pub epoch: Epoch,
    /// The required silence is 1.01 times this: see [`waited_enough`].
    pub hold_ms: u64,
}

/// The runners that a fence of the host may cover, and after which hold (P7). Empty if none may be fenced.
#[must_use]
pub fn coverable(state: &State, host: HostId) -> Vec<Coverable> {
    let may = |runner: &&RunnerRecord| why_not_coverable(state, runner).is_none();
    lines(state, state.runners_on(host).filter(may))
}

/// The runners that confirmed reboots of the host would settle (P8).
#[must_use]
pub fn reboot_waiting(state: &State, host: HostId) -> Vec<Coverable> {
    lines(state, state.runners_on(host).filter(|runner| waits_for_reboot(state, runner)))
}

/// Of those, the runners settled by the silence of the one earlier boot that this host epoch belonged to.
#[must_use]
pub fn waiting_for_boot(state: &State, host: HostId, old: Epoch) -> Vec<Coverable> {
    let Some(host) = state.host(host) else { return Vec::new() };
    let waiting = state.runners_on(host.id).filter(|runner| earlier_boot(state, runner) == Some(old));
    lines(state, waiting.filter(|runner| !may_live_on_twin(host, runner)))
}

/// P8: the other machine of a cloned host holds no lease any more, so its runners with a deadline have stopped; the rest may still run.
pub(crate) fn may_live_on_twin(host: &HostRecord, runner: &RunnerRecord) -> bool {
    host.cloned && runner.on_disconnect == OnDisconnect::Keep
}

/// The host epochs of earlier boots that are waited for, each once.
#[must_use]
pub fn earlier_boots(state: &State, host: &HostRecord) -> Vec<Epoch> {
    // Without this mark no runner is waiting, so skip the scan.
    if host.rebooted.is_none() {
        return Vec::new();
    }
    let boots = state.runners_on(host.id).filter_map(|runner| earlier_boot(state, runner));
    boots.collect::<BTreeSet<_>>().into_iter().collect()
}

fn lines<'a>(state: &State, runners: impl Iterator<Item = &'a RunnerRecord>) -> Vec<Coverable> {
    let line = |runner: &RunnerRecord| {
        let hold_ms = match (runner.marks.boot, runner.lost) {
            (Some(_), _) => reboot_hold_ms(state, runner),
            // The earlier boot may have been granted as much.
            (None, Some(Lost::HostRebooted)) => runner.hold_ms.max(hold_ms(state, runner)),
            (None, _) => hold_ms(state, runner),
        };
        Some(Coverable { runner: runner.id, epoch: runner.epoch?, hold_ms })
    };
    runners.filter_map(line).collect()
}

/// Why a fence may not cover a runner that occupies a host; none if it may.
pub(crate) fn why_not_coverable(state: &State, runner: &RunnerRecord) -> Option<&'static str> {
    if runner.occupies().is_none() {
        return Some("has_ended");
    }
    if waits_for_reboot(state, runner) {
        return Some("host_rebooted");
    }
    // A deadline only ends killable processes; these could not be killed (P15).
    if runner.exit.as_ref().is_some_and(|exit| !exit.leftovers.is_empty()) {
        return Some("leftovers");
    }
    (effective_policy(state, runner) == OnDisconnect::Keep).then_some("keep")
}

/// P8: whether the reboot of its host is so far the only evidence of the runner's end.
pub(crate) fn waits_for_reboot(state: &State, runner: &RunnerRecord) -> bool {
    earlier_boot(state, runner).is_some()
}

/// The host epoch whose silence a runner waits for (P8): that of its own boot, however many have followed. Before cluster version 6 it
/// was that of the second newest boot.
pub(crate) fn earlier_boot(state: &State, runner: &RunnerRecord) -> Option<Epoch> {
    if state.is_at(REVISED_SINCE) {
        return runner.marks.boot.map(|boot| boot.host_epoch);
    }
    let reboot = runner.host.and_then(|id| state.host(id)).and_then(|host| host.rebooted)?;
    let waits = runner.lost == Some(Lost::HostRebooted) || !runner.settled;
    (runner.epoch < Some(reboot.at) && waits).then_some(reboot.old)
}

/// How long that silence has to be: the hold, with what maintenance may have granted that boot (P13).
pub(crate) fn reboot_hold_ms(state: &State, runner: &RunnerRecord) -> u64 {
    match runner.marks.boot {
        Some(boot) => runner.hold_ms.saturating_add(boot.widened_ms),
        None => hold_ms(state, runner).max(runner.hold_ms),
    }
}

/// The current terms of a grant to a host (P5, P13).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantTerms {
    pub host_epoch: Epoch,
    pub ttl_ms: u64,
    /// `Unbounded`: the grant sets no deadline.
    pub bound: LeaseBound,
    /// Above 0 during maintenance: the lease and every hold are extended by this much.
    pub widen_ms: u64,
    /// The grant may lower deadlines, and `LeaseBounded` is due once a renewal reports that every shim enforces its own.
    pub lower: bool,
    /// The entry of the newest maintenance, 0 = none: `LeaseBounded` repeats it.
    pub maintenance: u64,
}

/// The terms of the host's lease; none for a host that holds no host epoch.
#[must_use]
pub fn grant_terms(state: &State, host: HostId) -> Option<GrantTerms> {
    let host = state.host(host).filter(|host| host.state != HostState::Removed)?;
    let HostLease { ttl_ms, bound, widened_ms } = host.lease;
    // Never more than the extension recorded in the row: that is what a fence will honour.
    let widen_ms = state.cluster().map_or(0, |cluster| cluster.widening(state.now())).min(widened_ms);
    let maintenance = state.cluster().and_then(|cluster| cluster.maintenance).map_or(0, |m| m.at);
    let over = widened_ms > 0 && widen_ms == 0;
    let lower = bound == LeaseBound::Bounding || (bound == LeaseBound::Bounded && over);
    Some(GrantTerms { host_epoch: host.host_epoch?, ttl_ms, bound, widen_ms, lower, maintenance })
}

/// P13: the lease of the only host is unbounded, and it has to be bounded again when it is no longer alone. Call after
/// the number of hosts changed.
pub(crate) fn follow_host_count(tx: &mut Tx<'_>) {
    let present = tx.state().hosts_present();
    // With more hosts no lease changes, and a scan for every joining host would add up.
    if present > 2 {
        return;
    }
    let hosts: Vec<_> = tx.state().hosts().filter(|host| host.state != HostState::Removed).cloned().collect();
    for host in hosts {
        let bound = match (present, host.lease.bound) {
            // After a fence its shims still hold the deadlines that the fence counts on.
            (1, _) if host.fenced.is_none() => LeaseBound::Unbounded,
            (2, LeaseBound::Unbounded) => LeaseBound::Bounding,
            (_, bound) => bound,
        };
        if bound != host.lease.bound {
            tx.put_host(HostRecord { lease: HostLease { bound, ..host.lease }, ..host });
        }
    }
}
