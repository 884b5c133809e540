//! The replicated command `SetMaintenance`, behind `stratavore cluster maintenance` (rule P13 in docs/internals/protocol.md).
//!
//! During maintenance, leases and holds are extended.
//!
//! From each grant of its lease, a host computes the deadlines by which it must have stopped its runners. Only a host that has a
//! host epoch gets grants.

use std::sync::Arc;

use serde::Serialize;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::{ClusterRecord, Maintenance};
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::host::{HostLease, HostRecord, HostState};
use crate::identity::Actor;
use crate::limits::MAINTENANCE_MS_MAX;
use crate::migration::OldRule;
use crate::state::canonical::Format;
use crate::state::row::Row;

/// Extends every hold for a while, so that no runner stops while the nodes are away.
///
/// A node can send this command itself before it shuts down. Such maintenance is *automatic*, and the leader is allowed to end it
/// early. Maintenance that a person has set can be ended early only by a person.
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

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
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
            0 => cluster.maintenance.map(|current| current.ending_no_later_than(now)),
            // Every lease and hold is extended by the length of the maintenance.
            extension_ms => Some(Maintenance {
                until: now.plus(extension_ms),
                extension_ms,
                begun_at_index: tx.position.index,
                automatic,
            }),
        };
        tx.emit_event(EventKind::ClusterMaintenance, &format!("for {} ms", self.for_ms));
        tx.put(Row::Cluster(Arc::new(ClusterRecord { maintenance, ..cluster })));
        extend_all_leases(tx, self.for_ms);
        Ok(Success::done(Reply::Done))
    }
}

