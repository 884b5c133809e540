//! Decides how the leader answers a host's request to renew its lease, and gives the lease timers in
//! `lease.rs` their view of the replicated state. There is no I/O and no clock here, so the simulation runs
//! the same code.
//!
//! A *grant* extends the lease. A *fence* is the leader's committed declaration that runners of a silent host
//! are dead; it *covers* the runners that it names. A *host epoch* lasts from a host's admission to its next
//! fence, and only the current one can be renewed (rule P3 in docs/protocol.md).

use stratavore_model::command::HostReachable;
use stratavore_model::query::{self, Coverable, GrantTerms};
use stratavore_model::{Command, Epoch, HostId, HostRecord, HostState, State};
use stratavore_proto::v1;

use crate::convert::id;
use crate::leader::idle;
use crate::leader::lease::{HostView, LeaseState, Leases, Moment, Renewal, RenewalAnswer};

/// The answer that is sent to the agent.
#[derive(Debug, Clone, PartialEq)]
pub enum RenewalReply {
    Grant(v1::Grant),
    Refused(v1::Refused),
}

/// The answer to one renewal, and the commands that the leader must propose because of it.
#[derive(Debug, Default)]
pub struct RenewalDecision {
    /// Marks an unreachable host as reachable again. Must be proposed before the answer is sent.
    pub reachable: Option<Command>,
    /// `None` while the outcome of a proposed fence is unknown: the leader may then neither grant nor refuse
    /// (rule P7).
    pub answer: Option<RenewalReply>,
    /// A command to propose after the answer is sent.
    pub follow_up: Option<Command>,
}

/// Decides a renewal. `state` is the applied state at index `at`. After the renewal has arrived, a majority
/// must confirm that this node still leads, and only then may the caller read the state (rule P5).
/// `idle_per_second` is the setting `daemon.idle_renewals_per_second`.
pub fn decide_renewal(
    leases: &mut Leases,
    state: &State,
    at: u64,
    host: HostId,
    renewal: v1::Renewal,
    received: Moment,
    idle_per_second: u32,
) -> RenewalDecision {
    let Some(claimed_epoch) = renewal.host_epoch.map(id::epoch_of) else {
        return RenewalDecision {
            answer: Some(RenewalReply::Refused(fenced_refusal(state, host))),
            ..RenewalDecision::default()
        };
    };
    let (terms, unreachable) = terms_of(state, host, &renewal);
    // A *bounding* grant shortens the deadlines of the host's runners, and carries a `phase` other than 0. The
    // agent repeats that number here once every runner has the shorter deadline.
    let bounded_phase = renewal.bounded_phase;
    let request = Renewal { host, host_epoch: claimed_epoch, bounded_phase, at, received, terms };
    let (answer, follow_up) = leases.on_renewal(&request);
    match answer {
        // `unbounded` grants a lease without end to a cluster's only host. `widen_ms` lengthens a lease during maintenance.
        RenewalAnswer::Grant { unbounded, phase, widen_ms } => RenewalDecision {
            reachable: unreachable
                .then_some(Command::HostReachable(HostReachable { host, host_epoch: claimed_epoch })),
            answer: Some(RenewalReply::Grant(v1::Grant {
                renewal: Some(renewal),
                unbounded,
                bounding: phase != 0,
                widen_ms,
                phase,
                idle_renew_ms: idle::renew_ms(state, host, idle_per_second),
            })),
            follow_up,
        },
        RenewalAnswer::Fenced => RenewalDecision {
            answer: Some(RenewalReply::Refused(fenced_refusal(state, host))),
            follow_up,
            ..RenewalDecision::default()
        },
        RenewalAnswer::NoAnswer => RenewalDecision { follow_up, ..RenewalDecision::default() },
    }
}

/// Returns what the host may be granted, and whether it is marked unreachable. The terms are `None` unless
/// the renewal names the host's current host epoch and boot.
fn terms_of(state: &State, host: HostId, renewal: &v1::Renewal) -> (Option<GrantTerms>, bool) {
    let Some(record) = state.host(host) else { return (None, false) };
    let claimed_epoch = renewal.host_epoch.map(id::epoch_of);
    if claimed_epoch.is_none() || claimed_epoch != record.host_epoch || renewal.boot_id != record.boot_id {
        return (None, false);
    }
    match record.state {
        HostState::Ready => (query::grant_terms(state, host), false),
        HostState::Unreachable => (query::grant_terms(state, host), true),
        HostState::Joined | HostState::Removed => (None, false),
    }
}

/// Builds the refusal for a host whose host epoch has ended. It lists the runners that the agent must kill
/// before the host is admitted again (rule P3).
pub(crate) fn fenced_refusal(state: &State, host: HostId) -> v1::Refused {
    let covered = state.host(host).map(|record| record.covered.clone()).unwrap_or_default();
    let to_message = |(runner, epoch): (stratavore_model::RunnerId, Epoch)| v1::RunnerEpoch {
        runner: runner.to_string(),
        epoch: Some(id::epoch(epoch)),
    };
    v1::Refused {
        code: "fenced".to_owned(),
        message: "the host epoch has ended: stop the fenced runners, then connect again".to_owned(),
        covered: covered.into_iter().map(to_message).collect(),
    }
}

/// Returns what the lease timers need to know about a host. After a reboot, runners of an earlier boot may
/// still be alive. A view can name only one such boot, so each further one gets an extra view (rule P8).
fn views(state: &State, host: &HostRecord) -> impl Iterator<Item = HostView> + use<> {
    let boots = query::earlier_boots(state, host);
    let view = HostView {
        host: host.id,
        live: host.host_epoch,
        ready: host.state == HostState::Ready,
        fenced: host.fenced,
        rebooted: boots.first().copied().or_else(|| host.rebooted.map(|reboot| reboot.old)),
        unlisted: host.unlisted,
        ttl_ms: host.lease.ttl_ms,
    };
    let extra_views = boots.into_iter().skip(1).map(move |old| HostView {
        live: None,
        ready: false,
        fenced: None,
        rebooted: Some(old),
        unlisted: false,
        ..view
    });
    std::iter::once(view).chain(extra_views)
}

impl LeaseState for State {
    fn hosts(&self) -> Vec<HostView> {
        let mut all = Vec::with_capacity(Self::hosts(self).len());
        Self::hosts(self).for_each(|host| all.extend(views(self, host)));
        all
    }

    fn coverable(&self, host: HostId) -> Vec<Coverable> {
        query::coverable(self, host)
    }

    fn reboot_waiting(&self, host: HostId) -> Vec<Coverable> {
        query::reboot_waiting(self, host)
    }

    fn waiting_for_boot(&self, host: HostId, old: Epoch) -> Vec<Coverable> {
        query::waiting_for_boot(self, host, old)
    }

    fn hold_max_ms(&self) -> u64 {
        self.cluster().map(|cluster| cluster.lease).unwrap_or_default().hold_max_ms
    }
}
