//! Computes which runners of a silent host the leader is allowed to declare dead, how long it must wait first, and on what terms
//! it grants a host's lease (rules P5, P7, P9-P11, P13 in docs/internals/protocol.md). The leader makes its decisions with these functions.
//! The Raft commands that record those decisions call the same functions to check them.
//!
//! - A host counts as present while it has a *lease*, which it must keep renewing with the leader. A lease lasts `ttl_ms`.
//! - A `stop` runner's *hold* is how long it is allowed to keep running while its host has no contact with the leader.
//! - A *shim* is the process on a host that supervises one runner. It kills the runner at a *deadline*, when the hold runs out.
//! - A *fence* is the leader's declaration that certain runners on a silent host are dead. The fence *covers* those runners.
//! - A *kill mechanism*, such as a cgroup, is how a host kills a runner's processes. It is *strong* if killing the shim is
//!   certain to kill all those processes.
//! - A host's lease is `Bounded` if its shims have deadlines, `Unbounded` if they have none, and `Bounding` while the deadlines
//!   are being set.
//! - A *boot* is one run of a host's operating system. After a reboot, the *earlier boot* might still be running, because the new
//!   boot might really be a clone of the machine. The leader therefore waits until the earlier boot has been silent for a
//!   runner's hold before it treats that runner as ended (rule P8).

use std::collections::BTreeSet;

use crate::apply::tx::Tx;
use crate::host::{HostLease, HostRecord, HostState, KillMechanism, LeaseBound};
use crate::id::{Epoch, HostId, RunnerId};
use crate::migration::OldRule;
use crate::runner::{LostReason, OnDisconnect, RunnerRecord, RunnerSpec, RunnerState};
use crate::session::STEP_CHECKPOINTS_FEATURE;
use crate::state::State;

/// The leader waits one percent longer than a lease or hold lasts, because its clock might be up to one percent fast. Likewise
/// the host stops its runners one percent early, because the host's clock might be slow (rules P5, P7).
const WAIT_PERCENT: u64 = 101;
/// The feature of a host with a weak fence that puts each `stop` sandbox into a PID namespace.
const SANDBOX_FENCE_FEATURE: &str = "sandbox-fence";

/// Whether a host's silence of `waited_ms`, by the leader's clock, has outlasted a hold of `hold_ms`.
#[must_use]
pub const fn has_silence_outlasted(hold_ms: u64, waited_ms: u64) -> bool {
    waited_ms.saturating_mul(100) >= hold_ms.saturating_mul(WAIT_PERCENT)
}

/// The disconnect policy that a runner gets when it is placed on this host (rule P9). It is `keep` if the host cannot guarantee
/// to kill the runner (rule P11).
pub(crate) fn policy_at_placement(state: &State, runner: &RunnerRecord, host: &HostRecord) -> OnDisconnect {
    // Containers and Docker need set-uid helpers, which do not work in a user namespace.
    let gets_own_fence = !state.has_old_rule(OldRule::NoSandboxFence)
        && runner.spec.isolation == crate::Isolation::Sandbox
        && host.features.iter().any(|feature| feature == SANDBOX_FENCE_FEATURE)
        && state
            .project(&runner.project)
            .is_some_and(|project| !project.has_docker_at(runner.spec.isolation));
    if host.kill_mechanism.is_strong() || gets_own_fence {
        runner.spec.on_disconnect
    } else {
        OnDisconnect::Keep
    }
}

/// Whether the runner has a strong fence. On a weak host, that is known only once the runner has reported its own.
fn has_strong_fence(state: &State, host: &HostRecord, runner: &RunnerRecord) -> bool {
    let has_own = !state.has_old_rule(OldRule::NoSandboxFence)
        && runner.kill_mechanism == KillMechanism::PidNamespace
        && runner.on_disconnect == OnDisconnect::Stop
        && host.features.iter().any(|feature| feature == SANDBOX_FENCE_FEATURE);
    // A runner's kill mechanism can also be weaker than its host's.
    has_own || (host.kill_mechanism.is_strong() && runner.kill_mechanism != KillMechanism::Weak)
}

/// The hold that a runner gets when it is placed: the requested one or the cluster's default, but at least one lease and at most
/// the cluster's maximum (rule P9).
pub(crate) fn hold_at_placement(state: &State, spec: &RunnerSpec) -> u64 {
    let Some(lease) = state.cluster().map(|cluster| cluster.lease) else { return 0 };
    let wanted = if spec.hold_ms == 0 { lease.hold_ms } else { spec.hold_ms };
    wanted.min(lease.hold_max_ms).max(lease.ttl_ms)
}

