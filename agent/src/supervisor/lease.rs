//! Renews the host's *lease*, by which the host agent shows the cluster that the host is alive (rules P5, P13 in
//! docs/internals/protocol.md). Also schedules the other periodic messages on the *link*, the agent's connection to a node.
//!
//! If the renewals stop, the Raft leader eventually declares the host's runners dead, and might start them elsewhere. A runner
//! therefore has a *deadline*, at which it is killed unless the lease is renewed. The leader's answer to a renewal is a *grant*,
//! from which the `deadline` module computes new deadlines.
//!
//! A grant is valid if it echoes a renewal that this process sent, on any link, under the current boot id and host epoch.
//!
//! A *normal* deadline allows a runner just its hold. Some grants *extend* the deadlines: they add time on top of the hold.
//! During cluster maintenance, the extension is a fixed time. If this is the cluster's only host, the extension has no limit. A
//! *bounding grant* ends an extension, and is identified by a *phase number*. Once all runners have normal deadlines again, the
//! agent confirms this to the leader by putting the phase number in its renewals.
//!
//! A grant can allow an *idle* host, one without runners, to *pause*: to send nothing for a while. A request to start a runner
//! ends the pause.

use std::collections::VecDeque;

use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message;
use tracing::warn;

use super::deadline::{AcceptedGrant, apply_bounding_grant, are_all_bounded, raise_all_deadlines};
use super::desired::start_waiting_runners;
use super::effect::{Effect, FailoverCause, FailoverRequest};
use super::{Core, Effects};
use crate::epoch::Epoch;

const NS_PER_MS: u64 = 1_000_000;

// The periods that apply if the node does not specify them.
const RENEW_DEFAULT_MS: u64 = 2_000;
const LEASE_DEFAULT_MS: u64 = 15_000;
const LOAD_DEFAULT_MS: u64 = 10_000;
const RESYNC_DEFAULT_MS: u64 = 30_000;
/// A shorter period from the node is raised to this.
const PERIOD_MIN_MS: u64 = 50;

/// How many unanswered renewals are remembered; a grant for an older renewal is ignored. At the default periods, sending this
/// many renewals takes longer than a lease lasts, so the lease from an ignored grant would already be over.
const PENDING_MAX: usize = 16;

/// Another node is tried after this many unanswered renewals, and again each time that number doubles (rule P17).
const UNANSWERED_MAX: u32 = 2;

/// An idle host's pause begins when the grant arrives, but at most this long after the renewal was sent. Beginning at the arrival
/// saves work on the nodes. The leader sends grants in batches, so the pauses of many hosts end together, and a node wakes only
/// once for all their renewals.
const PAUSE_START_DELAY_MAX_NS: u64 = 250 * NS_PER_MS;

/// The agent's view of its lease, and when the current link's periodic messages are due.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) host_epoch: Option<Epoch>,
    /// The time from sending the last answered renewal to receiving its grant.
    pub(super) last_rtt_us: u64,
    /// The newest grant of the current host epoch. No runner starts without one (rule P10).
    pub(super) newest_grant: Option<AcceptedGrant>,
    /// The current time in ns of CLOCK_BOOTTIME, as last passed to `on_tick` or another event handler.
    pub(super) now_ns: u64,
    /// The duration of the lease, which the node specified when it accepted the link.
    lease_ns: u64,
    /// The arrival time in ns and the phase number of the last bounding grant in this host epoch.
    last_bounding_grant: Option<(u64, u64)>,
    /// Whether a grant that extends deadlines has been accepted since the last bounding grant.
    is_extended: bool,
    /// Whether the newest grant allowed this host to pause. If so, that grant might be much older than one renewal period.
    is_pause_allowed: bool,
    /// The send times of the unanswered renewals on all links, oldest first. A renewal carries its send time in the field
    /// `b0_ns`.
    pending: VecDeque<u64>,
    /// `None` while no link is up.
    timers: Option<LinkTimers>,
}

impl Default for Lease {
    fn default() -> Self {
        Self {
            host_epoch: None,
            last_rtt_us: 0,
            newest_grant: None,
            now_ns: 0,
            lease_ns: LEASE_DEFAULT_MS * NS_PER_MS,
            last_bounding_grant: None,
            is_extended: false,
            is_pause_allowed: false,
            pending: VecDeque::new(),
            timers: None,
        }
    }
}

/// The periods and next due times of the three periodic messages: the renewal, the load report, and the *resync*, which is the
/// full list of this host's runners.
#[derive(Debug)]
struct LinkTimers {
    renew_ns: u64,
    load_ns: u64,
    resync_ns: u64,
    next_renew_ns: u64,
    next_load_ns: u64,
    next_resync_ns: u64,
    /// The number of renewals sent since the last grant.
    unanswered: u32,
    /// Nothing is sent before this time, unless the host gets a runner.
    idle_until_ns: u64,
}

