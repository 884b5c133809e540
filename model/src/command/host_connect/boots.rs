//! A host that connects sends the list of its runners. This file handles runners that are absent from that list, and reboots of
//! the host (rule P8 in docs/internals/protocol.md).
//!
//! The host also sends its *boot id*, which the kernel generates at each boot. A new boot id suggests a reboot, which would have
//! ended the runners. But the id might come from a clone of the machine, while the original is still running. The runners of the
//! earlier boot are therefore only marked as lost. A runner stays lost until the machine with the earlier boot id reports it, or
//! until that machine has been silent for longer than the runner's hold.
//!
//! `tx.epoch()` is the position of the entry that is being applied.

use std::collections::BTreeMap;

use super::{HostConnect, Observation, mark_not_listed};
use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::host::lease::enforces_deadline;
use crate::migration::OldRule;
use crate::migration::first_hellos::can_start_in_new_boot;
use crate::runner::end::Requested;
use crate::runner::lifecycle::{EpochEnd, HOST_REBOOTED, clear_lost, end_epoch, mark_lost};
use crate::runner::{EarlierBoot, Exit, LostReason, RunDetails, RunnerRecord, RunnerState};

/// Marks the host's runners as belonging to its earlier boot, by setting their `run_details.boot`. It is called when the host connects
/// with a new boot id. `old_host` is the host's record from the earlier boot. A runner that is already marked keeps its mark,
/// because the mark must name the boot under which the runner ran.
pub(super) fn mark_earlier_boot(tx: &mut Tx<'_>, old_host: &HostRecord) {
    // The mark identifies the earlier boot by its host epoch, which might have ended already.
    let host_epoch = old_host.host_epoch.or(old_host.ended_host_epoch).unwrap_or_else(|| tx.epoch());
    // Holds are extended during maintenance. The runners of the earlier boot might have received such an extension, so the mark
    // records it too.
    let max_extension_ms = old_host.lease.max_extension_ms;
    let unmarked = tx.state().runners_on(old_host.id).filter(|runner| runner.run_details.boot.is_none());
    let unmarked: Vec<_> = unmarked.cloned().collect();
    for runner in unmarked {
        let might_lack_deadline = !tx.state().has_old_rule(OldRule::TrustedBootsOfSilentHosts)
            && !enforces_deadline(tx.state(), old_host, &runner);
        let boot = EarlierBoot { host_epoch, max_extension_ms, might_lack_deadline };
        let run_details = RunDetails { boot: Some(boot), ..runner.run_details };
        tx.put_runner(RunnerRecord { run_details, ..runner });
    }
}

/// What the host's list says about a runner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ListedState {
    /// Not listed, although the host has received the request to start the runner.
    Missing,
    /// Not listed, and the host might not have received the start request yet.
    NotYetReceived,
    /// Listed: the host has received the start request, but has not started a process.
    NotStarted,
    /// Listed as running or as ended.
    Reported,
}

impl HostConnect {
    /// Compares the host's list with the runners that the cluster has on that host and that have not ended, and updates those
    /// runners. If a runner is absent although the host has received its start request, it is marked as lost rather than ended
    /// (rule P14).
    pub(super) fn reconcile_list(&self, tx: &mut Tx<'_>) {
        // An observation is one item of the list: the host's latest report about a runner. `rev` counts the reports about that
        // runner, and is 0 until the runner has started.
        let listed_state = |observation: &Observation| match observation.rev {
            0 if !observation.state.is_ended() => ListedState::NotStarted,
            _ => ListedState::Reported,
        };
        let list: BTreeMap<_, _> =
            self.observations.iter().map(|o| ((o.runner, o.epoch), listed_state(o))).collect();
        let runners: Vec<_> = tx.state().runners_on(self.host).filter(|r| r.is_live()).cloned().collect();
        for runner in runners {
            let Some(epoch) = runner.epoch else { continue };
            // The host has received all start requests up to the log position `seen`.
            let if_absent =
                if Some(epoch) <= self.seen { ListedState::Missing } else { ListedState::NotYetReceived };
            let starting = can_start_in_new_boot(tx.state(), &runner);
            // `run_details.boot` is `Some` if the runner belongs to an earlier boot.
            match (runner.run_details.boot, list.get(&(runner.id, epoch)).copied().unwrap_or(if_absent)) {
                // The host builds its list from records on its disk, which survive a reboot. They show that the earlier boot
                // never started this runner, so the current boot can start it.
                (Some(_), ListedState::NotStarted) if starting => clear_boot_mark(tx, runner),
                (Some(_), ListedState::NotYetReceived) if starting && !is_lost_on_reachable_host(&runner) => {
                    renew_epoch_for_new_boot(tx, runner)
                }
                (Some(_), _) => mark_lost_after_reboot(tx, runner),
                // This marks the runner as lost.
                (None, ListedState::Missing) => mark_not_listed(tx, runner),
                // The host is reachable again, and has yet to receive the start request.
                (None, ListedState::NotYetReceived) if runner.lost == Some(LostReason::HostUnreachable) => {
                    clear_lost(tx, runner)
                }
                (None, _) => {}
            }
        }
    }
}

/// Whether the runner is lost for a reason other than its host being unreachable, for example because it was absent from an
/// earlier list.
fn is_lost_on_reachable_host(runner: &RunnerRecord) -> bool {
    runner.lost.is_some_and(|lost| lost != LostReason::HostUnreachable)
}

/// Records that the runner belongs to the current boot and is not lost.
fn clear_boot_mark(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let run_details = RunDetails { boot: None, ..runner.run_details };
    clear_lost(tx, runner.clone());
    tx.put_runner(RunnerRecord { run_details, lost: None, ..runner });
}

/// Moves a runner to the new boot. The host has not received the runner's start request yet, so the runner will start under that boot.
/// This takes two steps:
/// - The runner's `run_details.boot` is cleared. Otherwise it would count as ended once the earlier boot is confirmed to be
///   over (rule P8).
/// - It gets a new epoch. Its old epoch is a position in the Raft log before the reboot, but this start comes after the reboot.
fn renew_epoch_for_new_boot(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let id = runner.id;
    clear_boot_mark(tx, runner);
    let Some(runner) = tx.state().runner(id).cloned() else { return };
    let runner = RunnerRecord { epoch: Some(tx.epoch()), ..runner };
    tx.emit_runner_event(EventKind::RunnerPlaced, &runner, HOST_REBOOTED);
    tx.put_runner(runner);
}

/// Marks a runner of the earlier boot as lost. A runner that was being killed is recorded as ended instead. That runner might
/// still be alive on the original machine, but it will not be restarted, so no second copy can run.
fn mark_lost_after_reboot(tx: &mut Tx<'_>, runner: RunnerRecord) {
    if Requested::from_runner(&runner) == Requested::Kill {
        let exit = Some(Exit { reason: HOST_REBOOTED.into(), ..Exit::default() });
        let (state, reason) = (RunnerState::Failed, HOST_REBOOTED.into());
        // `settled` is false because there is no proof that the runner's processes are gone.
        end_epoch(tx, runner, EpochEnd { state, exit, reason, settled: false });
    } else if runner.lost != Some(LostReason::HostRebooted) {
        // `mark_lost` does nothing for a runner that is already lost, so any earlier reason is cleared first.
        mark_lost(tx, RunnerRecord { lost: None, ..runner }, LostReason::HostRebooted);
    }
}
