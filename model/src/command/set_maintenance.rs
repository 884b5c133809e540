//! `stratavore cluster maintenance` (P13).

use std::sync::Arc;

use serde::Serialize;

use crate::audit::Arguments;
use crate::cluster::{ClusterRecord, Maintenance};
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who, hash};
use crate::event::EventKind;
use crate::host::{HostLease, HostRecord, HostState};
use crate::identity::Actor;
use crate::limits::MAINTENANCE_MS_MAX;
use crate::reply::{Code, Rejected, Reply};
use crate::row::Row;
use crate::tx::Tx;

/// Extends every finite hold for a while, so that a planned absence of the control plane ends nothing. Maintenance that a node sets
/// before it stops is automatic: the leader ends only that kind on its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SetMaintenance {
    /// From now on; 0 ends it.
    pub for_ms: u64,
}

impl Body for SetMaintenance {
    const NAME: &'static str = "set_maintenance";
    const WHO: Who = Who::ByContent;

    fn may(&self, actor: &Actor) -> bool {
        !matches!(actor, Actor::Host(_))
    }

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.add("for_ms", self.for_ms);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(cluster) = tx.state().cluster().cloned() else {
            return Err(Rejected::new(Code::NotInitialized, "there is no cluster here yet", ""));
        };
        if self.for_ms > MAINTENANCE_MS_MAX {
            let message = format!("{} ms are more than {MAINTENANCE_MS_MAX}", self.for_ms);
            return Err(Rejected::bad_argument("for_ms", message, "ask for 30m or less, again if need be"));
        }
        let now = tx.now();
        let automatic = matches!(tx.actor, Actor::Node(_));
        let a_persons = cluster.maintenance.filter(|present| !present.automatic && now < present.until);
        if a_persons.is_some() && !matches!(tx.actor, Actor::User(_)) {
            let message = "maintenance was set by a person, and lasts as long as that person said";
            return Err(Rejected::new(Code::NotAllowed, message, "it ends by itself, or with --end"));
        }
        let maintenance = match self.for_ms {
            0 => cluster.maintenance.map(|present| present.over(now)),
            hold_ms => {
                Some(Maintenance { until: now.plus(hold_ms), hold_ms, at: tx.position.index, automatic })
            }
        };
        tx.event(EventKind::ClusterMaintenance, &format!("for {} ms", self.for_ms));
        tx.put(Row::Cluster(Arc::new(ClusterRecord { maintenance, ..cluster })));
        widen_all(tx, self.for_ms);
        Ok(Success::done(Reply::Done))
    }
}

/// From this entry on, any host may be granted this extension; each host's row remembers the largest until the host proves that it has
/// ended.
fn widen_all(tx: &mut Tx<'_>, widen_ms: u64) {
    // An unresponsive host is granted nothing; when it is reachable again, its row records the extension first.
    let revised = tx.state().is_at(REVISED_SINCE);
    let heard =
        |host: &HostRecord| host.state == HostState::Ready || (!revised && host.state != HostState::Removed);
    let narrower =
        |host: &&HostRecord| host.host_epoch.is_some() && heard(host) && host.lease.widened_ms < widen_ms;
    let hosts: Vec<_> = tx.state().hosts().filter(narrower).cloned().collect();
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

    #[test]
    fn p13_a_fence_honours_the_widest_lease_that_a_host_may_still_hold() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        lab.lease_bounded(a).unwrap();
        let (runner, _) = lab.placed(a, Stop, true);
        let (starting, _) = lab.placed(a, Keep, false);
        lab.maintenance(20 * MINUTE).unwrap();
        assert_eq!(grant_terms(&lab.state, a).unwrap().widen_ms, 20 * MINUTE);
        assert!(lab.fence(a, HOLD_WAITED, &[runner]).is_err());
        assert!(lab.fence(a, LEASE_WAITED, &[starting]).is_err());
        // Expired: no more extended grants, but only the host's report removes the extension.
        lab.pass(21 * MINUTE);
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
    fn p13_a_host_that_says_so_during_maintenance_stays_wide() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        let (_, _) = lab.placed(a, Stop, true);
        lab.maintenance(20 * MINUTE).unwrap();
        lab.lease_bounded(a).unwrap();
        assert_eq!(coverable(&lab.state, a)[0].hold_ms, 20 * MINUTE + 120_000);
        // A new host epoch under the same boot is granted no less.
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
        let right = lab.now;
        lab.pass(21 * MINUTE);
        lab.cordon("b", true).unwrap();
        lab.lease_bounded(a).unwrap();
        lab.user(Command::ResetClock(crate::command::ResetClock { to: right })).unwrap();
        let terms = grant_terms(&lab.state, a).unwrap();
        assert_eq!((terms.widen_ms, terms.lower), (0, false));
        lab.now = right;
        let b = lab.state.host_named(&"b".parse().unwrap()).unwrap().id;
        assert_eq!(grant_terms(&lab.state, b).unwrap().widen_ms, 0, "not even where it may still be held");
    }

    #[test]
    fn p4_a_proof_from_before_maintenance_narrows_nothing_whatever_the_clock_says() {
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

    fn present(lab: &Lab) -> Maintenance {
        lab.state.cluster().unwrap().maintenance.unwrap()
    }

    #[test]
    fn p13_a_leader_ends_what_a_node_set_and_not_what_a_person_set() {
        let mut lab = Lab::new();
        lab.two_hosts(4);
        lab.as_node(set(20 * MINUTE)).unwrap();
        assert!(present(&lab).automatic);
        lab.system(set(0)).unwrap();
        assert_eq!(lab.state.cluster().unwrap().widening(lab.state.now()), 0);
        lab.maintenance(20 * MINUTE).unwrap();
        let persons = present(&lab);
        assert_eq!(lab.system(set(0)).unwrap_err().code, Code::NotAllowed);
        assert_eq!(lab.as_node(set(MINUTE)).unwrap_err().code, Code::NotAllowed);
        assert_eq!(present(&lab), persons);
        // A person may end both, and set a longer one over a node's.
        lab.maintenance(0).unwrap();
        lab.as_node(set(MINUTE)).unwrap();
        lab.maintenance(20 * MINUTE).unwrap();
        assert!(!present(&lab).automatic);
        // Expired maintenance blocks nothing.
        lab.pass(21 * MINUTE);
        lab.cordon("b", true).unwrap();
        lab.as_node(set(MINUTE)).unwrap();
        assert!(present(&lab).automatic);
    }

    #[test]
    fn p13_only_what_ends_by_itself_needs_maintenance() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let alone = lab.host("a", 4);
        lab.placed(alone, Stop, true);
        assert!(!any_finite_hold(&lab.state), "the only host's lease is unbounded");
        lab.host("b", 4);
        assert!(any_finite_hold(&lab.state), "its shims may hold deadlines from now on");
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        lab.placed(a, Keep, true);
        assert!(!any_finite_hold(&lab.state), "what is kept lives on");
        lab.placed(a, Keep, false);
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
