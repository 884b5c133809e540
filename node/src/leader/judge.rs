//! Decides the leader's reply to a renewal (P3, P5, P7), and what its clocks read from the applied state. No I/O and no clock, so that
//! the simulation runs the same code.

use stratavore_model::command::HostReachable;
use stratavore_model::query::{self, Coverable, GrantTerms};
use stratavore_model::{Command, Epoch, HostId, HostRecord, HostState, State};
use stratavore_proto::v1;

use crate::convert::id;
use crate::leader::idle;
use crate::leader::lease::{HostView, Leases, Moment, Renewal, RenewalAnswer, World};

/// What the agent is told.
#[derive(Debug, Clone, PartialEq)]
pub enum RenewalReply {
    Grant(v1::Grant),
    Refused(v1::Refused),
}

/// What follows from one renewal.
#[derive(Debug, Default)]
pub struct RenewalDecision {
    /// To be proposed before the answer goes out: the host was shown as unreachable.
    pub reachable: Option<Command>,
    /// None: the leader may neither grant nor refuse (P7).
    pub word: Option<RenewalReply>,
    /// To be proposed after the answer.
    pub due: Option<Command>,
}

/// Decides a renewal on the state as of index `at`, applied after a quorum round that began after the renewal arrived (P5).
/// `idle_per_second`: the setting `daemon.idle_renewals_per_second`.
pub fn judge(
    leases: &mut Leases,
    state: &State,
    at: u64,
    host: HostId,
    renewal: v1::Renewal,
    received: Moment,
    idle_per_second: u32,
) -> RenewalDecision {
    let Some(named) = renewal.host_epoch.map(id::epoch_of) else {
        return RenewalDecision {
            word: Some(RenewalReply::Refused(fenced(state, host))),
            ..RenewalDecision::default()
        };
    };
    let (terms, unreachable) = terms_of(state, host, &renewal);
    let bounded_phase = renewal.bounded_phase;
    let judged = Renewal { host, host_epoch: named, bounded_phase, at, received, terms };
    let (answer, due) = leases.on_renewal(&judged);
    match answer {
        RenewalAnswer::Grant { unbounded, phase, widen_ms } => RenewalDecision {
            reachable: unreachable
                .then_some(Command::HostReachable(HostReachable { host, host_epoch: named })),
            word: Some(RenewalReply::Grant(v1::Grant {
                renewal: Some(renewal),
                unbounded,
                bounding: phase != 0,
                widen_ms,
                phase,
                idle_renew_ms: idle::renew_ms(state, host, idle_per_second),
            })),
            due,
        },
        RenewalAnswer::Fenced => RenewalDecision {
            word: Some(RenewalReply::Refused(fenced(state, host))),
            due,
            ..RenewalDecision::default()
        },
        RenewalAnswer::Silence => RenewalDecision { due, ..RenewalDecision::default() },
    }
}

/// What the applied state says about the renewal's host epoch, and whether the host is shown as unreachable.
fn terms_of(state: &State, host: HostId, renewal: &v1::Renewal) -> (Option<GrantTerms>, bool) {
    let Some(record) = state.host(host) else { return (None, false) };
    let named = renewal.host_epoch.map(id::epoch_of);
    if named.is_none() || named != record.host_epoch || renewal.boot_id != record.boot_id {
        return (None, false);
    }
    match record.state {
        HostState::Ready => (query::grant_terms(state, host), false),
        HostState::Unreachable => (query::grant_terms(state, host), true),
        HostState::Joined | HostState::Removed => (None, false),
    }
}

/// P3: what the agent must show dead before its host gets a new epoch.
pub(crate) fn fenced(state: &State, host: HostId) -> v1::Refused {
    let covered = state.host(host).map(|record| record.covered.clone()).unwrap_or_default();
    let line = |(runner, epoch): (stratavore_model::RunnerId, Epoch)| v1::RunnerEpoch {
        runner: runner.to_string(),
        epoch: Some(id::epoch(epoch)),
    };
    v1::Refused {
        code: "fenced".to_owned(),
        message: "the host epoch has ended: end what a fence covers, then connect again".to_owned(),
        covered: covered.into_iter().map(line).collect(),
    }
}

/// One view for the host, and one more for each earlier boot beyond the first that a runner waits for (P8).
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
    let further = boots.into_iter().skip(1).map(move |old| HostView {
        live: None,
        ready: false,
        fenced: None,
        rebooted: Some(old),
        unlisted: false,
        ..view
    });
    std::iter::once(view).chain(further)
}

impl World for State {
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
