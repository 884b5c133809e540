//! Renews the host's lease, accepts the leader's answers, and schedules the other periodic messages on the *link*, the connection to a
//! node (rules P5, P13 in docs/protocol.md).
//!
//! The leader's answer to a renewal is a *grant*. A grant is valid if it echoes a renewal that this process sent, on any link, under
//! the current boot id and *host epoch*. A host epoch is the period from the host's admission until the leader declares its runners
//! dead. From each grant, the `deadline` module derives each runner's *deadline*, the time by which the runner must be dead.
//!
//! A grant may *extend* deadlines: by a fixed time during cluster maintenance, or without limit for a cluster's only host. A *bounding
//! grant* ends such an extension. It carries a phase number, which the agent echoes in its renewals once all runners have normal
//! deadlines again.
//!
//! An *idle* host, one without runners, sends nothing for as long as its last grant allows. The first start request ends that pause.

use std::collections::VecDeque;

use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message;
use tracing::warn;

use super::deadline::{AcceptedGrant, all_bounded, bound_all, raise_all};
use super::desired::start_waiting;
use super::effect::{Effect, FailoverCause, FailoverRequest};
use super::{Core, Effects};
use crate::epoch::Epoch;

const NS_PER_MS: u64 = 1_000_000;

/// The periods that apply when the node names none, and the shortest period accepted, in ms.
const RENEW_DEFAULT_MS: u64 = 2_000;
const LEASE_DEFAULT_MS: u64 = 15_000;
const LOAD_DEFAULT_MS: u64 = 10_000;
const RESYNC_DEFAULT_MS: u64 = 30_000;
const PERIOD_MIN_MS: u64 = 50;

/// How many unanswered renewals are remembered; a grant for an older one is ignored. At the default periods these span more than one
/// lease.
const PENDING_MAX: usize = 16;

/// Another node is tried after this many unanswered renewals, and again each time that number doubles (rule P17).
const UNANSWERED_MAX: u32 = 2;

/// An idle host's pause begins when the grant arrives, or this long after the renewal was sent if that is earlier. The leader sends
/// grants in batches, so the hosts' next renewals then arrive together, and a node wakes once for many of them.
const ROUND_TRIP_MAX_NS: u64 = 250 * NS_PER_MS;

/// The agent's view of its lease, and when the current link's periodic messages are due.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) host_epoch: Option<Epoch>,
    /// The time from the last answered renewal to its grant.
    pub(super) last_rtt_us: u64,
    /// The newest grant of the current host epoch. No runner starts without one (rule P10).
    pub(super) granted: Option<AcceptedGrant>,
    /// The current time in ns of CLOCK_BOOTTIME, as of the last input that included a time.
    pub(super) now_ns: u64,
    /// The duration of the lease, as the node named it when it accepted the link.
    lease_ns: u64,
    /// The arrival time in ns and the phase number of the last bounding grant in this host epoch.
    bounding: Option<(u64, u64)>,
    /// Whether a grant that extends deadlines has been accepted since the last bounding grant.
    extended: bool,
    /// Whether the newest grant let this host pause, in which case the grant may be much older than one renewal period.
    idle: bool,
    /// The send times of the unanswered renewals on all links, oldest first. A renewal carries its send time in the field `b0_ns`.
    pending: VecDeque<u64>,
    /// `None` while no link is up.
    timers: Option<LinkTimers>,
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
            extended: false,
            idle: false,
            pending: VecDeque::new(),
            timers: None,
        }
    }
}

/// The periods and next due times of the three periodic messages: the renewal, the load report, and the *resync*, which is the full list
/// of this host's runners.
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
    /// Nothing is sent before this time, unless a runner arrives.
    idle_until_ns: u64,
}

impl Lease {
    pub(super) const fn is_up(&self) -> bool {
        self.timers.is_some()
    }