/// The hold of an unattended task in a sandbox, if the leader offers one and the task would lose at most a step on this host (rule P9).
pub(crate) fn task_hold_at_placement(
    state: &State,
    spec: &RunnerSpec,
    host: &HostRecord,
    offered_ms: Option<u64>,
) -> Option<u64> {
    let lease = state.cluster()?.lease;
    let applies = spec.is_agent_task()
        && spec.unattended
        && spec.isolation.is_sandboxed()
        && spec.session.as_ref().is_some_and(|session| session.hold == crate::session::Hold::Default)
        && host.features.iter().any(|feature| feature == STEP_CHECKPOINTS_FEATURE);
    offered_ms.filter(|_| applies).map(|hold_ms| hold_ms.min(lease.hold_max_ms).max(lease.ttl_ms))
}

/// The disconnect policy that decides whether a fence is allowed to cover the runner now. It is `keep` in these cases:
///
/// - The host's shims might have no deadline (rule P13).
/// - The kill mechanism is not strong (rule P11).
/// - The host has not sent its list of runners since the cluster was restored from a backup (rule P30).
///
/// Otherwise it is `stop` until the runner is first reported running (rule P10), and the runner's own policy after that.
#[must_use]
pub fn effective_policy(state: &State, runner: &RunnerRecord) -> OnDisconnect {
    let host = runner.host.and_then(|id| state.host(id));
    match (host.is_some_and(|host| enforces_deadline(state, host, runner)), runner.state) {
        (false, _) => OnDisconnect::Keep,
        (true, RunnerState::Starting) => OnDisconnect::Stop,
        (true, _) => runner.on_disconnect,
    }
}

/// Whether the host is sure to end the runner at the deadline that its policy calls for.
pub(crate) fn enforces_deadline(state: &State, host: &HostRecord, runner: &RunnerRecord) -> bool {
    host.lease.bound == LeaseBound::Bounded
        && !host.is_runner_list_missing
        && has_strong_fence(state, host, runner)
}

/// How long the runner is allowed to keep running after its host has lost contact with the leader. That is the length of one
/// lease until the runner is reported running (rule P10), and the runner's hold after that. Any extension from maintenance is
/// added (rule P13). The result is 0 for a runner without a host.
#[must_use]
pub fn effective_hold_ms(state: &State, runner: &RunnerRecord) -> u64 {
    let Some(host) = runner.host.and_then(|id| state.host(id)) else { return 0 };
    let base_ms = if runner.state == RunnerState::Starting { host.lease.ttl_ms } else { runner.hold_ms };
    base_ms.saturating_add(host.lease.max_extension_ms)
}

/// Whether any runner would stop on its own if no more leases were granted (rule P13).
#[must_use]
pub fn would_any_runner_stop(state: &State) -> bool {
    // `Bounding` counts too, because some of that host's shims already have deadlines.
    let has_deadlines =
        |host: &&HostRecord| host.host_epoch.is_some() && host.lease.bound != LeaseBound::Unbounded;
    let would_stop = |runner: &RunnerRecord| {
        let starting = runner.state == RunnerState::Starting;
        runner.is_live() && (starting || runner.on_disconnect == OnDisconnect::Stop)
    };
    state.hosts().filter(has_deadlines).any(|host| {
        state.runners_on(host.id).filter(|runner| has_strong_fence(state, host, runner)).any(would_stop)
    })
}

/// A runner that can be declared dead once its host has been silent for long enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverable {
    pub runner: RunnerId,
    pub epoch: Epoch,
    /// The required silence is 1.01 times this: see [`has_silence_outlasted`].
    pub hold_ms: u64,
}

/// The runners that a fence of the host is allowed to cover, each with the hold that must pass first (rule P7).
#[must_use]
pub fn coverable_runners(state: &State, host: HostId) -> Vec<Coverable> {
    let is_coverable = |runner: &&RunnerRecord| why_not_fenceable(state, runner).is_none();
    to_coverable(state, state.runners_on(host).filter(is_coverable))
}

/// The runners that were started in any earlier boot of the host, and that count as ended only once that boot has been silent for
/// long enough (rule P8).
#[must_use]
pub fn runners_of_earlier_boots(state: &State, host: HostId) -> Vec<Coverable> {
    let belongs_to_earlier_boot = |runner: &&RunnerRecord| awaits_reboot_confirmation(state, runner);
    to_coverable(state, state.runners_on(host).filter(belongs_to_earlier_boot))
}

