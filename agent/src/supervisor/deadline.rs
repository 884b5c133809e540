//! Computes each runner's *deadline*: the time at which it must be dead unless the host hears from the Raft leader again.
//!
//! The host agent periodically renews the host's lease. The leader answers each renewal with a *grant*, and deadlines are counted
//! from the newest grant. Without contact with the leader, a runner with the policy `stop` is stopped after its hold, and one
//! with the policy `keep` keeps running. The runner's shim enforces the deadline.
//!
//! Grants normally only *raise* deadlines (move them later). In two cases, a grant allows more than the normal hold: cluster
//! maintenance extends all holds, and the runners in a single-host cluster have no deadlines at all. When the
//! maintenance ends, or a second host joins, the leader sends a *bounding grant*. Such a grant *lowers* the deadlines to what the
//! normal hold allows.
//!
//! Grants are valid for one host epoch.
//!
//! [`Core`] is the state of the *supervisor*, the part of the agent that decides what to start and stop. The functions here do no
//! I/O: they add effects to `out`, and their caller executes those.

use std::fmt;

use stratavore_proto::v1;

use super::effect::Effect;
use super::entry::{DesiredState, Phase, RunnerEntry};
use super::{Core, Effects};
use crate::epoch::RunnerKey;

const NS_PER_MS: u64 = 1_000_000;

/// A runner must be dead once this percentage of its hold has passed. The leader waits for 101 % of the hold before it declares the
/// runner dead, so the scheme tolerates a drift of 1 % in both the host's clock and the leader's (rule P5 in docs/internals/protocol.md).
const USABLE_HOLD_PERCENT: u64 = 99;

/// A shim's deadline is raised only in steps of at least `hold / STEP_DIVISOR`, which saves messages. With a hold of 120 s the
/// step is 7.5 s. If the lease is renewed every 2 s, only every fourth deadline is sent, and a runner dies at most 7.5 s early.
const STEP_DIVISOR: u64 = 16;

/// A runner is started only if more than this time remains until its deadline, in ns. A shim normally starts within milliseconds,
/// but without a margin a slow shim would be killed before its first report. A fresh grant always leaves enough time: even the
/// shortest configurable lease is longer than one renewal period plus this margin.
const START_MARGIN_NS: u64 = 500_000_000;

/// The `fence` field of a runner's status report names the mechanism that kills the runner's processes when its shim dies. This
/// value means that the host has no such mechanism, so its runners count as `keep` (rule P11).
const FENCE_WEAK: &str = "weak";

/// The time at which a runner must be dead, in ns of CLOCK_BOOTTIME, or [`Deadline::NEVER`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(u64);

impl Deadline {
    /// No deadline: the runner keeps running even without contact with the leader.
    pub const NEVER: Self = Self(u64::MAX);

    /// The deadline at `ns` nanoseconds of CLOCK_BOOTTIME.
    #[must_use]
    pub const fn at(ns: u64) -> Self {
        Self(ns)
    }

    /// Reads a deadline as it is sent on the shim's socket, where 0 means never.
    #[must_use]
    pub const fn from_wire(ns: u64) -> Self {
        if ns == 0 { Self::NEVER } else { Self(ns) }
    }

    /// The inverse of [`Deadline::from_wire`].
    #[must_use]
    pub const fn to_wire(self) -> u64 {
        if self.0 == u64::MAX { 0 } else { self.0 }
    }

    /// Whether this is an actual time, not [`Deadline::NEVER`].
    #[must_use]
    pub const fn is_finite(self) -> bool {
        self.0 != u64::MAX
    }

    /// The deadline in ns of CLOCK_BOOTTIME; `u64::MAX` for never.
    #[must_use]
    pub const fn ns(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Deadline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_finite() { write!(f, "{} ms", self.0 / NS_PER_MS) } else { f.write_str("never") }
    }
}

