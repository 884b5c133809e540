//! Computes which runners of a silent host may be declared dead, after how long, and on what terms the leader grants a host's lease
//! (rules P5, P7, P9-P11, P13 in docs/protocol.md). The leader decides with these functions, and the commands check its decisions with
//! them.
//!
//! - A *lease* is how long a host counts as present after its last renewal.
//! - When its host loses contact, a `stop` runner stops and may start elsewhere. A `keep` runner runs on and is never replaced.
//! - A runner's *hold* is how long it may keep running while its host has no contact with the leader.
//! - A *fence* is the leader's declaration that runners on a silent host are dead and may start elsewhere. It *covers* those runners.
//! - A *shim* is the process on a host that supervises one runner and kills it at its deadline.
//! - The field `fence` of a host or runner is something else: the mechanism that contains a runner's processes. It is *strong* if killing
//!   the shim surely kills them all.
//! - A host's lease is `Bounded` if its shims have deadlines, `Unbounded` if they have none, and `Bounding` while they are getting them.
//! - An *epoch* is one start of a runner. A *host epoch* is the period from a host's admission until it reboots or is fenced.
//! - *Maintenance* is an announced absence of the nodes, during which leases and holds are extended (*widened*).

use std::collections::BTreeSet;

use crate::command::VERSION_6;
use crate::host::{Fence, HostLease, HostRecord, HostState, LeaseBound};
use crate::id::{Epoch, HostId, RunnerId};
use crate::runner::{Lost, OnDisconnect, RunnerRecord, RunnerSpec, RunnerState};
use crate::state::State;
use crate::tx::Tx;

/// The leader waits one percent longer than a lease or hold lasts, because its clock may run that much fast. Likewise the host stops one
/// percent early, because its clock may run slow (rules P5, P7).
const WAIT_PERCENT: u64 = 101;

/// Whether a host's silence of `waited_ms`, by the leader's clock, has outlasted a hold of `hold_ms`.
#[must_use]
pub const fn waited_enough(hold_ms: u64, waited_ms: u64) -> bool {
    waited_ms.saturating_mul(100) >= hold_ms.saturating_mul(WAIT_PERCENT)
}

/// The disconnect policy that a runner gets when it is placed on this host (rule P9). It is `keep` if the host cannot guarantee to kill the
/// runner (rule P11).
pub(crate) fn placed_policy(spec: &RunnerSpec, host: &HostRecord) -> OnDisconnect {
    if host.fence.is_strong() { spec.on_disconnect } else { OnDisconnect::Keep }
}

/// The hold that a runner gets when it is placed: the requested one or the cluster's default, but at least one lease and at most the
/// cluster's maximum (rule P9).
pub(crate) fn placed_hold(state: &State, spec: &RunnerSpec) -> u64 {
    let Some(lease) = state.cluster().map(|cluster| cluster.lease) else { return 0 };
    let wanted = if spec.hold_ms == 0 { lease.hold_ms } else { spec.hold_ms };
    wanted.min(lease.hold_max_ms).max(lease.ttl_ms)
}

/// The policy that decides whether a fence may cover the runner now. It is `keep` if the host's shims may have no deadline (rule P13), if
/// the `fence` mechanism is not strong (rule P11), or if the host has not sent its list of runners since a restore (rule P30).
/// Otherwise it is `stop` until the runner is first reported running (rule P10), and then the runner's own policy.
#[must_use]
pub fn effective_policy(state: &State, runner: &RunnerRecord) -> OnDisconnect {
    let host = runner.host.and_then(|id| state.host(id));
    let host_can_be_fenced = host.is_some_and(|host| {
        host.lease.bound == LeaseBound::Bounded && host.fence.is_strong() && !host.unlisted
    });
    // The host reports a mechanism for each runner too, which can be weaker than the one that it reported on connecting.
    let can_be_fenced = host_can_be_fenced && runner.fence != Fence::Weak;
    match (can_be_fenced, runner.state) {
        (false, _) => OnDisconnect::Keep,
        (true, RunnerState::Starting) => OnDisconnect::Stop,
        (true, _) => runner.on_disconnect,
    }
}

/// How long the runner may keep running without contact: its hold, or one lease until it is reported running (rule P10), plus any extension
/// from maintenance (rule P13). It is 0 for a runner without a host.
#[must_use]
pub fn hold_ms(state: &State, runner: &RunnerRecord) -> u64 {
    let Some(host) = runner.host.and_then(|id| state.host(id)) else { return 0 };
    let own = if runner.state == RunnerState::Starting { host.lease.ttl_ms } else { runner.hold_ms };
    own.saturating_add(host.lease.widened_ms)
}

