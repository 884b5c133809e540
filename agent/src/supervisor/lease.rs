//! Renewals and grants (P5, P13), and the other periodic messages of a link.
//!
//! A grant is valid when it echoes a renewal that this process sent, on any link, under the current host epoch and boot. `deadline`
//! derives the runners' deadlines from it.
//!
//! A host without runners sends nothing for as long as its last grant allows. The first start request ends that pause immediately.

use std::collections::VecDeque;

use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message;
use tracing::warn;

use super::deadline::{Granted, all_bounded, bound_all, raise_all};
use super::desired::start_waiting;
use super::effect::{Effect, Move, MoveKind};
use super::{Core, Out};
use crate::epoch::Epoch;

const NS_PER_MS: u64 = 1_000_000;

/// Periods used when a gateway names none, and the shortest accepted, in ms.
const RENEW_DEFAULT_MS: u64 = 2_000;
const LEASE_DEFAULT_MS: u64 = 15_000;
const LOAD_DEFAULT_MS: u64 = 10_000;
const RESYNC_DEFAULT_MS: u64 = 30_000;
const PERIOD_MIN_MS: u64 = 50;

/// Renewals whose grant may still come; older ones are forgotten. More than fit one lease at the defaults.
const PENDING_MAX: usize = 16;

/// P17: unanswered renewals after which another node is tried, and again after each doubling.
const UNANSWERED_MAX: u32 = 2;

/// The pause of an idle host counts from the arrival of its grant, if that took no longer than this, in ns. Grants leave in
/// rounds, so the next renewals arrive together, and a node wakes once for many of them.
const ROUND_TRIP_MAX_NS: u64 = 250 * NS_PER_MS;

/// The agent's view of its lease, and when the current link's periodic messages are due.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) host_epoch: Option<Epoch>,
    pub(super) last_rtt_us: u64,
    /// Newest grant of the host epoch (P10).
    pub(super) granted: Option<Granted>,
    /// CLOCK_BOOTTIME of the last input that carried it.
    pub(super) now_ns: u64,
    lease_ns: u64,
    /// When the last bounding grant of the host epoch arrived (P13), and its phase.
    bounding: Option<(u64, u64)>,
    /// An unbounded or widened grant has been accepted since.
    wide: bool,
    /// The newest grant let this host pause, so it may be much older than a period.
    idle: bool,
    /// b0 of renewals without grant, oldest first, of all links.
    issued: VecDeque<u64>,
    up: Option<LinkTimers>,
}

impl Default for Lease {
    fn default() -> Self {
        Self {
            host_epoch: None,
            last_rtt_us: 0,
            granted: None,
            now_ns: 0,
            lease_ns: LEASE_DEFAULT_MS * NS_PER_MS,
            bounding: None,
            wide: false,
            idle: false,
            issued: VecDeque::new(),
            up: None,
        }
    }
}

#[derive(Debug)]
struct LinkTimers {
    renew_ns: u64,
    load_ns: u64,
    resync_ns: u64,
    next_renew_ns: u64,
    next_load_ns: u64,
    next_resync_ns: u64,
    /// Renewals since the last grant.
    unanswered: u32,
    /// Nothing is sent before this time, unless a runner arrives.
    idle_until_ns: u64,
}

impl Lease {
    pub(super) const fn is_up(&self) -> bool {
        self.up.is_some()
    }

    /// A link is welcomed: the first renewal and load report go out on the next tick, which is due at once.
    pub(super) fn connect(&mut self, welcome: &v1::Welcome, now_ns: u64) {
        self.enter(welcome.host_epoch.as_ref().map(Epoch::from));
        let resync_ns = period_ns(welcome.resync_ms, RESYNC_DEFAULT_MS);
        self.lease_ns = period_ns(welcome.lease_ms, LEASE_DEFAULT_MS);
        self.up = Some(LinkTimers {
            renew_ns: period_ns(welcome.renew_ms, RENEW_DEFAULT_MS),
            load_ns: period_ns(welcome.load_report_ms, LOAD_DEFAULT_MS),
            resync_ns,
            next_renew_ns: now_ns,
            next_load_ns: now_ns,
            next_resync_ns: now_ns.saturating_add(resync_ns),
            unanswered: 0,
            idle_until_ns: 0,
        });
    }

    /// P3: grants belong to a host epoch; runners carry over with the deadlines they have.
    pub(super) fn enter(&mut self, host_epoch: Option<Epoch>) {
        if self.host_epoch != host_epoch {
            self.host_epoch = host_epoch;
            self.granted = None;
            self.bounding = None;
            self.wide = false;
            self.issued.clear();
        }
    }

    /// P13: no wider grant has been accepted since a bounding grant.
    pub(super) fn is_bounding(&self) -> bool {
        self.phase().is_some()
    }

    /// Of that grant.
    fn phase(&self) -> Option<u64> {
        self.bounding.filter(|_| !self.wide).map(|(_, phase)| phase)
    }

    pub(super) fn disconnect(&mut self) {
        self.up = None;
    }

    /// When the next periodic message is due.
    pub(super) fn next_ns(&self, has_runners: bool) -> u64 {
        let Some(up) = &self.up else { return u64::MAX };
        let next_ns = up.next_renew_ns.min(up.next_load_ns).min(up.next_resync_ns);
        if has_runners { next_ns } else { next_ns.max(up.idle_until_ns) }
    }

