//! How cluster version 5, the first release, handles runners that are absent from the list that a host sends on connecting. Clusters that
//! were not raised to version 6 need exactly this behaviour (rule P22 in docs/protocol.md).
//!
//! An epoch is one start of a runner. It is identified by the log position of the runner's placement on its host. `self.seen` is the
//! newest position whose placements the host has received, and `self.observations` is the host's list. A runner is lost while the
//! cluster cannot tell whether it runs.

use std::collections::BTreeSet;

use super::{HostConnect, mark_not_listed};
use crate::end::version_5::end_by_reboot;
use crate::event::EventKind;
use crate::id::{Epoch, RunnerId};
use crate::lifecycle::{HOST_REBOOTED, clear_lost};
use crate::runner::{Lost, RunnerRecord, RunnerState};
use crate::tx::Tx;

impl HostConnect {
    /// Whether the runner ran under the host's earlier boot and is not listed now (rule P8). This holds even if the host's disk is an older
    /// copy that has never seen the runner's placement. `rev` counts the reports about a runner. An entry with `rev` 0 does not count as
    /// listed: it means only that the host has a directory for the runner.
    fn died_with_its_boot(&self, runner: &RunnerRecord) -> bool {
        let mut listed = self.observations.iter().filter(|o| o.rev > 0 && o.runner == runner.id);
        runner.state != RunnerState::Starting && !listed.any(|o| Some(o.epoch) == runner.epoch)
    }

    /// Handles the runners that the list lacks. Absence matters only if the host had received the placement (rule P14). After a reboot such
    /// a runner has ended; within the same boot it is only lost.
    pub(super) fn reconcile_absent_version_5(&self, tx: &mut Tx<'_>, rebooted: bool) {
        let listed: BTreeSet<_> = self.observations.iter().map(|o| (o.runner, o.epoch)).collect();
        let died = |runner: &RunnerRecord| rebooted && self.died_with_its_boot(runner);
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
        // The host had not received these placements when it made the list, so they are not lost.
        let unseen = tx
            .state()
            .runners_on(self.host)
            .filter(|runner| runner.lost == Some(Lost::HostUnreachable) && runner.epoch > self.seen);
        let unseen: Vec<_> = unseen.cloned().collect();
        for runner in unseen {
            clear_lost(tx, runner);
        }
        if rebooted {
            self.renew_epoch_for_new_boot(tx, &listed);
        }
    }

    /// Gives a new epoch to each runner whose placement the host has not received. Such a runner will run under the new boot, so it must
    /// not keep its old epoch: a later confirmation of the reboot ends every epoch from before it (rule P8).
    fn renew_epoch_for_new_boot(&self, tx: &mut Tx<'_>, listed: &BTreeSet<(RunnerId, Epoch)>) {
        let unsent = tx.state().runners_on(self.host).filter(|runner| {
            let unlisted = runner.epoch.is_some_and(|epoch| !listed.contains(&(runner.id, epoch)));
            runner.state == RunnerState::Starting
                && runner.lost.is_none()
                && runner.epoch > self.seen
                && unlisted
        });
        let unsent: Vec<_> = unsent.cloned().collect();
        for runner in unsent {
            // `tx.epoch()` is the log position of the entry that is being applied.
            let runner = RunnerRecord { epoch: Some(tx.epoch()), ..runner };
            tx.runner_event(EventKind::RunnerPlaced, &runner, HOST_REBOOTED);
            tx.put_runner(runner);
        }
    }
}