/// What a runner does when its host loses contact with the leader: it keeps running (`keep`), or stops after `hold_ms`. The
/// cluster decides this once, when it assigns the runner to a host (rule P9).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DisconnectPolicy {
    pub keep: bool,
    pub hold_ms: u64,
}

impl DisconnectPolicy {
    /// Reads the policy from a start request.
    #[must_use]
    pub const fn from_start_request(start: &v1::RunnerStart) -> Self {
        Self { keep: start.keep, hold_ms: start.hold_ms }
    }
}

/// The deadline and the policy that a shim reports having.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadlineAndPolicy {
    pub deadline: Deadline,
    pub policy: DisconnectPolicy,
}

/// The newest grant of the current host epoch.
///
/// A grant can extend the holds, through `hold_extension_ns` or `unbounded`. Grants can arrive out of order, so a late one might
/// still carry an extension that a bounding grant has ended. The agent therefore sets these two fields to 0 and `false` if this
/// grant answers a renewal that was sent before the latest bounding grant arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcceptedGrant {
    /// When the agent sent the renewal that this grant answers, in ns of CLOCK_BOOTTIME. Deadlines are counted from this time.
    pub renewal_sent_ns: u64,
    /// The length of the host's lease.
    pub lease_ns: u64,
    /// By how much maintenance extends every hold (rule P13); 0 outside maintenance.
    pub hold_extension_ns: u64,
    /// Whether the grant sets no deadlines, because this is the cluster's only host (rule P13).
    pub unbounded: bool,
}

impl AcceptedGrant {
    /// The deadline that this grant gives one runner (rule P5). `acknowledged` says whether the runner's first `running` report
    /// is committed. Until then the runner counts as `stop`, with the length of the lease as its hold (rule P10).
    #[must_use]
    pub fn deadline(&self, policy: DisconnectPolicy, acknowledged: bool) -> Deadline {
        if self.unbounded || (policy.keep && acknowledged) {
            return Deadline::NEVER;
        }
        let hold_ns = if acknowledged { hold_ns(policy, self.lease_ns) } else { self.lease_ns };
        let lifetime_ns = hold_ns.saturating_add(self.hold_extension_ns) / 100 * USABLE_HOLD_PERCENT;
        Deadline(self.renewal_sent_ns.saturating_add(lifetime_ns))
    }

    /// The deadline that a new runner starts with (rule P10).
    #[must_use]
    pub fn first_deadline(&self, policy: DisconnectPolicy) -> Deadline {
        let acknowledged = false;
        self.deadline(policy, acknowledged)
    }
}

/// The runner's hold in ns, but at least the length of the lease: the leader never declares a runner dead sooner than that.
fn hold_ns(policy: DisconnectPolicy, lease_ns: u64) -> u64 {
    policy.hold_ms.saturating_mul(NS_PER_MS).max(lease_ns)
}

/// What the supervisor knows about the deadline of one runner.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeadlineState {
    /// `None` until the start request or the shim has supplied the policy.
    pub(super) policy: Option<DisconnectPolicy>,
    /// Whether the cluster has committed the runner's first `running` report.
    pub(super) acknowledged: bool,
    /// The revision number of the first `running` report that this agent process saw.
    running_rev: Option<u64>,
    /// The deadline that the shim should have; only a bounding grant lowers it.
    target: Option<Deadline>,
    /// The deadline that was last sent to the shim.
    sent: Option<Deadline>,
    /// The deadline that the shim last reported having.
    confirmed: Option<Deadline>,
}

impl DeadlineState {
    /// The state for a runner whose start has been requested, but whose shim is not started yet: it has a policy and no deadline.
    pub(super) const fn with_policy(policy: DisconnectPolicy) -> Self {
        Self {
            policy: Some(policy),
            acknowledged: false,
            running_rev: None,
            target: None,
            sent: None,
            confirmed: None,
        }
    }

    /// Records that the shim is being started with `deadline`.
    pub(super) const fn record_start(&mut self, deadline: Deadline) {
        self.target = Some(deadline);
        self.sent = Some(deadline);
        self.confirmed = None;
    }