    /// The time that a start needs before its stop sequence would begin, if the newest grant is an idle host's: two renewals, so that an
    /// election does not end it. With less it waits for the renewal that its request has triggered.
    pub(super) fn idle_start_needs_ns(&self) -> Option<u64> {
        let renew_ns = self.up.as_ref().map_or(RENEW_DEFAULT_MS * NS_PER_MS, |up| up.renew_ns);
        self.idle.then(|| renew_ns.saturating_mul(UNANSWERED_MAX.into()))
    }
}

fn period_ns(given_ms: u64, default_ms: u64) -> u64 {
    let ms = if given_ms == 0 { default_ms } else { given_ms.max(PERIOD_MIN_MS) };
    ms.saturating_mul(NS_PER_MS)
}

pub(super) fn on_tick(core: &mut Core, now_ns: u64, out: &mut Out) {
    core.lease.now_ns = now_ns;
    if now_ns < core.lease.next_ns(!core.runners.is_empty()) {
        return;
    }
    let Some(up) = &mut core.lease.up else { return };
    if now_ns >= up.next_renew_ns {
        up.next_renew_ns = now_ns.saturating_add(up.renew_ns);
        if up.unanswered >= UNANSWERED_MAX && up.unanswered.is_power_of_two() {
            let reason = format!("{} renewals are unanswered", up.unanswered);
            out.push(Effect::Move(Move { reason, kind: MoveKind::Silent }));
        }
        if core.lease.host_epoch.is_some() {
            up.unanswered = up.unanswered.saturating_add(1);
            if let Some(renewal) = core.renewal(now_ns) {
                out.push(Effect::Send(Box::new(Message::Renewal(renewal))));
            }
        }
    }
    let Some(up) = &mut core.lease.up else { return };
    if now_ns >= up.next_load_ns {
        up.next_load_ns = now_ns.saturating_add(up.load_ns);
        out.push(Effect::ReportLoad);
    }
    if now_ns >= up.next_resync_ns {
        up.next_resync_ns = now_ns.saturating_add(up.resync_ns);
        let full = v1::Observed { runners: core.list(), full: true, seen: Some(core.seen.into()) };
        out.push(Effect::Send(Box::new(Message::Observed(full))));
    }
}

impl Core {
    /// A renewal to be sent now (P5); `None` without a host epoch.
    pub fn renewal(&mut self, now_ns: u64) -> Option<v1::Renewal> {
        let host_epoch = self.lease.host_epoch?;
        let issued = &mut self.lease.issued;
        if issued.back() != Some(&now_ns) {
            issued.push_back(now_ns);
        }
        if issued.len() > PENDING_MAX {
            issued.pop_front();
        }
        Some(v1::Renewal {
            host_epoch: Some(host_epoch.into()),
            boot_id: self.identity.boot_id.clone(),
            b0_ns: now_ns,
            bounded_phase: self.lease.phase().filter(|_| all_bounded(self)).unwrap_or(0),
        })
    }
}

/// Accepts a grant that echoes a renewal of this process, boot and host epoch; everything else is ignored.
pub(super) fn on_grant(core: &mut Core, grant: &v1::Grant, now_ns: u64, out: &mut Out) {
    let Some(renewal) = &grant.renewal else { return };
    let lease = &mut core.lease;
    let host_epoch = renewal.host_epoch.as_ref().map(Epoch::from);
    if renewal.boot_id != core.identity.boot_id || host_epoch != lease.host_epoch {
        warn!(b0_ns = renewal.b0_ns, "a grant that matches no renewal of this agent is ignored");
        return;
    }
    let b0_ns = renewal.b0_ns;
    if !lease.issued.contains(&b0_ns) {
        return;
    }
    lease.issued.retain(|issued_ns| *issued_ns > b0_ns);
    lease.last_rtt_us = now_ns.saturating_sub(b0_ns) / 1000;
    lease.idle = grant.idle_renew_ms > 0 && core.runners.is_empty();
    if let Some(up) = &mut lease.up {
        up.unanswered = 0;
        let from_ns = now_ns.min(b0_ns.saturating_add(ROUND_TRIP_MAX_NS));
        let pause_ns = u64::from(grant.idle_renew_ms) * NS_PER_MS;
        up.idle_until_ns = if lease.idle { from_ns.saturating_add(pause_ns) } else { 0 };
    }
    let granted = lease.accept(grant, b0_ns, now_ns);
    if grant.bounding {
        bound_all(core, &granted, out);
    } else {
        raise_all(core, &granted, out);
    }
    // P10: starts wait for a grant that leaves them time.
    start_waiting(core, out);
}

impl Lease {
    /// P13: a grant's width applies only if the renewal was sent after the last bounding grant arrived; an earlier renewal may have been
    /// decided on state older than that grant.
    fn accept(&mut self, grant: &v1::Grant, b0_ns: u64, now_ns: u64) -> Granted {
        let newest_ns = self.granted.map_or(b0_ns, |granted| granted.b0_ns.max(b0_ns));
        let narrow = Granted { b0_ns: newest_ns, lease_ns: self.lease_ns, widen_ns: 0, unbounded: false };
        let granted = if grant.bounding {
            self.bounding = Some((now_ns, grant.phase));
            self.wide = false;
            narrow
        } else if self.bounding.is_some_and(|(arrived_ns, _)| b0_ns < arrived_ns) {
            narrow
        } else {
            let widen_ns = grant.widen_ms.saturating_mul(NS_PER_MS);
            self.wide |= grant.unbounded || widen_ns > 0;
            Granted { b0_ns, widen_ns, unbounded: grant.unbounded, ..narrow }
        };
        self.granted = Some(granted);
        granted
    }
}
