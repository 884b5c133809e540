//! The replicated command `SetMaintenance`, behind `stratavore cluster maintenance` (rule P13 in docs/protocol.md).
//!
//! *Maintenance* is an announced absence of the nodes, during which leases and holds are extended (widened). A host's *lease* is how long
//! it counts as present; the leader renews it with *grants*. A runner's *hold* is how long it may keep running while its host has no
//! contact with the leader. A *fence* is the leader's declaration that runners on a silent host are dead, so that they may start elsewhere.

use std::sync::Arc;

use serde::Serialize;

use crate::audit::Arguments;
use crate::cluster::{ClusterRecord, Maintenance};
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::host::{HostLease, HostRecord, HostState};
use crate::identity::Actor;
use crate::limits::MAINTENANCE_MS_MAX;
use crate::reply::{Code, Rejected, Reply};
use crate::row::Row;
use crate::tx::Tx;

/// Extends every hold for a while, so that no runner stops while the nodes are away. If a node sends this before it stops, the maintenance
/// is automatic, and the leader may end it early. Only a person can end what a person has set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SetMaintenance {
    /// How long the maintenance lasts from now; 0 ends it.
    pub for_ms: u64,
}

impl CommandHandler for SetMaintenance {
    const NAME: &'static str = "set_maintenance";
    const ALLOWED_SENDERS: Senders = Senders::Custom;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        !matches!(actor, Actor::Host(_))
    }

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("for_ms", self.for_ms);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(cluster) = tx.state().cluster().cloned() else {
            return Err(Rejected::new(Code::NotInitialized, "there is no cluster here yet", ""));
        };
        if self.for_ms > MAINTENANCE_MS_MAX {
            let message = format!("{} ms is over the limit of {MAINTENANCE_MS_MAX} ms", self.for_ms);
            return Err(Rejected::bad_argument("for_ms", message, "ask for 30m or less; repeat if needed"));
        }
        let now = tx.now();
        let automatic = matches!(tx.actor, Actor::Node(_));
        let set_by_person = cluster.maintenance.filter(|current| !current.automatic && now < current.until);
        if set_by_person.is_some() && !matches!(tx.actor, Actor::User(_)) {
            let message = "maintenance was set by a person, and lasts as long as that person said";
            return Err(Rejected::new(Code::NotAllowed, message, "it ends by itself, or with --end"));
        }
        let maintenance = match self.for_ms {
            0 => cluster.maintenance.map(|current| current.ended_by(now)),
            hold_ms => {
                Some(Maintenance { until: now.plus(hold_ms), hold_ms, at: tx.position.index, automatic })
            }
        };
        tx.event(EventKind::ClusterMaintenance, &format!("for {} ms", self.for_ms));
        tx.put(Row::Cluster(Arc::new(ClusterRecord { maintenance, ..cluster })));
        extend_all_leases(tx, self.for_ms);
        Ok(Success::done(Reply::Done))
    }
}