    /// Whether the runner needs no deadline, or its shim has confirmed a finite one that is no later than the target (rule P13).
    fn is_bounded(&self) -> bool {
        match (self.policy, self.target, self.confirmed) {
            (Some(policy), ..) if policy.keep && self.acknowledged => true,
            (Some(_), Some(target), Some(confirmed)) => confirmed.is_finite() && confirmed <= target,
            _ => false,
        }
    }

    /// Whether to send `target` to the shim now. That is so if no deadline was sent yet, or if `target` is at least one step
    /// later than the last deadline that was sent (see [`STEP_DIVISOR`]).
    fn is_worth_sending(&self, target: Deadline, lease_ns: u64) -> bool {
        let Some(sent) = self.sent else { return true };
        // A step size applies only between two finite deadlines. A change to `NEVER` is always sent.
        if target <= sent || !target.is_finite() {
            return target > sent;
        }
        let hold_ns = match self.policy {
            Some(policy) if self.acknowledged => hold_ns(policy, lease_ns),
            _ => lease_ns,
        };
        target.0 - sent.0 >= hold_ns / STEP_DIVISOR
    }
}

impl Core {
    /// Whether a new deadline may thaw this runner, should its shim have frozen it (rule P31). A grant shows that no fence covers the
    /// runner. The rest of the proof is that the cluster still wants it here, and that no restore has lost a fence.
    #[must_use]
    pub fn may_thaw(&self, key: &RunnerKey) -> bool {
        let is_wanted = |entry: &RunnerEntry| {
            matches!(entry.desired_state, DesiredState::Run | DesiredState::Stop { force: false, .. })
        };
        self.runners.get(key).is_some_and(is_wanted)
            && self.partial_desired_list.is_none()
            && key.epoch().incarnation == self.seen.incarnation
    }
}

/// Raises every deadline to what `grant` allows; never lowers one.
pub(super) fn raise_all_deadlines(core: &mut Core, grant: &AcceptedGrant, out: &mut Effects) {
    for (key, entry) in &mut core.runners {
        raise(key, entry, grant, out);
    }
}

fn raise(key: &RunnerKey, entry: &mut RunnerEntry, grant: &AcceptedGrant, out: &mut Effects) {
    let Some(deadline) = granted_deadline(entry, grant) else { return };
    let deadline_state = &mut entry.deadline_state;
    let target = deadline_state.target.map_or(deadline, |target| target.max(deadline));
    deadline_state.target = Some(target);
    if deadline_state.is_worth_sending(target, grant.lease_ns) {
        deadline_state.sent = Some(target);
        out.push(Effect::SetDeadline { key: key.clone(), deadline: target, lower: false });
    }
}

/// Applies a bounding grant to every runner. Only such a grant lowers a deadline (rule P13).
pub(super) fn apply_bounding_grant(core: &mut Core, grant: &AcceptedGrant, out: &mut Effects) {
    for (key, entry) in &mut core.runners {
        if entry.phase == Phase::Starting {
            // The shim is still starting, possibly with a later deadline from an earlier grant. `on_deadline_reported` lowers that
            // deadline as soon as the shim answers; until then `is_bounded` is false for this runner.
            entry.deadline_state.target =
                entry.deadline_state.policy.map(|policy| grant.first_deadline(policy));
            continue;
        }
        let Some(deadline) = granted_deadline(entry, grant) else { continue };
        let deadline_state = &mut entry.deadline_state;
        let lower = deadline_state.sent.is_none_or(|sent| deadline < sent)
            || deadline_state.confirmed.is_none_or(|confirmed| deadline < confirmed);
        deadline_state.target = Some(deadline);
        if lower || deadline_state.is_worth_sending(deadline, grant.lease_ns) {
            deadline_state.sent = Some(deadline);
            out.push(Effect::SetDeadline { key: key.clone(), deadline, lower });
        }
    }
}