/// Whether any runner would stop on its own if no more leases were granted (rule P13).
#[must_use]
pub fn any_finite_hold(state: &State) -> bool {
    // `Bounding` counts too, because some of that host's shims already have deadlines.
    let has_deadlines = |host: &&HostRecord| {
        host.host_epoch.is_some() && host.lease.bound != LeaseBound::Unbounded && host.fence.is_strong()
    };
    let would_stop = |runner: &RunnerRecord| {
        let starting = runner.state == RunnerState::Starting;
        runner.is_live()
            && runner.fence != Fence::Weak
            && (starting || runner.on_disconnect == OnDisconnect::Stop)
    };
    state.hosts().filter(has_deadlines).any(|host| state.runners_on(host.id).any(would_stop))
}

/// A runner that may be declared dead once its host has been silent for long enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverable {
    pub runner: RunnerId,
    pub epoch: Epoch,
    /// The required silence is 1.01 times this: see [`waited_enough`].
    pub hold_ms: u64,
}

/// The runners that a fence of the host may cover, and after which hold (rule P7). Empty if none may be fenced.
#[must_use]
pub fn coverable(state: &State, host: HostId) -> Vec<Coverable> {
    let is_coverable = |runner: &&RunnerRecord| why_not_coverable(state, runner).is_none();
    to_coverable(state, state.runners_on(host).filter(is_coverable))
}

/// The runners that wait for a reboot of the host to be confirmed (rule P8). A new boot id may come from a clone of the machine, so only
/// the silence of the earlier boot proves that they have ended.
#[must_use]
pub fn reboot_waiting(state: &State, host: HostId) -> Vec<Coverable> {
    to_coverable(state, state.runners_on(host).filter(|runner| waits_for_reboot(state, runner)))
}

/// The runners that count as ended once the boot with host epoch `old` has been silent for long enough.
#[must_use]
pub fn waiting_for_boot(state: &State, host: HostId, old: Epoch) -> Vec<Coverable> {
    let Some(host) = state.host(host) else { return Vec::new() };
    let waiting = state.runners_on(host.id).filter(|runner| earlier_boot(state, runner) == Some(old));
    to_coverable(state, waiting.filter(|runner| !may_run_on_clone(host, runner)))
}

/// Whether the runner may still run on the other machine of a cloned host. That machine has no lease, so its `stop` runners have stopped,
/// but its `keep` runners have not (rule P8).
pub(crate) fn may_run_on_clone(host: &HostRecord, runner: &RunnerRecord) -> bool {
    host.cloned && runner.on_disconnect == OnDisconnect::Keep
}

/// The host epochs of the earlier boots whose silence some runner waits for, without duplicates.
#[must_use]
pub fn earlier_boots(state: &State, host: &HostRecord) -> Vec<Epoch> {
    // No runner waits unless `rebooted` is set, so skip the scan.
    if host.rebooted.is_none() {
        return Vec::new();
    }
    let boots = state.runners_on(host.id).filter_map(|runner| earlier_boot(state, runner));
    boots.collect::<BTreeSet<_>>().into_iter().collect()
}

fn to_coverable<'a>(state: &State, runners: impl Iterator<Item = &'a RunnerRecord>) -> Vec<Coverable> {
    let entry = |runner: &RunnerRecord| {
        // `marks.boot` is set while the runner waits for the silence of an earlier boot of its host.
        let hold_ms = match (runner.marks.boot, runner.lost) {
            (Some(_), _) => reboot_hold_ms(state, runner),
            // The earlier boot may have given the runner its full hold, even if it was never reported running.
            (None, Some(Lost::HostRebooted)) => runner.hold_ms.max(hold_ms(state, runner)),
            (None, _) => hold_ms(state, runner),
        };
        Some(Coverable { runner: runner.id, epoch: runner.epoch?, hold_ms })
    };
    runners.filter_map(entry).collect()
}

/// Why a fence may not cover a runner that occupies a host; none if it may.
pub(crate) fn why_not_coverable(state: &State, runner: &RunnerRecord) -> Option<&'static str> {
    if runner.occupies().is_none() {
        return Some("has_ended");
    }
    if waits_for_reboot(state, runner) {
        return Some("host_rebooted");
    }
    // The host has reported processes that it could not kill, so a deadline does not end them either (rule P15).
    if runner.exit.as_ref().is_some_and(|exit| !exit.leftovers.is_empty()) {
        return Some("leftovers");
    }
    (effective_policy(state, runner) == OnDisconnect::Keep).then_some("keep")
}

