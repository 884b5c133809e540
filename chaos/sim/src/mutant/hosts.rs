//! Injects deliberate bugs (mutants) into the handling of hosts that reconnect or reboot, by altering an
//! entry before it is applied. `MUTANTS.md` describes them.

use stratavore_model::command::{Observation, Restart};
use stratavore_model::{Command, Entry, RunnerRecord, State, Want};

use super::super::founding::admin;
use super::Mutant;

/// Alters the part of the entry that the mutant concerns. Returns an extra entry to apply if the mutant does more than was requested.
pub(super) fn alter(mutant: Mutant, state: &State, entry: &mut Entry) -> Option<Entry> {
    let placed = |id| state.runner(id).filter(|runner: &&RunnerRecord| runner.occupied_host().is_some());
    match (mutant, &mut entry.command) {
        (Mutant::BootsStartTheWaitAnew, Command::ConfirmReboot(confirm)) => {
            let newest = state.host(confirm.host).and_then(|host| host.rebooted).map(|reboot| reboot.old);
            if newest != Some(confirm.host_epoch) {
                confirm.runners.clear();
            }
        }
        (Mutant::LeftoversForEver, Command::ConfirmReboot(confirm)) => {
            let clean =
                |runner: &RunnerRecord| runner.exit.as_ref().is_none_or(|exit| exit.leftovers.is_empty());
            confirm.runners.retain(|covered| placed(covered.runner).is_some_and(clean));
        }
        (Mutant::DrainMovesTheFinished, command) => each_observation(command, &mut |observation| {
            let moves = placed(observation.runner).is_some_and(|runner| runner.run_details.is_moving);
            if let Some(exit) = observation.exit.as_mut().filter(|exit| moves && exit.reason == "exited") {
                exit.reason = "restarted".into();
            }
        }),
        (Mutant::ListUndoesKill, Command::HostConnect(hello)) => {
            let killed = |runner: &&RunnerRecord| runner.want != Want::Run && !runner.restart_wanted;
            let mut listed = hello.observations.iter().filter(|observation| !observation.state.is_ended());
            let runner = listed.find_map(|observation| placed(observation.runner).filter(killed))?.id;
            let command = Command::Restart(Restart { runner: runner.to_string() });
            return Some(Entry { actor: admin(), command, ..entry.clone() });
        }
        _ => {}
    }
    None
}

fn each_observation(command: &mut Command, change: &mut impl FnMut(&mut Observation)) {
    match command {
        Command::Report(report) => report.observations.iter_mut().for_each(change),
        Command::HostConnect(hello) => hello.observations.iter_mut().for_each(change),
        Command::Batch(entries) => {
            entries.iter_mut().for_each(|entry| each_observation(&mut entry.command, change))
        }
        _ => {}
    }
}
