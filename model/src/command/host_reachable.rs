//! The replicated command `HostReachable`, which the leader proposes when an unreachable host renews its lease again (rule P7 in
//! docs/protocol.md). The host's runners are then no longer shown as lost.
//!
//! A host renews its *lease* regularly to show that it is alive. If it stays silent for too long, the leader *fences* it: it declares the
//! host's runners dead. A *host epoch* is the period from a host's admission until it reboots or is fenced.

use super::host_unreachable::host_with_epoch;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::host::{HostLease, HostRecord, HostState};
use crate::id::{Epoch, HostId};
use crate::lifecycle::clear_lost;
use crate::reply::Reply;
use crate::runner::Lost;
use crate::tx::Tx;

/// Undoes [`super::HostUnreachable`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostReachable {
    pub host: HostId,
    pub host_epoch: Epoch,
}

impl CommandHandler for HostReachable {
    const NAME: &'static str = "host_reachable";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = host_with_epoch(tx, self.host, self.host_epoch)?;
        if host.state == HostState::Unreachable {
            tx.host_event(EventKind::HostReady, &host, "");
            let since = tx.now();
            let lease = with_maintenance_extension(tx, host.lease);
            tx.put_host(HostRecord { state: HostState::Ready, since, lease, ..host });
            let lost = tx.state().runners_on(self.host).filter(|r| r.lost == Some(Lost::HostUnreachable));
            let lost: Vec<_> = lost.cloned().collect();
            for runner in lost {
                clear_lost(tx, runner);
            }
        }
        Ok(Success::done(Reply::Host(self.host)))
    }
}

/// Leases are extended while the cluster is in maintenance (rule P13). This records the current extension for a host that has become
/// reachable. It is not recorded earlier, because the host received no extension while it was silent, and its fence must not be delayed.
pub(super) fn with_maintenance_extension(tx: &Tx<'_>, lease: HostLease) -> HostLease {
    if !tx.state().is_at(VERSION_6) {
        return lease;
    }
    let extension_ms = tx.state().cluster().map_or(0, |cluster| cluster.maintenance_extension_ms(tx.now()));
    HostLease { widened_ms: lease.widened_ms.max(extension_ms), ..lease }
}

#[cfg(test)]
mod tests {
    use crate::lab::Lab;
    use crate::{EventKind, RunnerState, ShownState};

    #[test]
    fn a_runner_missing_from_the_hosts_list_stays_lost() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.create_project("web", 3).unwrap();
        let runner = lab.launch("web", 1)[0];
        let epoch = lab.assign(runner, host).unwrap();
        lab.report(host, vec![lab.observed(runner, epoch, 1, RunnerState::Running)]).unwrap();
        lab.connect(host, "boot-a", 2, vec![]);
        lab.unreachable(host).unwrap();
        lab.reachable(host).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().shown_state(), ShownState::Lost);
    }

    #[test]
    fn emits_no_event_for_a_host_that_is_ready() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.reachable(host).unwrap();
        assert_eq!(lab.events_of(EventKind::HostReady), 1, "the connect's only");
    }
}
