//! Computes each runner's deadline: the time at which it must be dead unless the host hears from the leader again.
//!
//! The agent renews the host's lease periodically, and the leader answers each renewal with a *grant*. Deadlines are counted from the
//! newest grant. Without contact with the leader, a `stop` runner is stopped after a time called its *hold*, and a `keep` runner keeps
//! running. The runner's *shim*, the process that owns its terminal, enforces the deadline.
//!
//! Grants normally only move deadlines later. The exception is a *bounding grant*, which shortens them to the normal hold after cluster
//! maintenance, or when the host is no longer the cluster's only one. Grants are valid for one *host epoch*, which lasts from the
//! host's admission until the leader declares its runners dead.
//!
//! [`Core`] is the state of the supervisor, and `out` collects the effects that its caller must execute.

use std::fmt;

use stratavore_proto::v1;

use super::effect::Effect;
use super::entry::{Phase, RunnerEntry};
use super::{Core, Effects};
use crate::epoch::RunnerKey;

const NS_PER_MS: u64 = 1_000_000;

/// The percentage of a hold that a runner may use. The leader waits 101 % before it declares the runner dead, so each of the two clocks
/// may drift by 1 % (rule P5 in docs/protocol.md).
const USED_PERCENT: u64 = 99;

/// A shim's deadline is raised only in steps of at least `hold / STEP_DIVISOR`. With a hold of 120 s that is 7.5 s: at a renewal every
/// 2 s, every fourth deadline is sent, and the runner dies at most 7.5 s earlier than it has to.
const STEP_DIVISOR: u64 = 16;

/// The least time that must remain until the deadline for a runner to be started, in ns. A shim starts within milliseconds; with too
/// little time a slow one would be killed before its first report. A fresh grant always leaves enough: even the shortest lease that a
/// cluster may configure exceeds one renewal period by more than this.
const START_MARGIN_NS: u64 = 500_000_000;

/// The `fence` field of a report names the mechanism that kills a runner's processes when its shim dies. This value means that the host
/// has no such mechanism, so its runners count as `keep` (rule P11).
const FENCE_WEAK: &str = "weak";

/// A time of CLOCK_BOOTTIME in ns at which a runner must be dead, or never.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(u64);

impl Deadline {
    /// No deadline: the runner keeps running without contact.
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

/// Whether a runner keeps running without contact, or else for how long. The cluster fixes this when it places the runner (rule P9).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DisconnectPolicy {
    pub keep: bool,
    pub hold_ms: u64,
}

impl DisconnectPolicy {
    /// Reads the policy from a start request.
    #[must_use]
    pub const fn of_start(start: &v1::RunnerStart) -> Self {
        Self { keep: start.keep, hold_ms: start.hold_ms }
    }
}

/// The deadline and the policy that a shim reports having.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShimLease {
    pub deadline: Deadline,
    pub terms: DisconnectPolicy,
}

/// The newest grant of the current host epoch, without any extension that a bounding grant has since cancelled.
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
    /// The deadline that this grant gives one runner (rule P5). `acknowledged` says whether the runner's first `running` report is
    /// committed. Until then the runner counts as `stop`, with the lease as its hold (rule P10).
    #[must_use]
    pub fn deadline(&self, terms: DisconnectPolicy, acknowledged: bool) -> Deadline {
        if self.unbounded || (terms.keep && acknowledged) {
            return Deadline::NEVER;
        }
        let hold_ns = if acknowledged { hold_ns(terms, self.lease_ns) } else { self.lease_ns };
        let lifetime_ns = hold_ns.saturating_add(self.hold_extension_ns) / 100 * USED_PERCENT;
        Deadline(self.renewal_sent_ns.saturating_add(lifetime_ns))
    }

    /// The deadline that a new runner starts with (rule P10).
    #[must_use]
    pub fn first_deadline(&self, terms: DisconnectPolicy) -> Deadline {
        let acknowledged = false;
        self.deadline(terms, acknowledged)
    }
}

/// The runner's hold in ns, but at least one lease: the leader never declares a runner dead sooner than that.
fn hold_ns(terms: DisconnectPolicy, lease_ns: u64) -> u64 {
    terms.hold_ms.saturating_mul(NS_PER_MS).max(lease_ns)
}

