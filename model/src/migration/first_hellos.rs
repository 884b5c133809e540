//! When a host connects, it sends a list of its runners. This file handles the runners that are absent from that list. It is part of
//! [`super::OldRule::FirstHellos`].
//!
//! `self.observations` is the host's list. The host has received all placements up to the log position `self.seen`.

use std::collections::BTreeSet;

use super::first_ends::end_by_reboot;
use crate::apply::tx::Tx;
use crate::command::{HostConnect, mark_not_listed};
use crate::event::EventKind;
use crate::id::{Epoch, RunnerId};

use super::OldRule;
use crate::host::lease::effective_policy;
use crate::runner::lifecycle::{HOST_REBOOTED, clear_lost};
use crate::runner::{LostReason, OnDisconnect, RunnerRecord, RunnerState};
use crate::state::State;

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
    pub(crate) fn reconcile_first_list(&self, tx: &mut Tx<'_>, rebooted: bool) {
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

/// A runner does not record its boot, so the boot before the host's current one is used.
pub(crate) fn earlier_boot_epoch(state: &State, runner: &RunnerRecord) -> Option<Epoch> {
    let reboot = runner.host.and_then(|id| state.host(id)).and_then(|host| host.rebooted)?;
    // `reboot.at` is the position of the reboot in the Raft log. Epochs are log positions too, so the two can be compared.
    // `reboot.old` is the host epoch before the reboot. `settled` is false if the runner has ended without proof that its
    // processes are gone.
    let is_end_unproven = runner.lost == Some(LostReason::HostRebooted) || !runner.settled;
    (runner.epoch < Some(reboot.at) && is_end_unproven).then_some(reboot.old)
}

/// Whether a runner that a rebooted host has not reported starts in the new boot at once. Today it waits, since that boot might be
/// a copy of the machine while the original has the order too (rule P8).
pub(crate) fn can_start_in_new_boot(state: &State, runner: &RunnerRecord) -> bool {
    runner.state == RunnerState::Starting
        && state.has_old_rule(OldRule::TrustedBootsOfSilentHosts)
        && (state.has_old_rule(OldRule::TrustedBoots)
            || effective_policy(state, runner) != OnDisconnect::Stop)
}