/// The deadline that `grant` gives this runner; `None` if it has no live shim, or while its policy is unknown.
fn granted_deadline(entry: &RunnerEntry, grant: &AcceptedGrant) -> Option<Deadline> {
    if entry.phase != Phase::Live {
        return None;
    }
    let policy = entry.deadline_state.policy?;
    // Two more kinds of runner count as `keep`. One is an orphaned runner (rule P14). The other is a runner whose processes might
    // outlive its shim (rule P11).
    let keep = policy.keep || entry.orphaned || entry.report.fence == FENCE_WEAK;
    Some(
        grant.deadline(
            DisconnectPolicy { keep, ..policy },
            entry.deadline_state.acknowledged || entry.orphaned,
        ),
    )
}

/// The hold of a live runner to which bounding grants give a deadline, or else 0. A restored cluster learns it from the hello (rule P14).
pub(super) fn stops_after_ms(entry: &RunnerEntry) -> u64 {
    let has_deadline = entry.phase == Phase::Live && !entry.orphaned && entry.report.fence != FENCE_WEAK;
    entry
        .deadline_state
        .policy
        .filter(|policy| has_deadline && !policy.keep)
        .map_or(0, |policy| policy.hold_ms)
}

/// Whether every runner that might be running either has a confirmed, finite deadline or counts as `keep` and needs none (rule
/// P13). Once that is so, the agent confirms to the leader that the bounding grant has taken effect.
pub(super) fn are_all_bounded(core: &Core) -> bool {
    let mut running = core.runners.values().filter(|entry| entry.might_be_running());
    running
        .all(|entry| entry.orphaned || entry.report.fence == FENCE_WEAK || entry.deadline_state.is_bounded())
}

/// The deadline to start a runner with (rule P10). `None` if it must not start now: the request names a host epoch other than the
/// current one, there is no grant yet, or the newest grant leaves too little time.
pub(super) fn start_deadline(core: &Core, start: &v1::RunnerStart) -> Option<Deadline> {
    let requested_epoch = start.host_epoch.as_ref().map(crate::epoch::Epoch::from);
    if requested_epoch.is_some() && requested_epoch != core.lease.host_epoch {
        return None;
    }
    let deadline = core.lease.newest_grant?.first_deadline(DisconnectPolicy::from_start_request(start));
    let grace_ns = start.kill_grace_ms.saturating_mul(NS_PER_MS);
    // The leader can allow an idle host, which has no runners, to renew less often, so its newest grant might be old. On such a
    // host, the time left must cover two renewal periods plus the runner's grace period for stopping.
    let idle_margin_ns =
        core.lease.idle_start_margin_ns().map_or(0, |margin_ns| margin_ns.saturating_add(grace_ns));
    (deadline.ns() > core.lease.now_ns.saturating_add(START_MARGIN_NS.max(idle_margin_ns)))
        .then_some(deadline)
}

/// Handles a shim's report of its deadline and policy. The report comes when the agent takes over a running shim, or in answer to
/// [`Effect::SetDeadline`]. `reported` is `None` if the shim did not answer.
pub(super) fn on_deadline_reported(
    core: &mut Core,
    key: &RunnerKey,
    reported: Option<DeadlineAndPolicy>,
    out: &mut Effects,
) {
    let is_bounding_grant_in_force = core.lease.is_bounding();
    let Some(entry) = core.runners.get_mut(key) else { return };
    let deadline_state = &mut entry.deadline_state;
    let Some(reported) = reported else {
        // Assume that the deadline did not arrive, so that the next grant sends it again.
        deadline_state.sent = deadline_state.confirmed;
        return;
    };
    deadline_state.confirmed = Some(reported.deadline);
    deadline_state.policy.get_or_insert(reported.policy);
    match deadline_state.target {
        // The shim's deadline is later than the bounding grant allows, because the shim's start began before that grant was
        // applied.
        Some(target) if is_bounding_grant_in_force && reported.deadline > target => {
            deadline_state.sent = Some(target);
            out.push(Effect::SetDeadline { key: key.clone(), deadline: target, lower: true });
        }
        // The shim's deadline is earlier than the target. Record it as the last one sent, so that the target is sent again.
        Some(target) if reported.deadline < target => deadline_state.sent = Some(reported.deadline),
        Some(target) => deadline_state.target = Some(target.max(reported.deadline)),
        None => {
            (deadline_state.target, deadline_state.sent) = (Some(reported.deadline), Some(reported.deadline))
        }
    }
    if let Some(grant) = core.lease.newest_grant {
        raise_one(core, key, &grant, out);
    }
}

