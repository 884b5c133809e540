//! How long runners may run without contact with the leader: one deadline per runner, derived from the newest grant (the leader's
//! answer to a lease renewal). Rule numbers (P5, P10, P13 and others) refer to docs/protocol.md.
//!
//! A `stop` runner may run without contact for a time called its *hold*; a `keep` runner has no such limit. The deadline is enforced by
//! the runner's *shim*, the process that owns its terminal. Grants normally only move deadlines later. The exception is a *bounding
//! grant*, which brings them back to normal after maintenance, or when the host is no longer its cluster's only one.

use std::fmt;

use stratavore_proto::v1;

use super::effect::Effect;
use super::entry::{Entry, Phase};
use super::{Core, Out};
use crate::epoch::RunnerKey;

const NS_PER_MS: u64 = 1_000_000;

/// P5: the percentage of a hold that a runner may use. The leader waits 101 %, so that each clock may drift by 1 %.
const USED_PERCENT: u64 = 99;

/// A later deadline is sent to a shim only if it is later by at least the hold divided by this. With a hold of 120 s that is 7.5 s: at
/// a renewal every 2 s, every fourth deadline is sent, and the runner dies at most 7.5 s earlier than it has to.
const STEP_DIVISOR: u64 = 16;

/// The least time that must remain until the deadline for a runner to be started, in ns. A shim starts within milliseconds; with too
/// little time a slow one would be killed before its first report. This is less than the shortest lease that a cluster may configure
/// minus one renewal period, so a fresh grant leaves enough.
const START_NEEDS_NS: u64 = 500_000_000;

/// The `fence` value reported by a host that cannot make a shim's death kill its process tree (P11). Its runners count as `keep`.
const FENCE_WEAK: &str = "weak";

/// A time of CLOCK_BOOTTIME in ns at which a runner must be dead, or never.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(u64);

impl Deadline {
    /// Keeps running without contact.
    pub const NEVER: Self = Self(u64::MAX);

    /// At `ns` of CLOCK_BOOTTIME.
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

    /// Ns of CLOCK_BOOTTIME; `u64::MAX` for never.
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

/// What happens to a runner without contact (P9); fixed per placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    pub keep: bool,
    pub hold_ms: u64,
}

impl Terms {
    /// The terms in a start request.
    #[must_use]
    pub const fn of_start(start: &v1::RunnerStart) -> Self {
        Self { keep: start.keep, hold_ms: start.hold_ms }
    }
}

/// The lease that a shim reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShimLease {
    pub deadline: Deadline,
    pub terms: Terms,
}

/// The newest grant of the current host epoch, without any extension that a bounding grant has since cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Granted {
    /// When the agent sent the renewal that this grant answers, in ns of CLOCK_BOOTTIME. Deadlines are counted from this time.
    pub b0_ns: u64,
    /// The length of the host's lease.
    pub lease_ns: u64,
    /// By how much maintenance extends every hold (P13); 0 outside maintenance.
    pub widen_ns: u64,
    /// Whether the grant sets no deadlines, because this is the cluster's only host (P13).
    pub unbounded: bool,
}

impl Granted {
    /// The deadline that this grant gives one runner (P5). `acknowledged` says whether the runner's first `running` report is
    /// committed; until then it counts as `stop`, with the lease as its hold (P10).
    #[must_use]
    pub fn deadline(&self, terms: Terms, acknowledged: bool) -> Deadline {
        if self.unbounded || (terms.keep && acknowledged) {
            return Deadline::NEVER;
        }
        let hold_ns = if acknowledged { hold_ns(terms, self.lease_ns) } else { self.lease_ns };
        let lives_ns = hold_ns.saturating_add(self.widen_ns) / 100 * USED_PERCENT;
        Deadline(self.b0_ns.saturating_add(lives_ns))
    }

    /// The deadline that a new runner starts with (P10).
    #[must_use]
    pub fn first_deadline(&self, terms: Terms) -> Deadline {
        self.deadline(terms, false)
    }
}

/// The runner's hold in ns, but at least one lease: the leader never declares a runner dead sooner than that.
fn hold_ns(terms: Terms, lease_ns: u64) -> u64 {
    terms.hold_ms.saturating_mul(NS_PER_MS).max(lease_ns)
}

/// The lease of one runner, as the core knows it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RunnerLease {
    /// Unknown until the start request or the shim reports them.
    pub(super) terms: Option<Terms>,
    /// Its first `running` report is committed.
    pub(super) acknowledged: bool,
    /// Revision of its first report as running that this process saw.
    running_rev: Option<u64>,
    /// The deadline that the shim should have; only a bounding grant lowers it.
    target: Option<Deadline>,
    /// The deadline that was last sent to the shim.
    sent: Option<Deadline>,
    /// The deadline that the shim last reported having.
    confirmed: Option<Deadline>,
}