/// The runners that count as ended once the earlier boot with host epoch `boot_epoch` has been silent for long enough.
#[must_use]
pub fn runners_of_boot(state: &State, host: HostId, boot_epoch: Epoch) -> Vec<Coverable> {
    let Some(host) = state.host(host) else { return Vec::new() };
    let waiting =
        state.runners_on(host.id).filter(|runner| earlier_boot_epoch(state, runner) == Some(boot_epoch));
    to_coverable(state, waiting.filter(|runner| !might_run_on_clone(host, runner)))
}

/// Whether the runner might still be running on a clone of its host. `host.cloned` means that two machines have connected under
/// this host's identity. Only one of them has the lease. On the other machine the runners with a deadline have therefore stopped,
/// but the others have not (rule P8).
#[must_use]
pub fn might_run_on_clone(host: &HostRecord, runner: &RunnerRecord) -> bool {
    let might_lack_deadline = runner.run_details.boot.is_some_and(|boot| boot.might_lack_deadline);
    host.cloned && (runner.on_disconnect == OnDisconnect::Keep || might_lack_deadline)
}

/// The host epochs of the earlier boots that have runners which do not count as ended yet. The list has no duplicates.
#[must_use]
pub fn earlier_boot_epochs(state: &State, host: &HostRecord) -> Vec<Epoch> {
    // `rebooted` stays set for as long as the host has such runners. So if it is not set, there is nothing to find.
    if host.rebooted.is_none() {
        return Vec::new();
    }
    let boots = state.runners_on(host.id).filter_map(|runner| earlier_boot_epoch(state, runner));
    boots.collect::<BTreeSet<_>>().into_iter().collect()
}

fn to_coverable<'a>(state: &State, runners: impl Iterator<Item = &'a RunnerRecord>) -> Vec<Coverable> {
    let entry = |runner: &RunnerRecord| {
        // `run_details.boot` is set while the runner belongs to an earlier boot that has not yet been silent for long enough.
        let hold_ms = match (runner.run_details.boot, runner.lost) {
            (Some(_), _) => reboot_hold_ms(state, runner),
            // A runner that was lost in a reboot might have no `run_details.boot`. Wait at least for the runner's
            // own hold, even if the runner was never reported running. Its shim in the earlier boot might already have had a
            // deadline based on that hold.
            (None, Some(LostReason::HostRebooted)) => runner.hold_ms.max(effective_hold_ms(state, runner)),
            (None, _) => effective_hold_ms(state, runner),
        };
        Some(Coverable { runner: runner.id, epoch: runner.epoch?, hold_ms })
    };
    runners.filter_map(entry).collect()
}

/// The reason why a fence is not allowed to cover the runner, or `None` if a fence is allowed to.
pub(crate) fn why_not_fenceable(state: &State, runner: &RunnerRecord) -> Option<&'static str> {
    if runner.occupied_host().is_none() {
        return Some("has_ended");
    }
    if awaits_reboot_confirmation(state, runner) {
        return Some("host_rebooted");
    }
    // The host has reported processes that it could not kill, so a deadline does not end them either (rule P15).
    if runner.exit.as_ref().is_some_and(|exit| !exit.leftovers.is_empty()) {
        return Some("leftovers");
    }
    (effective_policy(state, runner) == OnDisconnect::Keep).then_some("keep")
}

/// Whether the runner's host has reported a reboot, but the earlier boot has not yet been silent for long enough to confirm that
/// the runner has ended (rule P8).
pub(crate) fn awaits_reboot_confirmation(state: &State, runner: &RunnerRecord) -> bool {
    earlier_boot_epoch(state, runner).is_some()
}

/// The host epoch of the earlier boot that must be silent before the runner counts as ended, if there is such a boot (rule P8).
/// That is the boot in which the runner ran, even if the host has rebooted several times since.
pub(crate) fn earlier_boot_epoch(state: &State, runner: &RunnerRecord) -> Option<Epoch> {
    if state.has_old_rule(OldRule::FirstHellos) {
        return crate::migration::first_hellos::earlier_boot_epoch(state, runner);
    }
    runner.run_details.boot.map(|boot| boot.host_epoch)
}