    /// Starts the timers for a link that a node has just accepted. The first renewal and load report are due at once.
    pub(super) fn connect(&mut self, welcome: &v1::Welcome, now_ns: u64) {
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

    /// Switches to `host_epoch`, and discards the grants of the previous one. Runners keep the deadlines that they have (rule P3).
    pub(super) fn set_host_epoch(&mut self, host_epoch: Option<Epoch>) {
        if self.host_epoch != host_epoch {
            self.host_epoch = host_epoch;
            self.granted = None;
            self.bounding = None;
            self.extended = false;
            self.pending.clear();
        }
    }

    /// Whether a bounding grant is in force: one has arrived, and no grant has extended deadlines since.
    pub(super) fn is_bounding(&self) -> bool {
        self.bounding_phase().is_some()
    }

    /// The phase number of the bounding grant that is in force.
    fn bounding_phase(&self) -> Option<u64> {
        self.bounding.filter(|_| !self.extended).map(|(_, phase)| phase)
    }

    pub(super) fn disconnect(&mut self) {
        self.timers = None;
    }

    /// When the next periodic message is due.
    pub(super) fn next_ns(&self, has_runners: bool) -> u64 {
        let Some(timers) = &self.timers else { return u64::MAX };
        let next_ns = timers.next_renew_ns.min(timers.next_load_ns).min(timers.next_resync_ns);
        if has_runners { next_ns } else { next_ns.max(timers.idle_until_ns) }
    }

    /// How long a new runner must be able to run before it would be stopped for its deadline. With less time left, its start waits for
    /// the next grant. The margin is two renewal periods, so that a leader election does not end the runner. It is `None` unless the
    /// host was idle at its newest grant.
    pub(super) fn idle_start_margin_ns(&self) -> Option<u64> {
        let renew_ns = self.timers.as_ref().map_or(RENEW_DEFAULT_MS * NS_PER_MS, |timers| timers.renew_ns);
        self.idle.then(|| renew_ns.saturating_mul(UNANSWERED_MAX.into()))
    }
}

/// Converts a period that the node has named. 0 means that it named none.
fn period_ns(given_ms: u64, default_ms: u64) -> u64 {
    let ms = if given_ms == 0 { default_ms } else { given_ms.max(PERIOD_MIN_MS) };
    ms.saturating_mul(NS_PER_MS)
}

/// Queues the periodic messages that are due in `out`, and asks for another node if renewals go unanswered. `core` is the supervisor's
/// state.
pub(super) fn on_tick(core: &mut Core, now_ns: u64, out: &mut Effects) {
    core.lease.now_ns = now_ns;
    if now_ns < core.lease.next_ns(!core.runners.is_empty()) {
        return;
    }
    let Some(timers) = &mut core.lease.timers else { return };
    if now_ns >= timers.next_renew_ns {
        timers.next_renew_ns = now_ns.saturating_add(timers.renew_ns);
        if timers.unanswered >= UNANSWERED_MAX && timers.unanswered.is_power_of_two() {
            let reason = format!("{} renewals are unanswered", timers.unanswered);
            out.push(Effect::Failover(FailoverRequest { reason, kind: FailoverCause::Unresponsive }));
        }
        if core.lease.host_epoch.is_some() {
            timers.unanswered = timers.unanswered.saturating_add(1);
            if let Some(renewal) = core.renewal(now_ns) {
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
        // `seen` is the newest log position from which a node has told this agent what to run.
        let full = v1::Observed { runners: core.list(), full: true, seen: Some(core.seen.into()) };
        out.push(Effect::Send(Box::new(Message::Observed(full))));
    }
}

impl Core {
    /// A renewal to be sent now (rule P5); `None` without a host epoch.
    pub fn renewal(&mut self, now_ns: u64) -> Option<v1::Renewal> {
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
            bounded_phase: self.lease.bounding_phase().filter(|_| all_bounded(self)).unwrap_or(0),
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
    lease.idle = grant.idle_renew_ms > 0 && core.runners.is_empty();
    if let Some(timers) = &mut lease.timers {
        timers.unanswered = 0;
        let pause_start_ns = now_ns.min(sent_ns.saturating_add(ROUND_TRIP_MAX_NS));
        let pause_ns = u64::from(grant.idle_renew_ms) * NS_PER_MS;
        timers.idle_until_ns = if lease.idle { pause_start_ns.saturating_add(pause_ns) } else { 0 };
    }
    let granted = lease.accept_grant(grant, sent_ns, now_ns);
    // Only a bounding grant may lower the runners' deadlines. Any other can only raise them.
    if grant.bounding {
        bound_all(core, &granted, out);
    } else {
        raise_all(core, &granted, out);
    }
    // Starts may have been waiting for a grant that leaves them enough time (rule P10).
    start_waiting(core, out);
}

impl Lease {
    /// Stores `grant` as the newest one. Its extension applies only if the renewal was sent after the last bounding grant arrived,
    /// because the leader may have answered an earlier renewal from older state (rule P13).
    fn accept_grant(&mut self, grant: &v1::Grant, sent_ns: u64, now_ns: u64) -> AcceptedGrant {
        let newest_sent_ns = self.granted.map_or(sent_ns, |granted| granted.renewal_sent_ns.max(sent_ns));
        let unextended = AcceptedGrant {
            renewal_sent_ns: newest_sent_ns,
            lease_ns: self.lease_ns,
            hold_extension_ns: 0,
            unbounded: false,
        };
        let granted = if grant.bounding {
            self.bounding = Some((now_ns, grant.phase));
            self.extended = false;
            unextended
        } else if self.bounding.is_some_and(|(arrived_ns, _)| sent_ns < arrived_ns) {
            unextended
        } else {
            let extension_ns = grant.widen_ms.saturating_mul(NS_PER_MS);
            self.extended |= grant.unbounded || extension_ns > 0;
            AcceptedGrant {
                renewal_sent_ns: sent_ns,
                hold_extension_ns: extension_ns,
                unbounded: grant.unbounded,
                ..unextended
            }
        };
        self.granted = Some(granted);
        granted
    }
}