impl RunnerLease {
    /// The lease of a runner whose start has been requested, but whose shim is not started yet: it has terms and no deadline.
    pub(super) const fn ordered(terms: Terms) -> Self {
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
    pub(super) const fn armed(&mut self, deadline: Deadline) {
        self.target = Some(deadline);
        self.sent = Some(deadline);
        self.confirmed = None;
    }

    /// P13: whether the runner needs no deadline, or its shim has confirmed a finite one that is no later than the target.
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
pub(super) fn raise_all(core: &mut Core, granted: &Granted, out: &mut Out) {
    for (key, entry) in &mut core.runners {
        raise(key, entry, granted, out);
    }
}

fn raise(key: &RunnerKey, entry: &mut Entry, granted: &Granted, out: &mut Out) {
    let Some(deadline) = granted_deadline(entry, granted) else { return };
    let lease = &mut entry.lease;
    let target = lease.target.map_or(deadline, |target| target.max(deadline));
    lease.target = Some(target);
    if lease.is_worth_sending(target, granted.lease_ns) {
        lease.sent = Some(target);
        out.push(Effect::Lease { key: key.clone(), deadline: target, lower: false });
    }
}

/// Applies a bounding grant to every runner. It is the only message that lowers a deadline (P13).
pub(super) fn bound_all(core: &mut Core, granted: &Granted, out: &mut Out) {
    for (key, entry) in &mut core.runners {
        if entry.phase == Phase::Starting {
            // The shim is still starting, possibly with a later deadline from an earlier grant. That deadline is lowered as soon as the
            // shim answers (`on_leased`); until then the runner does not count as bounded.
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
            out.push(Effect::Lease { key: key.clone(), deadline, lower });
        }
    }
}

/// The deadline that `granted` gives this runner; `None` if it has no live shim, or while its terms are unknown.
fn granted_deadline(entry: &Entry, granted: &Granted) -> Option<Deadline> {
    if entry.phase != Phase::Live {
        return None;
    }
    let terms = entry.lease.terms?;
    // Two more kinds count as `keep`: a runner that the cluster does not know (P14), and one whose processes may outlive its shim
    // (P11).
    let keep = terms.keep || entry.orphaned || entry.report.fence == FENCE_WEAK;
    Some(granted.deadline(Terms { keep, ..terms }, entry.lease.acknowledged || entry.orphaned))
}

/// P13: whether every runner that may be running either has a confirmed, finite deadline or counts as `keep` and needs none.
pub(super) fn all_bounded(core: &Core) -> bool {
    let mut living = core.runners.values().filter(|entry| entry.may_run());
    living.all(|entry| entry.orphaned || entry.report.fence == FENCE_WEAK || entry.lease.is_bounded())
}

/// The deadline to start a runner with (P10). `None` if it may not start now: the request names a host epoch other than the current
/// one, there is no grant yet, or the newest grant leaves too little time.
pub(super) fn to_arm(core: &Core, start: &v1::RunnerStart) -> Option<Deadline> {
    let named = start.host_epoch.as_ref().map(crate::epoch::Epoch::from);
    if named.is_some() && named != core.lease.host_epoch {
        return None;
    }
    let deadline = core.lease.granted?.first_deadline(Terms::of_start(start));
    let grace_ns = start.kill_grace_ms.saturating_mul(NS_PER_MS);
    // An idle host is one without runners that the leader allows to renew less often, so its grant may be old. There, a start needs
    // time for two renewal periods and the runner's grace period for stopping.
    let idle_ns = core.lease.idle_start_needs_ns().map_or(0, |needs_ns| needs_ns.saturating_add(grace_ns));
    (deadline.ns() > core.lease.now_ns.saturating_add(START_NEEDS_NS.max(idle_ns))).then_some(deadline)
}

/// Handles a shim's report of its lease, which comes when the agent takes over a running shim, or in answer to [`Effect::Lease`].
/// `reported` is `None` if the shim did not answer.
pub(super) fn on_leased(core: &mut Core, key: &RunnerKey, reported: Option<ShimLease>, out: &mut Out) {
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
            out.push(Effect::Lease { key: key.clone(), deadline: target, lower: true });
        }
        Some(target) if reported.deadline < target => lease.sent = Some(reported.deadline),
        Some(target) => lease.target = Some(target.max(reported.deadline)),
        None => (lease.target, lease.sent) = (Some(reported.deadline), Some(reported.deadline)),
    }
    if let Some(granted) = core.lease.granted {
        raise_one(core, key, &granted, out);
    }
}

/// Records the first `running` report, whose acknowledgement ends the period in which every runner counts as `stop`.
pub(super) fn note_running(entry: &mut Entry) {
    if entry.phase == Phase::Live && entry.lease.running_rev.is_none() {
        entry.lease.running_rev = Some(entry.report.rev);
    }
}

/// The cluster has committed reports of `key` up to `rev`.
pub(super) fn on_acknowledged(core: &mut Core, key: &RunnerKey, rev: u64, out: &mut Out) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    let lease = &mut entry.lease;
    if lease.acknowledged || lease.running_rev.is_none_or(|running| rev < running) {
        return;
    }
    lease.acknowledged = true;
    let kept = lease.terms.is_some_and(|terms| terms.keep);
    if kept {
        // P5: no deadline from now on, with or without a further grant.
        let (deadline, key) = (Deadline::NEVER, key.clone());
        (lease.target, lease.sent) = (Some(deadline), Some(deadline));
        out.push(Effect::Lease { key, deadline, lower: false });
    } else if let Some(granted) = core.lease.granted {
        raise_one(core, key, &granted, out);
    }
}

fn raise_one(core: &mut Core, key: &RunnerKey, granted: &Granted, out: &mut Out) {
    if let Some(entry) = core.runners.get_mut(key) {
        raise(key, entry, granted, out);
    }
}