/// Records the extension in the row (the `HostRecord`) of each host that can get extended grants from now on. A row keeps the
/// largest extension until the host confirms that its deadlines are back to normal. The command `MarkLeaseBounded` then clears
/// the extension.
fn extend_all_leases(tx: &mut Tx<'_>, extension_ms: u64) {
    // An unreachable host is granted nothing, so it is skipped; its row gets the extension when it is reachable again.
    let is_old = tx.state().has_old_rule(OldRule::MaintenanceForAllHosts);
    let can_get_grants =
        |host: &HostRecord| host.state == HostState::Ready || (is_old && host.state != HostState::Removed);
    let needs_extension = |host: &&HostRecord| {
        host.host_epoch.is_some() && can_get_grants(host) && host.lease.max_extension_ms < extension_ms
    };
    let hosts: Vec<_> = tx.state().hosts().filter(needs_extension).cloned().collect();
    for host in hosts {
        tx.put_host(HostRecord { lease: HostLease { max_extension_ms: extension_ms, ..host.lease }, ..host });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::lab::{HOLD_EXPIRED_MS, Lab, WAIT_FOR_LEASE_MS};
    use crate::state::query::{coverable_runners, grant_terms, would_any_runner_stop};

    const MINUTE: u64 = 60_000;

    // In `Lab::place_runner(host, policy, running)`, `policy` says what the runner does when its host loses contact: `Stop` after
    // the hold, or `Keep` running. `running` says whether the runner is known to be running, and is one of these two constants.
    const RUNNING: bool = true;
    const STARTING: bool = false;

    #[test]
    fn p13_a_fence_waits_for_the_longest_lease_that_a_host_might_still_have() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, b) = lab.two_hosts(4);
        lab.confirm_normal_deadlines(a).unwrap();
        let (runner, _) = lab.place_runner(a, Stop, RUNNING);
        let (starting, _) = lab.place_runner(a, Keep, STARTING);
        lab.set_maintenance(20 * MINUTE).unwrap();
        assert_eq!(grant_terms(&lab.state, a).unwrap().extension_ms, 20 * MINUTE);
        // The second argument of `fence` is how long the host has been silent. Without maintenance, these silences would be long
        // enough: `runner` would have outlived its hold, and `starting` the lease. Now the hold and the lease are both extended.
        assert!(lab.fence(a, HOLD_EXPIRED_MS, &[runner]).is_err());
        assert!(lab.fence(a, WAIT_FOR_LEASE_MS, &[starting]).is_err());
        // Once the maintenance has expired, new grants are not extended, and they ask the host to shorten its deadlines. Until
        // the host confirms the shorter deadlines, a fence must still wait for the extended hold.
        lab.advance_clock(21 * MINUTE);
        // The cluster's time advances only when a command is applied. Which command does not matter.
        lab.cordon("b", true).unwrap();
        let terms = grant_terms(&lab.state, a).unwrap();
        assert_eq!((terms.extension_ms, terms.must_shorten_deadlines), (0, true));
        assert!(lab.fence(a, HOLD_EXPIRED_MS, &[runner]).is_err());
        lab.confirm_normal_deadlines(a).unwrap();
        assert_eq!(lab.state.host(a).unwrap().lease.max_extension_ms, 0);
        lab.fence(a, HOLD_EXPIRED_MS, &[runner]).unwrap();
        // The other host has not confirmed normal deadlines, so its row keeps the extension.
        assert_eq!(lab.state.host(b).unwrap().lease.max_extension_ms, 20 * MINUTE);
    }

    #[test]
    fn p13_a_confirmation_during_maintenance_keeps_the_extension() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        let (_, _) = lab.place_runner(a, Stop, RUNNING);
        lab.set_maintenance(20 * MINUTE).unwrap();
        lab.confirm_normal_deadlines(a).unwrap();
        // `coverable_runners` lists the runners that a fence can declare dead. The default hold is 120 s.
        assert_eq!(coverable_runners(&lab.state, a)[0].hold_ms, 20 * MINUTE + 120_000);
        // The host reconnects after a reboot. Its new host epoch gets the extension too.
        lab.connect(a, "boot-a2", 2, vec![]);
        assert_eq!(lab.state.host(a).unwrap().lease.max_extension_ms, 20 * MINUTE);
        lab.set_maintenance(0).unwrap();
        assert_eq!(grant_terms(&lab.state, a).unwrap().extension_ms, 0);
        assert!(grant_terms(&lab.state, a).unwrap().must_shorten_deadlines);
    }

    #[test]
    fn p4_a_clock_that_is_set_back_does_not_bring_maintenance_back() {
        let mut lab = Lab::new();
        let (a, _) = lab.two_hosts(4);
        lab.set_maintenance(20 * MINUTE).unwrap();
        let maintenance_start = lab.now;
        lab.advance_clock(21 * MINUTE);
        lab.cordon("b", true).unwrap();
        lab.confirm_normal_deadlines(a).unwrap();
        lab.apply_as_admin(Command::ResetClock(crate::command::ResetClock { to: maintenance_start }))
            .unwrap();
        let terms = grant_terms(&lab.state, a).unwrap();
        assert_eq!((terms.extension_ms, terms.must_shorten_deadlines), (0, false));
        lab.now = maintenance_start;
        let b = lab.state.host_named(&"b".parse().unwrap()).unwrap().id;
        assert_eq!(
            grant_terms(&lab.state, b).unwrap().extension_ms,
            0,
            "a host whose row still has the extension gets no extended grant either"
        );
    }

    #[test]
    fn p4_a_confirmation_from_before_maintenance_is_refused() {
        let mut lab = Lab::new();
        let (a, _) = lab.two_hosts(4);
        let host_epoch = lab.state.host(a).unwrap().host_epoch.unwrap();
        lab.set_maintenance(MINUTE).unwrap();
        lab.advance_clock(10 * MINUTE);
        // The command records that the host has confirmed normal deadlines. `maintenance: 0` says that the host did so before any
        // maintenance was set. The error code `Fenced` means here that the confirmation is outdated.
        let outdated_confirmation = Command::MarkLeaseBounded(crate::command::MarkLeaseBounded {
            host: a,
            host_epoch,
            maintenance: 0,
        });
        assert_eq!(lab.apply_as_system(outdated_confirmation).unwrap_err().code, Code::Fenced);
        assert_eq!(lab.state.host(a).unwrap().lease.max_extension_ms, MINUTE);
        lab.confirm_normal_deadlines(a).unwrap();
        assert_eq!(lab.state.host(a).unwrap().lease.max_extension_ms, 0);
    }

    fn maintenance_command(for_ms: u64) -> Command {
        Command::SetMaintenance(SetMaintenance { for_ms })
    }

    fn current_maintenance(lab: &Lab) -> Maintenance {
        lab.state.cluster().unwrap().maintenance.unwrap()
    }

    #[test]
    fn p13_the_leader_can_end_maintenance_set_by_a_node_but_not_by_a_person() {
        let mut lab = Lab::new();
        lab.two_hosts(4);
        lab.as_node(maintenance_command(20 * MINUTE)).unwrap();
        assert!(current_maintenance(&lab).automatic);
        lab.apply_as_system(maintenance_command(0)).unwrap();
        assert_eq!(lab.state.cluster().unwrap().maintenance_extension_ms(lab.state.now()), 0);
        lab.set_maintenance(20 * MINUTE).unwrap();
        let set_by_person = current_maintenance(&lab);
        assert_eq!(lab.apply_as_system(maintenance_command(0)).unwrap_err().code, Code::NotAllowed);
        assert_eq!(lab.as_node(maintenance_command(MINUTE)).unwrap_err().code, Code::NotAllowed);
        assert_eq!(current_maintenance(&lab), set_by_person);
        // A person can end either kind of maintenance, and can replace a node's maintenance with a longer one.
        lab.set_maintenance(0).unwrap();
        lab.as_node(maintenance_command(MINUTE)).unwrap();
        lab.set_maintenance(20 * MINUTE).unwrap();
        assert!(!current_maintenance(&lab).automatic);
        // After a person's maintenance has expired, a node can set maintenance again.
        lab.advance_clock(21 * MINUTE);
        lab.cordon("b", true).unwrap();
        lab.as_node(maintenance_command(MINUTE)).unwrap();
        assert!(current_maintenance(&lab).automatic);
    }

    #[test]
    fn p13_automatic_maintenance_is_needed_only_if_a_runner_has_a_deadline() {
        // Before a node shuts down, it sets maintenance only if `would_any_runner_stop` is true.
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let only_host = lab.add_connected_host("a", 4);
        lab.place_runner(only_host, Stop, RUNNING);
        assert!(!would_any_runner_stop(&lab.state), "the lease of a cluster's only host never expires");
        lab.add_connected_host("b", 4);
        assert!(would_any_runner_stop(&lab.state), "with a second host, the runner can get a deadline");
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        lab.place_runner(a, Keep, RUNNING);
        assert!(!would_any_runner_stop(&lab.state), "a running `Keep` runner has no deadline");
        lab.place_runner(a, Keep, STARTING);
        assert!(
            would_any_runner_stop(&lab.state),
            "a `Keep` runner has a deadline until it is known to be running (rule P10)"
        );
    }

    #[test]
    fn p13_maintenance_lasts_at_most_half_an_hour() {
        let mut lab = Lab::new();
        assert_eq!(lab.set_maintenance(30 * MINUTE + 1).unwrap_err().code, Code::BadArgument);
        lab.set_maintenance(30 * MINUTE).unwrap();
        assert_eq!(lab.events_of(EventKind::ClusterMaintenance), 1);
    }
}
