//! The replicated command `HostReachable`, which the leader proposes when an unreachable host renews its lease again (rule P7 in
//! docs/internals/protocol.md). While a host is unreachable, its runners are marked as lost. `HostReachable` clears that mark.
//!
//! A host that merely reconnects keeps its host epoch (rule P3).

use super::host_unreachable::host_with_epoch;
use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::host::{HostLease, HostRecord, HostState};
use crate::id::{Epoch, HostId};
use crate::migration::OldRule;
use crate::runner::LostReason;
use crate::runner::lifecycle::clear_lost;

/// Undoes [`super::HostUnreachable`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostReachable {
    pub host: HostId,
    /// The command is rejected unless this is still the host's current host epoch.
    pub host_epoch: Epoch,
}

impl CommandHandler for HostReachable {
    const NAME: &'static str = "host_reachable";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let host = host_with_epoch(tx, self.host, self.host_epoch)?;
        if host.state == HostState::Unreachable {
            tx.emit_host_event(EventKind::HostReady, &host, "");
            let lease = with_maintenance_extension(tx, host.lease);
            tx.put_host(HostRecord { state: HostState::Ready, since: tx.now(), lease, ..host });
            let lost_runners = tx
                .state()
                .runners_on(self.host)
                .filter(|runner| runner.lost == Some(LostReason::HostUnreachable));
            let lost_runners: Vec<_> = lost_runners.cloned().collect();
            for runner in lost_runners {
                clear_lost(tx, runner);
            }
        }
        Ok(Success::done(Reply::Host(self.host)))
    }
}

/// Returns `lease` with the current maintenance extension recorded in it.
///
/// During maintenance, the hosts' leases are extended so that runners survive the outage (rule P13). The leader must therefore
/// wait longer before it fences a silent host. The extra wait is the extension recorded in that host's lease.
///
/// A host that was unreachable when the maintenance began did not receive the extension. Its extension is recorded only once the
/// host is reachable again, because recording it earlier would needlessly delay fencing the host.
pub(super) fn with_maintenance_extension(tx: &Tx<'_>, lease: HostLease) -> HostLease {
    if tx.state().has_old_rule(OldRule::MaintenanceForAllHosts) {
        return lease;
    }
    let extension_ms = tx.state().cluster().map_or(0, |cluster| cluster.maintenance_extension_ms(tx.now()));
    HostLease { max_extension_ms: lease.max_extension_ms.max(extension_ms), ..lease }
}

#[cfg(test)]
mod tests {
    use crate::lab::Lab;
    use crate::{EventKind, RunnerState, ShownState};

    /// How many runners a test host has room for.
    const HOST_SLOTS: u32 = 4;

    #[test]
    fn a_runner_that_its_host_no_longer_reports_stays_lost() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", HOST_SLOTS);
        let max_runners = 3;
        lab.create_project("web", max_runners).unwrap();
        let runner = lab.launch("web", 1)[0];
        let epoch = lab.assign(runner, host).unwrap();
        let revision = 1;
        lab.report(host, vec![lab.build_observation(runner, epoch, revision, RunnerState::Running)]).unwrap();
        // The host reconnects without a reboot, and reports no runners.
        let (same_boot_id, connection_number) = ("boot-a", 2);
        lab.connect(host, same_boot_id, connection_number, vec![]);
        lab.mark_unreachable(host).unwrap();
        lab.reachable(host).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().shown_state(), ShownState::Lost);
    }

    #[test]
    fn emits_no_event_for_a_host_that_is_already_reachable() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", HOST_SLOTS);
        lab.reachable(host).unwrap();
        assert_eq!(lab.events_of(EventKind::HostReady), 1, "the only event is from when the host connected");
    }
}
