//! How runners absent from a host's list are handled before cluster version 6 (P22).

use std::collections::BTreeSet;

use super::{HostConnect, miss};
use crate::end::before::end_by_reboot;
use crate::event::EventKind;
use crate::id::{Epoch, RunnerId};
use crate::lifecycle::{HOST_REBOOTED, recover};
use crate::runner::{Lost, RunnerRecord, RunnerState};
use crate::tx::Tx;

impl HostConnect {
    /// P8: a runner reported as running ran under the earlier boot, even if the disk predates its start request (a copied or reverted
    /// image) and so the host has no record of it. A directory alone does not prove that it ran.
    fn died_with_its_boot(&self, runner: &RunnerRecord) -> bool {
        let mut listed = self.observations.iter().filter(|o| o.rev > 0 && o.runner == runner.id);
        runner.state != RunnerState::Starting && !listed.any(|o| Some(o.epoch) == runner.epoch)
    }

    /// P14: absence only matters for epochs that the host had seen. After a reboot nothing of the old boot is running; within a boot an
    /// absent runner is lost, never ended.
    pub(super) fn judge_absent(&self, tx: &mut Tx<'_>, rebooted: bool) {
        let listed: BTreeSet<_> = self.observations.iter().map(|o| (o.runner, o.epoch)).collect();
        let over = |runner: &RunnerRecord| rebooted && self.died_with_its_boot(runner);
        let absent = tx.state().runners_on(self.host).filter(|runner| {
            runner.epoch.is_some_and(|epoch| {
                over(runner) || (Some(epoch) <= self.seen && !listed.contains(&(runner.id, epoch)))
            })
        });
        let absent: Vec<_> = absent.cloned().collect();
        for runner in absent {
            match (rebooted, runner.is_live()) {
                (false, true) => miss(tx, runner),
                (_, false) => {}
                (true, true) => end_by_reboot(tx, runner),
            }
        }
        // Runners that the host had not seen when it listed are only waiting to be sent.
        let unseen = tx
            .state()
            .runners_on(self.host)
            .filter(|runner| runner.lost == Some(Lost::HostUnreachable) && runner.epoch > self.seen);
        let unseen: Vec<_> = unseen.cloned().collect();
        for runner in unseen {
            recover(tx, runner);
        }
        if rebooted {
            self.place_in_boot(tx, &listed);
        }
    }

    /// P8: runners not yet sent will run under the new boot, and get an epoch from it: a later confirmation of the reboot applies to
    /// everything placed before.
    fn place_in_boot(&self, tx: &mut Tx<'_>, listed: &BTreeSet<(RunnerId, Epoch)>) {
        let unsent = tx.state().runners_on(self.host).filter(|runner| {
            let new = runner.epoch.is_some_and(|epoch| !listed.contains(&(runner.id, epoch)));
            runner.state == RunnerState::Starting && runner.lost.is_none() && runner.epoch > self.seen && new
        });
        let unsent: Vec<_> = unsent.cloned().collect();
        for runner in unsent {
            let runner = RunnerRecord { epoch: Some(tx.epoch()), ..runner };
            tx.runner_event(EventKind::RunnerPlaced, &runner, HOST_REBOOTED);
            tx.put_runner(runner);
        }
    }
}
