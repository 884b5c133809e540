//! Decides how the leader answers a host's request to renew its lease. This module also supplies the lease timers in `lease.rs`
//! with the facts that they need from the replicated state. There is no I/O and no clock here, so the simulation tests run the
//! same code.
//!
//! A host that loses contact with the leader stops each runner at that runner's *deadline*, so that the runner can start
//! elsewhere. A *grant* is the answer that extends the lease and postpones the deadlines.
//!
//! A lease can be renewed only within the host's current host epoch (rule P3 in docs/internals/protocol.md).

use stratavore_model::command::HostReachable;
use stratavore_model::state::query::{self, Coverable, GrantTerms};
use stratavore_model::{Command, Epoch, HostId, HostRecord, HostState, State};
use stratavore_proto::v1;

use crate::convert::id;
use crate::leader::idle;
use crate::leader::lease::{HostView, LeaseState, Leases, Moment, Renewal, RenewalAnswer};

/// The answer that is sent to the host agent.
#[derive(Debug, Clone, PartialEq)]
pub enum RenewalReply {
    Grant(v1::Grant),
    Refused(v1::Refused),
}

/// The answer to one renewal, and the Raft commands that the leader must propose because of the renewal.
#[derive(Debug, Default)]
pub struct RenewalDecision {
    /// A command that marks an unreachable host as reachable again. It must be proposed before the answer is sent.
    pub mark_reachable: Option<Command>,
    /// `None` while the outcome of a proposed fence is unknown, because the leader must then neither grant nor refuse (rule P7).
    pub answer: Option<RenewalReply>,
    /// A command to propose after the answer is sent. The leader sometimes extends or removes the runners' deadlines, for example
    /// during a planned downtime. This command records that the host has put the normal deadlines back.
    pub follow_up: Option<Command>,
}

