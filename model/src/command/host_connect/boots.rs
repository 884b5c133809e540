//! Handles runners that are absent from the list that a connecting host sends, and the host's reboots (rule P8 in docs/protocol.md). A new
//! boot id suggests that the runners have ended, but it may come from a clone of the machine. So the earlier boot's runners are only marked
//! as lost, which means that nobody knows whether they run. They stay so until that boot reports them, or has been silent for their hold.
//!
//! A runner's hold is how long it may keep running while its host has no contact with the leader. An epoch is one start of a runner,
//! and a host epoch lasts from a host's admission until the cluster declares its runners dead. Both are identified by the log position
//! at which they began. `tx.epoch()` is the position of the entry that is being applied.

use std::collections::BTreeMap;

use super::{HostConnect, Observation, mark_not_listed};
use crate::end::Requested;
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::lifecycle::{End, HOST_REBOOTED, clear_lost, end_epoch, mark_lost};
use crate::runner::{EarlierBoot, Exit, Lost, Marks, RunnerRecord, RunnerState};
use crate::tx::Tx;

/// Marks the host's runners as belonging to its earlier boot. `before` is the host's row under that boot. A runner that already has such a
/// mark keeps it, since it waits for the boot that it ran under.
pub(super) fn mark_earlier_boot(tx: &mut Tx<'_>, before: &HostRecord) {
    // `fenced` is the host epoch that ended last.
    let host_epoch = before.host_epoch.or(before.fenced).unwrap_or_else(|| tx.epoch());
    let boot = EarlierBoot { host_epoch, widened_ms: before.lease.widened_ms };
    let unmarked = tx.state().runners_on(before.id).filter(|runner| runner.marks.boot.is_none());
    let unmarked: Vec<_> = unmarked.cloned().collect();
    for runner in unmarked {
        let marks = Marks { boot: Some(boot), ..runner.marks };
        tx.put_runner(RunnerRecord { marks, ..runner });
    }
}

/// What the host's list says about a runner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ListedState {
    /// Not listed, although the host had been told that the runner is placed on it.
    Missing,
    /// Not listed, and its start request may not have arrived yet.
    Unseen,
    /// The host has its start request, but no process.
    NotStarted,
    /// Listed as running, or with how it ended.
    Reported,
}

impl HostConnect {
    /// Updates each live runner of the host from the list. Absence matters only if the host had received the placement, and within one boot
    /// an absent runner is lost, not ended (rule P14).
    pub(super) fn reconcile_list(&self, tx: &mut Tx<'_>) {
        // `rev` numbers the reports of a started runner from 1.
        let listed_state = |observation: &Observation| match observation.rev {
            0 if !observation.state.is_ended() => ListedState::NotStarted,
            _ => ListedState::Reported,
        };
        let list: BTreeMap<_, _> =
            self.observations.iter().map(|o| ((o.runner, o.epoch), listed_state(o))).collect();
        let runners: Vec<_> = tx.state().runners_on(self.host).filter(|r| r.is_live()).cloned().collect();
        for runner in runners {
            let Some(epoch) = runner.epoch else { continue };
            // `seen` is the newest log position whose placements the host has received.
            let if_absent = if Some(epoch) <= self.seen { ListedState::Missing } else { ListedState::Unseen };
            let starting = runner.state == RunnerState::Starting;
            match (runner.marks.boot, list.get(&(runner.id, epoch)).copied().unwrap_or(if_absent)) {
                // Its start request was never executed, so the current boot executes it.
                (Some(_), ListedState::NotStarted) if starting => clear_boot_mark(tx, runner),
                (Some(_), ListedState::Unseen) if starting && !is_lost_on_reachable_host(&runner) => {
                    renew_epoch_for_new_boot(tx, runner)
                }
                (Some(_), _) => lose_to_reboot(tx, runner),
                (None, ListedState::Missing) => mark_not_listed(tx, runner),
                (None, ListedState::Unseen) if runner.lost == Some(Lost::HostUnreachable) => {
                    clear_lost(tx, runner)
                }
                (None, _) => {}
            }
        }
    }
}

/// Whether the runner is lost for a reason other than its host being unreachable, for example because an earlier list lacked it.
fn is_lost_on_reachable_host(runner: &RunnerRecord) -> bool {
    runner.lost.is_some_and(|lost| lost != Lost::HostUnreachable)
}

fn clear_boot_mark(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let marks = Marks { boot: None, ..runner.marks };
    clear_lost(tx, runner.clone());
    tx.put_runner(RunnerRecord { marks, lost: None, ..runner });
}

/// Gives a new epoch to a runner whose placement the host has not received. The runner will run under the new boot. With its
/// old epoch, whatever is learned about the earlier boot would apply to it too (rule P8).
fn renew_epoch_for_new_boot(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let id = runner.id;
    clear_boot_mark(tx, runner);
    let Some(runner) = tx.state().runner(id).cloned() else { return };
    let runner = RunnerRecord { epoch: Some(tx.epoch()), ..runner };
    tx.runner_event(EventKind::RunnerPlaced, &runner, HOST_REBOOTED);
    tx.put_runner(runner);
}

/// Marks a runner of the earlier boot as lost. One that was being killed ends at once instead: it will not restart, so a wrong guess does
/// no harm.
fn lose_to_reboot(tx: &mut Tx<'_>, runner: RunnerRecord) {
    if Requested::of(&runner) == Requested::Kill {
        let exit = Some(Exit { reason: HOST_REBOOTED.into(), ..Exit::default() });
        let (state, reason) = (RunnerState::Failed, HOST_REBOOTED.into());
        // `settled` would claim that its processes are proven to be gone.
        end_epoch(tx, runner, End { state, exit, reason, settled: false });
    } else if runner.lost != Some(Lost::HostRebooted) {
        mark_lost(tx, RunnerRecord { lost: None, ..runner }, Lost::HostRebooted);
    }
}