/// How long the earlier boot must be silent: the runner's hold, plus any extension that this boot might have received during
/// maintenance (rule P13). An unreported runner has a hold of one lease (rule P10), unless a restore might have lost its report.
pub(crate) fn reboot_hold_ms(state: &State, runner: &RunnerRecord) -> u64 {
    let is_unreported = !state.has_old_rule(OldRule::TrustedBoots)
        && runner.state == RunnerState::Starting
        && runner.epoch.is_some_and(|epoch| epoch.incarnation == state.incarnation());
    let lease_ms =
        runner.host.filter(|_| is_unreported).and_then(|id| state.host(id)).map(|host| host.lease.ttl_ms);
    match runner.run_details.boot {
        Some(boot) => lease_ms.unwrap_or(runner.hold_ms).saturating_add(boot.max_extension_ms),
        None => effective_hold_ms(state, runner).max(runner.hold_ms),
    }
}

/// The terms on which the leader currently grants a host's lease (rules P5, P13).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GrantTerms {
    pub host_epoch: Epoch,
    pub ttl_ms: u64,
    /// With `Unbounded`, the host's shims get no deadlines.
    pub bound: LeaseBound,
    /// Above 0 during maintenance: the lease and every hold are extended by this much.
    pub extension_ms: u64,
    /// Whether the host must set its deadlines to the normal length, even if that makes them earlier. This is needed while the
    /// lease is `Bounding`, and after maintenance. Once a renewal confirms that every shim has such a deadline, the leader
    /// records that with the Raft command `MarkLeaseBounded`.
    pub must_shorten_deadlines: bool,
    /// The Raft log index at which the newest maintenance began, or 0. `MarkLeaseBounded` includes this index, so that a confirmation
    /// from before a newer maintenance is refused.
    pub maintenance_index: u64,
}

/// The terms of the host's lease, or `None` if the host was removed or has no current host epoch.
#[must_use]
pub fn grant_terms(state: &State, host: HostId) -> Option<GrantTerms> {
    let host = state.host(host).filter(|host| host.state != HostState::Removed)?;
    let HostLease { ttl_ms, bound, max_extension_ms: recorded_extension_ms } = host.lease;
    // Never grant more than the extension in the host's record, because a fence adds only the recorded extension to its wait.
    let granted_extension_ms = state
        .cluster()
        .map_or(0, |cluster| cluster.maintenance_extension_ms(state.now()))
        .min(recorded_extension_ms);
    let maintenance_index =
        state.cluster().and_then(|cluster| cluster.maintenance).map_or(0, |m| m.begun_at_index);
    let extension_expired = recorded_extension_ms > 0 && granted_extension_ms == 0;
    let must_shorten_deadlines =
        bound == LeaseBound::Bounding || (bound == LeaseBound::Bounded && extension_expired);
    Some(GrantTerms {
        host_epoch: host.host_epoch?,
        ttl_ms,
        bound,
        extension_ms: granted_extension_ms,
        must_shorten_deadlines,
        maintenance_index,
    })
}

/// Whether the host's runners could start nowhere else. A pool can order another host, and its machines may vanish for good.
pub(crate) fn is_irreplaceable(state: &State, host: HostId) -> bool {
    state.registered_host_count() == 1 && !crate::pool::is_replaced_by_pool(state, host)
}

/// Updates the leases after the number of hosts has changed. If a cluster has only one host, that host needs no deadlines,
/// because its runners cannot be started anywhere else. The host needs deadlines again when a second host joins (rule P13).
pub(crate) fn update_sole_host_lease(tx: &mut Tx<'_>) {
    let host_count = tx.state().registered_host_count();
    // With more than two hosts no lease changes, and scanning all hosts at every join would be slow.
    if host_count > 2 {
        return;
    }
    let hosts: Vec<_> = tx.state().hosts().filter(|host| host.state != HostState::Removed).cloned().collect();
    for host in hosts {
        let bound = match (host_count, host.lease.bound) {
            (1, bound) if !is_irreplaceable(tx.state(), host.id) => bound,
            // The only host needs no deadlines, unless it is fenced. A fence covers only the runners whose holds have already run
            // out. The host's other `stop` runners are covered by later fences, which rely on those deadlines.
            (1, _) if host.ended_host_epoch.is_none() => LeaseBound::Unbounded,
            (2, LeaseBound::Unbounded) => LeaseBound::Bounding,
            (_, bound) => bound,
        };
        if bound != host.lease.bound {
            tx.put_host(HostRecord { lease: HostLease { bound, ..host.lease }, ..host });
        }
    }
}