/// Decides how to answer a renewal, and updates the lease timers in `leases`.
///
/// Between receiving the renewal and reading `state`, the caller must have a majority of the nodes confirm that this node is
/// still the leader (rule P5). `applied_index` is the Raft log index of `state`.
///
/// A host without runners can be told to renew less often: about once every `host count / idle_renewals_per_second` seconds, as
/// far as the length of the lease allows. The count includes all hosts of the cluster, with or without runners.
pub fn decide_renewal(
    leases: &mut Leases,
    state: &State,
    applied_index: u64,
    host: HostId,
    renewal: v1::Renewal,
    received_at: Moment,
    idle_renewals_per_second: u32,
) -> RenewalDecision {
    let Some(claimed_epoch) = renewal.host_epoch.map(id::epoch_from_proto) else {
        return RenewalDecision {
            answer: Some(RenewalReply::Refused(fenced_refusal(state, host))),
            ..RenewalDecision::default()
        };
    };
    let (terms, is_unreachable) = grant_terms_for(state, host, &renewal);
    // A grant can extend the runners' deadlines or remove them (see `extension_ms` and `unbounded` below). To bring the deadlines
    // back to normal, the leader later sends *bounding* grants. Each unbroken series of bounding grants has a nonzero number, the
    // `phase`. Once all the host's runners have normal deadlines, the host agent sends that number back as `bounded_phase`.
    let bounded_phase = renewal.bounded_phase;
    let request =
        Renewal { host, host_epoch: claimed_epoch, bounded_phase, applied_index, received_at, terms };
    let (answer, follow_up) = leases.on_renewal(&request);
    match answer {
        // `unbounded` means that the runners get no deadlines, because the cluster has no other host to restart them on.
        // `extension_ms` is added to the lease and the deadlines during a planned downtime of the Raft nodes.
        RenewalAnswer::Grant { unbounded, phase, extension_ms } => RenewalDecision {
            mark_reachable: is_unreachable
                .then_some(Command::HostReachable(HostReachable { host, host_epoch: claimed_epoch })),
            answer: Some(RenewalReply::Grant(v1::Grant {
                renewal: Some(renewal),
                unbounded,
                bounding: phase != 0,
                widen_ms: extension_ms,
                phase,
                idle_renew_ms: idle::renewal_interval_ms(state, host, idle_renewals_per_second),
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

/// Returns the terms on which the host's lease can be renewed, and whether the host is marked unreachable. The terms are `None`
/// unless the renewal names the host's current host epoch and its current boot id.
fn grant_terms_for(state: &State, host: HostId, renewal: &v1::Renewal) -> (Option<GrantTerms>, bool) {
    let Some(record) = state.host(host) else { return (None, false) };
    let claimed_epoch = renewal.host_epoch.map(id::epoch_from_proto);
    if claimed_epoch.is_none() || claimed_epoch != record.host_epoch || renewal.boot_id != record.boot_id {
        return (None, false);
    }
    match record.state {
        HostState::Ready => (query::grant_terms(state, host), false),
        HostState::Unreachable => (query::grant_terms(state, host), true),
        HostState::Joined | HostState::Removed => (None, false),
    }
}

/// Builds the refusal for a host whose host epoch has ended. It lists the runners that the host agent must kill
/// before the host is accepted again (rule P3).
pub(crate) fn fenced_refusal(state: &State, host: HostId) -> v1::Refused {
    let covered = state.host(host).map(|record| record.covered.clone()).unwrap_or_default();
    // This `epoch` is the runner's, not a host epoch.
    let to_proto = |(runner, epoch): (stratavore_model::RunnerId, Epoch)| v1::RunnerEpoch {
        runner: runner.to_string(),
        epoch: Some(id::epoch_to_proto(epoch)),
    };
    v1::Refused {
        code: "fenced".to_owned(),
        message: "the host epoch has ended: stop the fenced runners, then connect again".to_owned(),
        covered: covered.into_iter().map(to_proto).collect(),
    }
}

/// Returns what the lease timers need to know about a host. Normally this is a single [`HostView`].
///
/// A host that reports a new boot id has probably rebooted, but it might be a clone of a machine that is still running. The
/// timers therefore also track each earlier boot whose runners might be alive (rule P8). An earlier boot is identified by the
/// host epoch that it had. A view has room for only one earlier boot, so each further boot gets an extra view.
fn host_views(state: &State, host: &HostRecord) -> impl Iterator<Item = HostView> + use<> {
    let earlier_boot_epochs = query::earlier_boot_epochs(state, host);
    let view = HostView {
        host: host.id,
        current_epoch: host.host_epoch,
        is_reachable: host.state == HostState::Ready,
        fenced_epoch: host.ended_host_epoch,
        // `reboot.old` is the host epoch from before the latest reboot.
        earlier_boot_epoch: earlier_boot_epochs
            .first()
            .copied()
            .or_else(|| host.rebooted.map(|reboot| reboot.old)),
        // Whether the host has yet to report its runners since the cluster was restored or recovered.
        is_runner_list_missing: host.is_runner_list_missing,
        ttl_ms: host.lease.ttl_ms,
    };
    let extra_views = earlier_boot_epochs.into_iter().skip(1).map(move |boot_epoch| HostView {
        current_epoch: None,
        is_reachable: false,
        fenced_epoch: None,
        earlier_boot_epoch: Some(boot_epoch),
        is_runner_list_missing: false,
        ..view
    });
    std::iter::once(view).chain(extra_views)
}

impl LeaseState for State {
    fn hosts(&self) -> Vec<HostView> {
        let mut views = Vec::with_capacity(Self::hosts(self).len());
        let is_over =
            |host: &HostRecord| host.state == HostState::Removed && self.runners_on(host.id).next().is_none();
        Self::hosts(self).filter(|host| !is_over(host)).for_each(|host| views.extend(host_views(self, host)));
        views
    }

    /// The runners that a fence is allowed to cover once the host has been silent for long enough.
    fn coverable_runners(&self, host: HostId) -> Vec<Coverable> {
        query::coverable_runners(self, host)
    }

    fn runners_of_earlier_boots(&self, host: HostId) -> Vec<Coverable> {
        query::runners_of_earlier_boots(self, host)
    }

    fn runners_of_boot(&self, host: HostId, boot_epoch: Epoch) -> Vec<Coverable> {
        query::runners_of_boot(self, host, boot_epoch)
    }

    fn hold_max_ms(&self) -> u64 {
        self.cluster().map(|cluster| cluster.lease).unwrap_or_default().hold_max_ms
    }
}