/// Records the revision of the first `running` report. Until the cluster acknowledges that report, even a `keep` runner has a
/// deadline.
pub(super) fn record_first_running_report(entry: &mut RunnerEntry) {
    if entry.phase == Phase::Live && entry.deadline_state.running_rev.is_none() {
        entry.deadline_state.running_rev = Some(entry.report.rev);
    }
}

/// Handles the cluster's acknowledgement that it has committed the reports about `key` up to revision `rev`.
pub(super) fn on_acknowledged(core: &mut Core, key: &RunnerKey, rev: u64, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    let deadline_state = &mut entry.deadline_state;
    if deadline_state.acknowledged || deadline_state.running_rev.is_none_or(|running| rev < running) {
        return;
    }
    deadline_state.acknowledged = true;
    let is_keep = deadline_state.policy.is_some_and(|policy| policy.keep);
    if is_keep {
        // A `keep` runner has no deadline from now on, whether or not another grant arrives (rule P5).
        let (deadline, key) = (Deadline::NEVER, key.clone());
        (deadline_state.target, deadline_state.sent) = (Some(deadline), Some(deadline));
        out.push(Effect::SetDeadline { key, deadline, lower: false });
    } else if let Some(grant) = core.lease.newest_grant {
        raise_one(core, key, &grant, out);
    }
}

fn raise_one(core: &mut Core, key: &RunnerKey, grant: &AcceptedGrant, out: &mut Effects) {
    if let Some(entry) = core.runners.get_mut(key) {
        raise(key, entry, grant, out);
    }
}

#[cfg(test)]
mod tests {
    use super::super::world::{identity, runner_key};
    use super::super::{Inventory, blank_report, on_message};
    use super::*;
    use crate::epoch::Epoch;

    #[test]
    fn p31_only_a_complete_list_of_its_own_incarnation_that_wants_a_runner_lets_it_thaw() {
        use v1::Want::{Gone, Run, Stop};
        let key = runner_key(1, Epoch::new(1, 3));
        // The list's incarnation, whether more of it follows, the order, and whether that is forced.
        for (incarnation, more, want, force, expected) in [
            (1, false, Some(Run), false, true),
            (1, false, Some(Stop), false, true),
            (1, false, Some(Stop), true, false),
            (1, false, Some(Gone), false, false),
            (1, false, None, false, false),
            (1, true, None, false, false),
            (2, false, Some(Run), false, false),
            (2, false, None, false, false),
        ] {
            let reports = vec![blank_report(&key, v1::RunnerState::Running)];
            let mut core =
                Core::new(identity(), Inventory { seen: key.epoch(), reports, ..Inventory::default() });
            let order = want.map(|want| v1::DesiredRunner {
                runner: key.runner_id().into(),
                epoch: Some(key.epoch().into()),
                want: want.into(),
                force,
                ..Default::default()
            });
            let index = Some(Epoch::new(incarnation, 9).into());
            let desired = v1::Desired { index, runners: Vec::from_iter(order), full: true, more };
            on_message(&mut core, v1::node_message::Message::Desired(desired), 0, &mut Effects::new());
            assert_eq!(core.may_thaw(&key), expected, "{incarnation} {more} {want:?} {force}");
        }
    }
}