impl Lease {
    pub(super) const fn is_link_up(&self) -> bool {
        self.timers.is_some()
    }

    /// Starts the timers for a link that a node has just accepted. The first renewal and load report are due at once.
    pub(super) fn on_link_up(&mut self, welcome: &v1::Welcome, now_ns: u64) {
        self.set_host_epoch(welcome.host_epoch.as_ref().map(Epoch::from));
        let resync_ns = period_ns(welcome.resync_ms, RESYNC_DEFAULT_MS);
        self.lease_ns = period_ns(welcome.lease_ms, LEASE_DEFAULT_MS);
        self.timers = Some(LinkTimers {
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

    /// Switches to `host_epoch`, and discards the grants of the previous host epoch. Runners keep the deadlines that they have
    /// (rule P3).
    pub(super) fn set_host_epoch(&mut self, host_epoch: Option<Epoch>) {
        if self.host_epoch != host_epoch {
            self.host_epoch = host_epoch;
            self.newest_grant = None;
            self.last_bounding_grant = None;
            self.is_extended = false;
            self.pending.clear();
        }
    }

    /// Whether a bounding grant is in force: one has arrived, and no grant has extended deadlines since.
    pub(super) fn is_bounding(&self) -> bool {
        self.bounding_phase().is_some()
    }

    /// The phase number of the bounding grant that is in force.
    fn bounding_phase(&self) -> Option<u64> {
        self.last_bounding_grant.filter(|_| !self.is_extended).map(|(_, phase)| phase)
    }

    pub(super) fn on_link_down(&mut self) {
        self.timers = None;
    }

    /// When the next periodic message is due.
    pub(super) fn next_due_ns(&self, has_runners: bool) -> u64 {
        let Some(timers) = &self.timers else { return u64::MAX };
        let next_ns = timers.next_renew_ns.min(timers.next_load_ns).min(timers.next_resync_ns);
        if has_runners { next_ns } else { next_ns.max(timers.idle_until_ns) }
    }

    /// Returns how much time must remain until a new runner's deadline for the runner to start on an idle host. After a pause,
    /// the newest grant can be so old that the runner would soon reach its deadline. With less than this margin left, the start
    /// waits for the next grant.
    ///
    /// The margin is two renewal periods, so that the runner survives if a leader election delays the next grant. Returns `None`
    /// if the newest grant did not allow a pause.
    pub(super) fn idle_start_margin_ns(&self) -> Option<u64> {
        let renew_ns = self.timers.as_ref().map_or(RENEW_DEFAULT_MS * NS_PER_MS, |timers| timers.renew_ns);
        self.is_pause_allowed.then(|| renew_ns.saturating_mul(UNANSWERED_MAX.into()))
    }
}

/// Converts a period from the node to ns. A `given_ms` of 0 means that the node did not specify the period.
fn period_ns(given_ms: u64, default_ms: u64) -> u64 {
    let ms = if given_ms == 0 { default_ms } else { given_ms.max(PERIOD_MIN_MS) };
    ms.saturating_mul(NS_PER_MS)
}

/// Adds to `out` the periodic messages that are due, and a request to switch nodes if renewals go unanswered. `core` is the state
/// of the supervisor, the part of the agent that manages the runners.
pub(super) fn on_tick(core: &mut Core, now_ns: u64, out: &mut Effects) {
    core.lease.now_ns = now_ns;
    if now_ns < core.lease.next_due_ns(!core.runners.is_empty()) {
        return;
    }
    let Some(timers) = &mut core.lease.timers else { return };
    if now_ns >= timers.next_renew_ns {
        timers.next_renew_ns = now_ns.saturating_add(timers.renew_ns);
        if timers.unanswered >= UNANSWERED_MAX && timers.unanswered.is_power_of_two() {
            let reason = format!("{} renewals are unanswered", timers.unanswered);
            out.push(Effect::Failover(FailoverRequest { reason, cause: FailoverCause::Unresponsive }));
        }
        if core.lease.host_epoch.is_some() {
            timers.unanswered = timers.unanswered.saturating_add(1);
            if let Some(renewal) = core.begin_renewal(now_ns) {
                out.push(Effect::Send(Box::new(Message::Renewal(renewal))));
            }
        }
    }
    let Some(timers) = &mut core.lease.timers else { return };
    if now_ns >= timers.next_load_ns {
        timers.next_load_ns = now_ns.saturating_add(timers.load_ns);
        out.push(Effect::ReportLoad);
    }
    if now_ns >= timers.next_resync_ns {
        timers.next_resync_ns = now_ns.saturating_add(timers.resync_ns);
        // `seen` is the position in the Raft log up to which this agent has been told what to run.
        let resync =
            v1::Observed { runners: core.runner_reports(), full: true, seen: Some(core.seen.into()) };
        out.push(Effect::Send(Box::new(Message::Observed(resync))));
    }
}

impl Core {
    /// Builds a renewal to be sent now, and records it as unanswered (rule P5). Returns `None` without a host epoch.
    pub fn begin_renewal(&mut self, now_ns: u64) -> Option<v1::Renewal> {
        let host_epoch = self.lease.host_epoch?;
        let pending = &mut self.lease.pending;
        if pending.back() != Some(&now_ns) {
            pending.push_back(now_ns);
        }
        if pending.len() > PENDING_MAX {
            pending.pop_front();
        }
        Some(v1::Renewal {
            host_epoch: Some(host_epoch.into()),
            boot_id: self.identity.boot_id.clone(),
            b0_ns: now_ns,
            bounded_phase: self.lease.bounding_phase().filter(|_| are_all_bounded(self)).unwrap_or(0),
        })
    }
}

/// Accepts a grant that echoes a renewal of this process, boot and host epoch; everything else is ignored.
pub(super) fn on_grant(core: &mut Core, grant: &v1::Grant, now_ns: u64, out: &mut Effects) {
    let Some(renewal) = &grant.renewal else { return };
    let lease = &mut core.lease;
    let host_epoch = renewal.host_epoch.as_ref().map(Epoch::from);
    if renewal.boot_id != core.identity.boot_id || host_epoch != lease.host_epoch {
        warn!(b0_ns = renewal.b0_ns, "a grant that matches no renewal of this agent is ignored");
        return;
    }
    let sent_ns = renewal.b0_ns;
    if !lease.pending.contains(&sent_ns) {
        return;
    }
    lease.pending.retain(|pending_ns| *pending_ns > sent_ns);
    lease.last_rtt_us = now_ns.saturating_sub(sent_ns) / 1000;
    lease.is_pause_allowed = grant.idle_renew_ms > 0 && core.runners.is_empty();
    if let Some(timers) = &mut lease.timers {
        timers.unanswered = 0;
        let pause_start_ns = now_ns.min(sent_ns.saturating_add(PAUSE_START_DELAY_MAX_NS));
        let pause_ns = u64::from(grant.idle_renew_ms) * NS_PER_MS;
        timers.idle_until_ns =
            if lease.is_pause_allowed { pause_start_ns.saturating_add(pause_ns) } else { 0 };
    }
    let accepted = lease.accept_grant(grant, sent_ns, now_ns);
    // Only a bounding grant is allowed to move the runners' deadlines to an earlier time. Any other grant can only postpone them.
    if grant.bounding {
        apply_bounding_grant(core, &accepted, out);
    } else {
        raise_all_deadlines(core, &accepted, out);
    }
    // Runners might have been waiting for a grant that leaves them enough time (rule P10).
    start_waiting_runners(core, out);
}

impl Lease {
    /// Stores `grant` as the newest grant. If its renewal was sent before the last bounding grant arrived, `grant` might still
    /// carry the extension that the bounding grant ended. Any extension in such a grant is therefore ignored (rule P13).
    fn accept_grant(&mut self, grant: &v1::Grant, sent_ns: u64, now_ns: u64) -> AcceptedGrant {
        // Normal deadlines are counted from the send time of the newest renewal that has been answered.
        let newest_sent_ns =
            self.newest_grant.map_or(sent_ns, |previous| previous.renewal_sent_ns.max(sent_ns));
        let unextended = AcceptedGrant {
            renewal_sent_ns: newest_sent_ns,
            lease_ns: self.lease_ns,
            hold_extension_ns: 0,
            unbounded: false,
        };
        let accepted = if grant.bounding {
            self.last_bounding_grant = Some((now_ns, grant.phase));
            self.is_extended = false;
            unextended
        } else if self.last_bounding_grant.is_some_and(|(arrived_ns, _)| sent_ns < arrived_ns) {
            unextended
        } else {
            // `widen_ms` is the fixed extension during maintenance, and `unbounded` is the extension without limit.
            let extension_ns = grant.widen_ms.saturating_mul(NS_PER_MS);
            self.is_extended |= grant.unbounded || extension_ns > 0;
            AcceptedGrant {
                renewal_sent_ns: sent_ns,
                hold_extension_ns: extension_ns,
                unbounded: grant.unbounded,
                ..unextended
            }
        };
        self.newest_grant = Some(accepted);
        accepted
    }
}
