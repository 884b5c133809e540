//! The replicated command `MarkLeaseBounded` records that the deadlines of a host's runners are *normal*: none is missing and
//! none is extended (rule P13 in docs/internals/protocol.md). A runner's *deadline* is the time at which it is stopped if its host has lost
//! contact with the cluster.
//!
//! The leader proposes the command when a renewal confirms that the deadlines are normal again. That is needed in two cases:
//!
//! - The host was the cluster's only one. It then had no deadlines, because its runners could not have started anywhere else.
//! - The deadlines were extended for maintenance.

use super::host_unreachable::host_with_epoch;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::{HostLease, HostRecord, LeaseBound};
use crate::id::{Epoch, HostId};

/// Marks the host's lease as bounded, which allows the host to be fenced. Outside maintenance it also clears the recorded
/// extension of the host's deadlines, so that a fence no longer has to wait out that extra time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkLeaseBounded {
    pub host: HostId,
    pub host_epoch: Epoch,
    /// The Raft log index at which the latest maintenance began, or 0 if there was none. The leader reads it from its state when
    /// it handles the renewal that confirms the deadlines. The command is refused if another maintenance has begun since.
    pub maintenance: u64,
}

impl CommandHandler for MarkLeaseBounded {
    const NAME: &'static str = "lease_bounded";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = host_with_epoch(tx, self.host, self.host_epoch)?;
        if host.lease.bound == LeaseBound::Unbounded {
            let message = format!("host {} is the cluster's only host, so its lease is unbounded", host.name);
            return Err(Rejected::new(Code::LeaseUnbounded, message, "let a second host join first"));
        }
        // A confirmation from before the latest maintenance is void, since the deadlines might have been extended again.
        let maintenance_index =
            tx.state().cluster().and_then(|cluster| cluster.maintenance).map_or(0, |m| m.begun_at_index);
        if maintenance_index != self.maintenance {
            let message = format!(
                "maintenance was set (index {maintenance_index}) after host {} confirmed its deadlines",
                host.name
            );
            // Here `Code::Fenced` only means that the command is out of date. No host is fenced.
            return Err(Rejected::new(Code::Fenced, message, "the leader retries automatically"));
        }
        // While maintenance lasts the host keeps getting extended leases, so the extension stays.
        let extension_ms =
            tx.state().cluster().map_or(0, |cluster| cluster.maintenance_extension_ms(tx.now()));
        let max_extension_ms =
            if extension_ms > 0 { host.lease.max_extension_ms.max(extension_ms) } else { 0 };
        let lease = HostLease { bound: LeaseBound::Bounded, max_extension_ms, ..host.lease };
        if lease != host.lease {
            tx.emit_host_event(EventKind::HostLeaseBounded, &host, "");
            tx.put_host(HostRecord { lease, ..host });
        }
        Ok(Success::done(Reply::Host(self.host)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OnDisconnect::{Keep, Stop};
    use crate::command::RemoveHost;
    use crate::lab::{HOLD_EXPIRED_MS, Lab};
    use crate::state::query::grant_terms;
    use crate::{Command, OnDisconnect};

    /// An argument that makes `Lab::place_runner` also report the runner as running.
    const RUNNING: bool = true;

    fn lease_bound(lab: &Lab, host: HostId) -> LeaseBound {
        lab.state.host(host).unwrap().lease.bound
    }

    fn policy(lab: &Lab, runner: crate::RunnerId) -> OnDisconnect {
        crate::state::query::effective_policy(&lab.state, lab.state.runner(runner).unwrap())
    }

    #[test]
    fn p13_the_only_host_is_unbounded_until_its_shims_hold_deadlines() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let first = lab.add_connected_host("a", 4);
        let (runner, _) = lab.place_runner(first, Stop, RUNNING);
        // The policy `Stop` asks for the runner to be stopped if its host loses contact. Without a deadline, it acts as `Keep`.
        assert_eq!((lease_bound(&lab, first), policy(&lab, runner)), (LeaseBound::Unbounded, Keep));
        // The fence is refused however long the host has been silent. The second argument is that time, in ms.
        assert_eq!(lab.fence(first, u64::MAX, &[runner]).unwrap_err().code, Code::LeaseUnbounded);
        // `confirm_normal_deadlines` applies `MarkLeaseBounded`.
        assert_eq!(lab.confirm_normal_deadlines(first).unwrap_err().code, Code::LeaseUnbounded);
        let second = lab.add_connected_host("b", 4);
        // `Bounding` means that the host has yet to confirm its deadlines.
        assert_eq!(
            (lease_bound(&lab, first), lease_bound(&lab, second)),
            (LeaseBound::Bounding, LeaseBound::Bounded)
        );
        // Until the first host confirms, each grant tells it to give its runners normal deadlines.
        assert!(grant_terms(&lab.state, first).unwrap().must_shorten_deadlines);
        assert_eq!(lab.fence(first, u64::MAX, &[runner]).unwrap_err().code, Code::LeaseUnbounded);
        // Reconnecting does not confirm the deadlines.
        let epoch = lab.state.runner(runner).unwrap().epoch.unwrap();
        lab.connect(
            first,
            "boot-a",
            2,
            vec![lab.build_observation(runner, epoch, 1, crate::RunnerState::Running)],
        );
        assert_eq!(lease_bound(&lab, first), LeaseBound::Bounding);
        // Repeating the command records no second event.
        lab.confirm_normal_deadlines(first).unwrap();
        lab.confirm_normal_deadlines(first).unwrap();
        assert_eq!(lab.events_of(EventKind::HostLeaseBounded), 1);
        assert!(!grant_terms(&lab.state, first).unwrap().must_shorten_deadlines);
        assert_eq!(policy(&lab, runner), Stop);
        // `HOLD_EXPIRED_MS` is how long a host must be silent before a default deadline has certainly passed.
        lab.fence(first, HOLD_EXPIRED_MS, &[runner]).unwrap();
        assert_eq!(grant_terms(&lab.state, first), None);
    }

    #[test]
    fn p13_the_last_remaining_host_is_unbounded_again() {
        let mut lab = Lab::new();
        let (a, _) = lab.two_hosts(4);
        // Confirm the deadlines of the first host, which had none while it was alone.
        lab.confirm_normal_deadlines(a).unwrap();
        assert_eq!(lease_bound(&lab, a), LeaseBound::Bounded);
        lab.apply_as_admin(Command::RemoveHost(RemoveHost { host: "b".into(), force: false })).unwrap();
        assert_eq!(lease_bound(&lab, a), LeaseBound::Unbounded);
    }

    #[test]
    fn p13_a_fenced_host_stays_bounded_when_it_becomes_the_only_host() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (a, _) = lab.two_hosts(4);
        let (first_runner, _) = lab.place_runner(a, Stop, RUNNING);
        let (second_runner, _) = lab.place_runner(a, Stop, RUNNING);
        // A fence declares only the listed runners dead. The others need a later fence.
        lab.fence(a, HOLD_EXPIRED_MS, &[first_runner]).unwrap();
        lab.apply_as_admin(Command::RemoveHost(RemoveHost { host: "b".into(), force: true })).unwrap();
        // This fence would be refused if the lease had become unbounded.
        lab.fence(a, HOLD_EXPIRED_MS, &[second_runner]).unwrap();
    }

    #[test]
    fn p3_the_command_is_refused_for_an_earlier_host_epoch() {
        let mut lab = Lab::new();
        let (a, _) = lab.two_hosts(4);
        let host_epoch = lab.state.host(a).unwrap().host_epoch.unwrap();
        // Connecting with a new boot id begins a new host epoch.
        lab.connect(a, "boot-a2", 2, vec![]);
        let old = Command::MarkLeaseBounded(MarkLeaseBounded { host: a, host_epoch, maintenance: 0 });
        assert_eq!(lab.apply_as_system(old).unwrap_err().code, Code::Fenced);
    }
}