/// Records the extension in the row of each host that may get extended grants from now on. A row keeps the largest extension until the host
/// confirms that its deadlines are back to normal.
fn extend_all_leases(tx: &mut Tx<'_>, widen_ms: u64) {
    // An unreachable host is granted nothing, so it is skipped; its row gets the extension when it is reachable again. Clusters before
    // version 6 do not skip it.
    let is_version_6 = tx.state().is_at(VERSION_6);
    let may_get_grants = |host: &HostRecord| {
        host.state == HostState::Ready || (!is_version_6 && host.state != HostState::Removed)
    };
    let needs_extension = |host: &&HostRecord| {
        host.host_epoch.is_some() && may_get_grants(host) && host.lease.widened_ms < widen_ms
    };
    let hosts: Vec<_> = tx.state().hosts().filter(needs_extension).cloned().collect();
    for host in hosts {
        tx.put_host(HostRecord { lease: HostLease { widened_ms: widen_ms, ..host.lease }, ..host });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::lab::{HOLD_WAITED, LEASE_WAITED, Lab};
    use crate::query::{any_finite_hold, coverable, grant_terms};

    const MINUTE: u64 = 60_000;

    // The last argument of `Lab::placed`: whether the runner is known to run.
    const RUNNING: bool = true;
    const STARTING: bool = false;

    #[test]
    fn p13_a_fence_honours_the_widest_lease_that_a_host_may_still_hold() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        lab.lease_bounded(a).unwrap();
        let (runner, _) = lab.placed(a, Stop, RUNNING);
        let (starting, _) = lab.placed(a, Keep, STARTING);
        lab.maintenance(20 * MINUTE).unwrap();
        assert_eq!(grant_terms(&lab.state, a).unwrap().widen_ms, 20 * MINUTE);
        assert!(lab.fence(a, HOLD_WAITED, &[runner]).is_err());
        assert!(lab.fence(a, LEASE_WAITED, &[starting]).is_err());
        // The maintenance has expired, so new grants are not extended. But a fence still waits longer until the host confirms that.
        lab.pass(21 * MINUTE);
        // Any command will do to advance the cluster's time.
        lab.cordon("b", true).unwrap();
        let terms = grant_terms(&lab.state, a).unwrap();
        assert_eq!((terms.widen_ms, terms.lower), (0, true));
        assert!(lab.fence(a, HOLD_WAITED, &[runner]).is_err());
        lab.lease_bounded(a).unwrap();
        assert_eq!(lab.state.host(a).unwrap().lease.widened_ms, 0);
        lab.fence(a, HOLD_WAITED, &[runner]).unwrap();
        // The other host has not reported that.
        assert_eq!(lab.state.host(b).unwrap().lease.widened_ms, 20 * MINUTE);
    }

    #[test]
    fn p13_a_confirmation_during_maintenance_keeps_the_extension() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        let (_, _) = lab.placed(a, Stop, RUNNING);
        lab.maintenance(20 * MINUTE).unwrap();
        lab.lease_bounded(a).unwrap();
        assert_eq!(coverable(&lab.state, a)[0].hold_ms, 20 * MINUTE + 120_000);
        // A new host epoch during maintenance gets the extension too.
        lab.connect(a, "boot-a2", 2, vec![]);
        assert_eq!(lab.state.host(a).unwrap().lease.widened_ms, 20 * MINUTE);
        lab.maintenance(0).unwrap();
        assert_eq!(grant_terms(&lab.state, a).unwrap().widen_ms, 0);
        assert!(grant_terms(&lab.state, a).unwrap().lower);
    }

    #[test]
    fn p4_a_clock_that_is_set_back_does_not_bring_maintenance_back() {
        let mut lab = Lab::new();
        let (a, _) = lab.two_hosts(4);
        lab.maintenance(20 * MINUTE).unwrap();
        let true_time = lab.now;
        lab.pass(21 * MINUTE);
        lab.cordon("b", true).unwrap();
        lab.lease_bounded(a).unwrap();
        lab.user(Command::ResetClock(crate::command::ResetClock { to: true_time })).unwrap();
        let terms = grant_terms(&lab.state, a).unwrap();
        assert_eq!((terms.widen_ms, terms.lower), (0, false));
        lab.now = true_time;
        let b = lab.state.host_named(&"b".parse().unwrap()).unwrap().id;
        assert_eq!(grant_terms(&lab.state, b).unwrap().widen_ms, 0, "not even where it may still be held");
    }

    #[test]
    fn p4_a_confirmation_from_before_maintenance_is_refused() {
        let mut lab = Lab::new();
        let (a, _) = lab.two_hosts(4);
        let host_epoch = lab.state.host(a).unwrap().host_epoch.unwrap();
        lab.maintenance(MINUTE).unwrap();
        lab.pass(10 * MINUTE);
        let before =
            Command::LeaseBounded(crate::command::LeaseBounded { host: a, host_epoch, maintenance: 0 });
        assert_eq!(lab.system(before).unwrap_err().code, Code::Fenced);
        assert_eq!(lab.state.host(a).unwrap().lease.widened_ms, MINUTE);
        lab.lease_bounded(a).unwrap();
        assert_eq!(lab.state.host(a).unwrap().lease.widened_ms, 0);
    }

    fn set(for_ms: u64) -> Command {
        Command::SetMaintenance(SetMaintenance { for_ms })
    }

    fn current_maintenance(lab: &Lab) -> Maintenance {
        lab.state.cluster().unwrap().maintenance.unwrap()
    }

    #[test]
    fn p13_a_leader_ends_what_a_node_set_and_not_what_a_person_set() {
        let mut lab = Lab::new();
        lab.two_hosts(4);
        lab.as_node(set(20 * MINUTE)).unwrap();
        assert!(current_maintenance(&lab).automatic);
        lab.system(set(0)).unwrap();
        assert_eq!(lab.state.cluster().unwrap().maintenance_extension_ms(lab.state.now()), 0);
        lab.maintenance(20 * MINUTE).unwrap();
        let set_by_person = current_maintenance(&lab);
        assert_eq!(lab.system(set(0)).unwrap_err().code, Code::NotAllowed);
        assert_eq!(lab.as_node(set(MINUTE)).unwrap_err().code, Code::NotAllowed);
        assert_eq!(current_maintenance(&lab), set_by_person);
        // A person may end both, and set a longer one over a node's.
        lab.maintenance(0).unwrap();
        lab.as_node(set(MINUTE)).unwrap();
        lab.maintenance(20 * MINUTE).unwrap();
        assert!(!current_maintenance(&lab).automatic);
        // Expired maintenance blocks nothing.
        lab.pass(21 * MINUTE);
        lab.cordon("b", true).unwrap();
        lab.as_node(set(MINUTE)).unwrap();
        assert!(current_maintenance(&lab).automatic);
    }

    #[test]
    fn p13_only_runners_with_deadlines_need_maintenance() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let alone = lab.host("a", 4);
        lab.placed(alone, Stop, RUNNING);
        assert!(!any_finite_hold(&lab.state), "the only host's lease is unbounded");
        lab.host("b", 4);
        assert!(any_finite_hold(&lab.state), "its shims may hold deadlines from now on");
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        lab.placed(a, Keep, RUNNING);
        assert!(!any_finite_hold(&lab.state), "what is kept lives on");
        lab.placed(a, Keep, STARTING);
        assert!(any_finite_hold(&lab.state), "until it is known to run it has a lease (P10)");
    }

    #[test]
    fn p13_at_most_half_an_hour() {
        let mut lab = Lab::new();
        assert_eq!(lab.maintenance(30 * MINUTE + 1).unwrap_err().code, Code::BadArgument);
        lab.maintenance(30 * MINUTE).unwrap();
        assert_eq!(lab.events_of(EventKind::ClusterMaintenance), 1);
    }
}
