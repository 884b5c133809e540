//! Handles a host's reboots (P8). A new boot id suggests that its runners have ended, but may come from a clone of the machine. So the
//! earlier boot's runners are lost until that boot has been silent for its hold, and come back if it was still running.

use std::collections::BTreeMap;

use super::{HostConnect, Observation, miss};
use crate::end::Asked;
use crate::event::EventKind;
use crate::host::HostRecord;
use crate::lifecycle::{End, HOST_REBOOTED, conclude, lose, recover};
use crate::runner::{EarlierBoot, Exit, Lost, Marks, RunnerRecord, RunnerState};
use crate::tx::Tx;

/// `before`: the host under its earlier boot. A runner that spans several reboots waits for the silence of its own boot.
pub(super) fn mark_earlier(tx: &mut Tx<'_>, before: &HostRecord) {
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
    /// Not listed, although the host had seen its placement.
    Missing,
    /// Not listed, and its start request may not have arrived yet.
    Unseen,
    /// The host has its start request, but no process.
    Ordered,
    /// Listed as running, or with how it ended.
    Told,
}

impl HostConnect {
    /// P14: absence only matters for epochs that the host had seen, and within a boot an absent runner is lost, never ended.
    pub(super) fn judge(&self, tx: &mut Tx<'_>) {
        let said = |observation: &Observation| match observation.rev {
            0 if !observation.state.is_ended() => ListedState::Ordered,
            _ => ListedState::Told,
        };
        let list: BTreeMap<_, _> = self.observations.iter().map(|o| ((o.runner, o.epoch), said(o))).collect();
        let runners: Vec<_> = tx.state().runners_on(self.host).filter(|r| r.is_live()).cloned().collect();
        for runner in runners {
            let Some(epoch) = runner.epoch else { continue };
            let unnamed = if Some(epoch) <= self.seen { ListedState::Missing } else { ListedState::Unseen };
            let starting = runner.state == RunnerState::Starting;
            match (runner.marks.boot, list.get(&(runner.id, epoch)).copied().unwrap_or(unnamed)) {
                // Its start request was never executed, so the current boot executes it.
                (Some(_), ListedState::Ordered) if starting => unmark(tx, runner),
                (Some(_), ListedState::Unseen) if starting && !is_missed(&runner) => {
                    place_in_boot(tx, runner)
                }
                (Some(_), _) => lose_to_reboot(tx, runner),
                (None, ListedState::Missing) => miss(tx, runner),
                (None, ListedState::Unseen) if runner.lost == Some(Lost::HostUnreachable) => {
                    recover(tx, runner)
                }
                (None, _) => {}
            }
        }
    }
}

/// Its host had received its start request, but has no trace of the runner.
fn is_missed(runner: &RunnerRecord) -> bool {
    runner.lost.is_some_and(|lost| lost != Lost::HostUnreachable)
}

fn unmark(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let marks = Marks { boot: None, ..runner.marks };
    recover(tx, runner.clone());
    tx.put_runner(RunnerRecord { marks, lost: None, ..runner });
}

/// P8: runners not yet sent will run under the new boot, and get an epoch from it: anything learned later about the earlier boot applies
/// to everything placed before.
fn place_in_boot(tx: &mut Tx<'_>, runner: RunnerRecord) {
    let id = runner.id;
    unmark(tx, runner);
    let Some(runner) = tx.state().runner(id).cloned() else { return };
    let runner = RunnerRecord { epoch: Some(tx.epoch()), ..runner };
    tx.runner_event(EventKind::RunnerPlaced, &runner, HOST_REBOOTED);
    tx.put_runner(runner);
}

/// A runner that was asked to stop counts as ended, since that has no consequences; for the others it is not certain yet.
fn lose_to_reboot(tx: &mut Tx<'_>, runner: RunnerRecord) {
    if Asked::of(&runner) == Asked::Kill {
        let exit = Some(Exit { reason: HOST_REBOOTED.into(), ..Exit::default() });
        let (state, reason) = (RunnerState::Failed, HOST_REBOOTED.into());
        conclude(tx, runner, End { state, exit, reason, settled: false });
    } else if runner.lost != Some(Lost::HostRebooted) {
        lose(tx, RunnerRecord { lost: None, ..runner }, Lost::HostRebooted);
    }
}
