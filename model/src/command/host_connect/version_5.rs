//! When a host connects, it sends a list of its runners. This file handles the runners that are absent from that list. It is used
//! until an operator raises the cluster version from 5 to 6. The file's behaviour must not change (rule P22 in docs/internals/protocol.md).
//!
//! `self.observations` is the host's list. The host has received all placements up to the log position `self.seen`.

use std::collections::BTreeSet;

use super::{HostConnect, mark_not_listed};
use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::id::{Epoch, RunnerId};
use crate::runner::end::version_5::end_by_reboot;
use crate::runner::lifecycle::{HOST_REBOOTED, clear_lost};
use crate::runner::{LostReason, RunnerRecord, RunnerState};

impl HostConnect {
    /// For a host that has rebooted: whether the runner had started before the reboot and is not listed now (rule P8).
    /// `self.seen` is deliberately ignored, because the host might have booted from an older copy of its disk, made before the
    /// runner's placement.
    ///
    /// An observation's `rev` counts the host's reports about that runner. A `rev` of 0 means only that the host has a directory
    /// for the runner, so the runner does not count as listed.
    fn died_in_reboot(&self, runner: &RunnerRecord) -> bool {
        let mut listed = self
            .observations
            .iter()
            .filter(|observation| observation.rev > 0 && observation.runner == runner.id);
        runner.state != RunnerState::Starting
            && !listed.any(|observation| Some(observation.epoch) == runner.epoch)
    }

    /// Handles the runners that the list lacks. A runner counts as absent if the host had received its placement (rule P14), or
    /// if it died in a reboot. An absent runner that has not ended yet is marked as lost. If the host has rebooted,
    /// `end_by_reboot` decides instead: a runner that is to be restarted becomes lost, and any other is marked as failed.
    pub(super) fn reconcile_list_version_5(&self, tx: &mut Tx<'_>, rebooted: bool) {
        let listed: BTreeSet<_> =
            self.observations.iter().map(|observation| (observation.runner, observation.epoch)).collect();
        let died = |runner: &RunnerRecord| rebooted && self.died_in_reboot(runner);
        let absent = tx.state().runners_on(self.host).filter(|runner| {
            runner.epoch.is_some_and(|epoch| {
                died(runner) || (Some(epoch) <= self.seen && !listed.contains(&(runner.id, epoch)))
            })
        });
        let absent: Vec<_> = absent.cloned().collect();
        for runner in absent {
            match (rebooted, runner.is_live()) {
                (false, true) => mark_not_listed(tx, runner),
                (_, false) => {}
                (true, true) => end_by_reboot(tx, runner),
            }
        }
        // Some runners are lost only because the host was unreachable, and the host has not received their placements yet. The
        // list could not contain them, and the host is reachable again, so they are no longer lost.
        let no_longer_lost = tx
            .state()
            .runners_on(self.host)
            .filter(|runner| runner.lost == Some(LostReason::HostUnreachable) && runner.epoch > self.seen);
        let no_longer_lost: Vec<_> = no_longer_lost.cloned().collect();
        for runner in no_longer_lost {
            clear_lost(tx, runner);
        }
        if rebooted {
            self.renew_epoch_for_new_boot(tx, &listed);
        }
    }

    /// Gives a new epoch to each runner whose placement the rebooted host has not received. Such a runner will start only after
    /// the reboot, but its epoch dates from before. A later command, `ConfirmReboot`, confirms that the host really rebooted, and
    /// ends all epochs from before the reboot (rule P8). Without a new epoch, the runner would be affected too.
    fn renew_epoch_for_new_boot(&self, tx: &mut Tx<'_>, listed: &BTreeSet<(RunnerId, Epoch)>) {
        let not_received = tx.state().runners_on(self.host).filter(|runner| {
            let is_unlisted = runner.epoch.is_some_and(|epoch| !listed.contains(&(runner.id, epoch)));
            runner.state == RunnerState::Starting
                && runner.lost.is_none()
                && runner.epoch > self.seen
                && is_unlisted
        });
        let not_received: Vec<_> = not_received.cloned().collect();
        for runner in not_received {
            // `tx.epoch()` is the log position of the entry that is being applied.
            let runner = RunnerRecord { epoch: Some(tx.epoch()), ..runner };
            tx.emit_runner_event(EventKind::RunnerPlaced, &runner, HOST_REBOOTED);
            tx.put_runner(runner);
        }
    }
}