/// What the supervisor knows about the deadline of one runner.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RunnerLease {
    /// `None` until the start request or the shim has supplied the policy.
    pub(super) terms: Option<DisconnectPolicy>,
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

impl RunnerLease {
    /// The lease of a runner whose start has been requested, but whose shim is not started yet: it has a policy and no deadline.
    pub(super) const fn requested(terms: DisconnectPolicy) -> Self {
        Self {
            terms: Some(terms),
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
        match (self.terms, self.target, self.confirmed) {
            (Some(terms), ..) if terms.keep && self.acknowledged => true,
            (Some(_), Some(target), Some(confirmed)) => confirmed.is_finite() && confirmed <= target,
            _ => false,
        }
    }

    /// Whether to send `target` to the shim now: nothing was sent yet, or it is sufficiently later than what was (see
    /// [`STEP_DIVISOR`]).
    fn is_worth_sending(&self, target: Deadline, lease_ns: u64) -> bool {
        let Some(sent) = self.sent else { return true };
        // A step size applies only between two finite deadlines. A change to `NEVER` is always sent.
        if target <= sent || !target.is_finite() {
            return target > sent;
        }
        let hold_ns = match self.terms {
            Some(terms) if self.acknowledged => hold_ns(terms, lease_ns),
            _ => lease_ns,
        };
        target.0 - sent.0 >= hold_ns / STEP_DIVISOR
    }
}

/// Raises every deadline to what `granted` allows; never lowers one.
pub(super) fn raise_all(core: &mut Core, granted: &AcceptedGrant, out: &mut Effects) {
    for (key, entry) in &mut core.runners {
        raise(key, entry, granted, out);
    }
}

fn raise(key: &RunnerKey, entry: &mut RunnerEntry, granted: &AcceptedGrant, out: &mut Effects) {
    let Some(deadline) = granted_deadline(entry, granted) else { return };
    let lease = &mut entry.lease;
    let target = lease.target.map_or(deadline, |target| target.max(deadline));
    lease.target = Some(target);
    if lease.is_worth_sending(target, granted.lease_ns) {
        lease.sent = Some(target);
        out.push(Effect::SetDeadline { key: key.clone(), deadline: target, lower: false });
    }
}

/// Applies a bounding grant to every runner. It is the only message that lowers a deadline (rule P13).
pub(super) fn bound_all(core: &mut Core, granted: &AcceptedGrant, out: &mut Effects) {
    for (key, entry) in &mut core.runners {
        if entry.phase == Phase::Starting {
            // The shim is still starting, possibly with a later deadline from an earlier grant. `on_shim_lease` lowers that deadline as
            // soon as the shim answers; until then `is_bounded` is false for this runner.
            entry.lease.target = entry.lease.terms.map(|terms| granted.first_deadline(terms));
            continue;
        }
        let Some(deadline) = granted_deadline(entry, granted) else { continue };
        let lease = &mut entry.lease;
        let lower = lease.sent.is_none_or(|sent| deadline < sent)
            || lease.confirmed.is_none_or(|confirmed| deadline < confirmed);
        lease.target = Some(deadline);
        if lower || lease.is_worth_sending(deadline, granted.lease_ns) {
            lease.sent = Some(deadline);
            out.push(Effect::SetDeadline { key: key.clone(), deadline, lower });
        }
    }
}

/// The deadline that `granted` gives this runner; `None` if it has no live shim, or while its policy is unknown.
fn granted_deadline(entry: &RunnerEntry, granted: &AcceptedGrant) -> Option<Deadline> {
    if entry.phase != Phase::Live {
        return None;
    }
    let terms = entry.lease.terms?;
    // Two more kinds of runner count as `keep`: an orphaned one, which a restored cluster does not know (rule P14), and one whose
    // processes may outlive its shim (rule P11).
    let keep = terms.keep || entry.orphaned || entry.report.fence == FENCE_WEAK;
    Some(granted.deadline(DisconnectPolicy { keep, ..terms }, entry.lease.acknowledged || entry.orphaned))
}

/// Whether every runner that may be running either has a confirmed, finite deadline or counts as `keep` and needs none (rule P13).
pub(super) fn all_bounded(core: &Core) -> bool {
    let mut running = core.runners.values().filter(|entry| entry.may_run());
    running.all(|entry| entry.orphaned || entry.report.fence == FENCE_WEAK || entry.lease.is_bounded())
}

/// The deadline to start a runner with (rule P10). `None` if it may not start now: the request names a host epoch other than the
/// current one, there is no grant yet, or the newest grant leaves too little time.
pub(super) fn start_deadline(core: &Core, start: &v1::RunnerStart) -> Option<Deadline> {
    let requested_epoch = start.host_epoch.as_ref().map(crate::epoch::Epoch::from);
    if requested_epoch.is_some() && requested_epoch != core.lease.host_epoch {
        return None;
    }
    let deadline = core.lease.granted?.first_deadline(DisconnectPolicy::of_start(start));
    let grace_ns = start.kill_grace_ms.saturating_mul(NS_PER_MS);
    // The leader may allow a host without runners to renew less often, so the grant of such an idle host may be old. There, a start
    // needs time for two renewal periods and the runner's grace period for stopping.
    let idle_ns = core.lease.idle_start_margin_ns().map_or(0, |margin_ns| margin_ns.saturating_add(grace_ns));
    (deadline.ns() > core.lease.now_ns.saturating_add(START_MARGIN_NS.max(idle_ns))).then_some(deadline)
}

/// Handles a shim's report of its lease, which comes when the agent takes over a running shim, or in answer to [`Effect::SetDeadline`].
/// `reported` is `None` if the shim did not answer.
pub(super) fn on_shim_lease(
    core: &mut Core,
    key: &RunnerKey,
    reported: Option<ShimLease>,
    out: &mut Effects,
) {
    let bounding = core.lease.is_bounding();
    let Some(entry) = core.runners.get_mut(key) else { return };
    let lease = &mut entry.lease;
    let Some(reported) = reported else {
        // Assume that the deadline did not arrive, so that the next grant sends it again.
        lease.sent = lease.confirmed;
        return;
    };
    lease.confirmed = Some(reported.deadline);
    lease.terms.get_or_insert(reported.terms);
    match lease.target {
        // The shim's deadline is too late: it was started before the bounding grant arrived, or at the same time.
        Some(target) if bounding && reported.deadline > target => {
            lease.sent = Some(target);
            out.push(Effect::SetDeadline { key: key.clone(), deadline: target, lower: true });
        }
        // The shim is behind. Record what it really has, so that the target is sent again.
        Some(target) if reported.deadline < target => lease.sent = Some(reported.deadline),
        Some(target) => lease.target = Some(target.max(reported.deadline)),
        None => (lease.target, lease.sent) = (Some(reported.deadline), Some(reported.deadline)),
    }
    if let Some(granted) = core.lease.granted {
        raise_one(core, key, &granted, out);
    }
}

/// Records the revision of the first `running` report. Until the cluster acknowledges that report, even a `keep` runner has a deadline.
pub(super) fn record_first_running(entry: &mut RunnerEntry) {
    if entry.phase == Phase::Live && entry.lease.running_rev.is_none() {
        entry.lease.running_rev = Some(entry.report.rev);
    }
}

/// Handles the cluster's acknowledgement that it has committed the reports about `key` up to revision `rev`.
pub(super) fn on_acknowledged(core: &mut Core, key: &RunnerKey, rev: u64, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    let lease = &mut entry.lease;
    if lease.acknowledged || lease.running_rev.is_none_or(|running| rev < running) {
        return;
    }
    lease.acknowledged = true;
    let is_keep = lease.terms.is_some_and(|terms| terms.keep);
    if is_keep {
        // A `keep` runner has no deadline from now on, whether or not another grant arrives (rule P5).
        let (deadline, key) = (Deadline::NEVER, key.clone());
        (lease.target, lease.sent) = (Some(deadline), Some(deadline));
        out.push(Effect::SetDeadline { key, deadline, lower: false });
    } else if let Some(granted) = core.lease.granted {
        raise_one(core, key, &granted, out);
    }
}

fn raise_one(core: &mut Core, key: &RunnerKey, granted: &AcceptedGrant, out: &mut Effects) {
    if let Some(entry) = core.runners.get_mut(key) {
        raise(key, entry, granted, out);
    }
}