/// Whether the reboot of its host is so far the only evidence of the runner's end (rule P8).
pub(crate) fn waits_for_reboot(state: &State, runner: &RunnerRecord) -> bool {
    earlier_boot(state, runner).is_some()
}

/// The host epoch of the boot whose silence the runner waits for (rule P8). That is the boot under which it ran, however many have
/// followed. Before cluster version 6 it is the host's second newest boot.
pub(crate) fn earlier_boot(state: &State, runner: &RunnerRecord) -> Option<Epoch> {
    if state.is_at(VERSION_6) {
        return runner.marks.boot.map(|boot| boot.host_epoch);
    }
    let reboot = runner.host.and_then(|id| state.host(id)).and_then(|host| host.rebooted)?;
    // `reboot.at` is the log position of the reboot, and `reboot.old` is the host epoch before it. A runner that is not
    // `settled` has ended without proof that its processes are gone.
    let waits = runner.lost == Some(Lost::HostRebooted) || !runner.settled;
    (runner.epoch < Some(reboot.at) && waits).then_some(reboot.old)
}

/// How long the earlier boot must be silent: the runner's hold, plus any extension that this boot may have received during maintenance
/// (rule P13).
pub(crate) fn reboot_hold_ms(state: &State, runner: &RunnerRecord) -> u64 {
    match runner.marks.boot {
        Some(boot) => runner.hold_ms.saturating_add(boot.widened_ms),
        None => hold_ms(state, runner).max(runner.hold_ms),
    }
}

/// The terms on which the leader currently grants a host's lease (rules P5, P13).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantTerms {
    pub host_epoch: Epoch,
    pub ttl_ms: u64,
    /// With `Unbounded`, the grant sets no deadline.
    pub bound: LeaseBound,
    /// Above 0 during maintenance: the lease and every hold are extended by this much.
    pub widen_ms: u64,
    /// Whether the host must shorten its deadlines to the normal length. The leader proposes the command `LeaseBounded` once a renewal
    /// confirms that every shim has done so.
    pub lower: bool,
    /// The log index at which the newest maintenance began, or 0. `LeaseBounded` carries it, so that an outdated confirmation is refused.
    pub maintenance: u64,
}

/// The terms of the host's lease; none for a host that holds no host epoch.
#[must_use]
pub fn grant_terms(state: &State, host: HostId) -> Option<GrantTerms> {
    let host = state.host(host).filter(|host| host.state != HostState::Removed)?;
    let HostLease { ttl_ms, bound, widened_ms } = host.lease;
    // Never grant more than the extension in the host's row, because a fence waits only that long.
    let widen_ms =
        state.cluster().map_or(0, |cluster| cluster.maintenance_extension_ms(state.now())).min(widened_ms);
    let maintenance = state.cluster().and_then(|cluster| cluster.maintenance).map_or(0, |m| m.at);
    let extension_expired = widened_ms > 0 && widen_ms == 0;
    let lower = bound == LeaseBound::Bounding || (bound == LeaseBound::Bounded && extension_expired);
    Some(GrantTerms { host_epoch: host.host_epoch?, ttl_ms, bound, widen_ms, lower, maintenance })
}

/// Updates the leases after the number of hosts has changed. The only host of a cluster needs no deadlines, since its runners could move
/// nowhere; it needs them again when a second host joins (rule P13).
pub(crate) fn update_sole_host_lease(tx: &mut Tx<'_>) {
    let present = tx.state().hosts_present();
    // With more than two hosts no lease changes, and scanning all hosts at every join would be slow.
    if present > 2 {
        return;
    }
    let hosts: Vec<_> = tx.state().hosts().filter(|host| host.state != HostState::Removed).cloned().collect();
    for host in hosts {
        let bound = match (present, host.lease.bound) {
            // A fenced host keeps its deadlines, because later fences rely on them.
            (1, _) if host.fenced.is_none() => LeaseBound::Unbounded,
            (2, LeaseBound::Unbounded) => LeaseBound::Bounding,
            (_, bound) => bound,
        };
        if bound != host.lease.bound {
            tx.put_host(HostRecord { lease: HostLease { bound, ..host.lease }, ..host });
        }
    }
}
