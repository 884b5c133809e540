//! Faults that make an agent's data directory stale: it is restored from a backup, or copied with the whole
//! machine. A runner that neither the cluster nor the directory knows of can be started twice, so a directory is
//! put back only when no start is in flight.

use stratavore_agent::epoch::RunnerKey;
use stratavore_agent::supervisor::RunnerEvent;
use stratavore_proto::v1;

use super::clock::{MS, Ns, SECOND};
use super::machine::{Dir, Disk};
use super::shim::Stage;
use super::taken::named;
use super::world::{SimEvent, World};

/// How long it takes until the copy of a machine boots.
const COPYING: Ns = SECOND;

impl World {
    /// Backs the directory up when the fault begins (`on`), and restores it when the fault ends.
    pub(super) fn set_directory_back(&mut self, machine: usize, random: u64, on: bool) {
        let host = &mut self.machines[machine];
        if on {
            host.backup = Some(host.disk.clone());
            return;
        }
        let Some(backup) = host.backup.take() else { return };
        if host.retired || host.cloned || self.has_unreported_start(machine) {
            return;
        }
        self.agent_dies(machine);
        // Half of the time, runners newer than the backup have died too, so that only the cluster knows that they ran.
        let to_kill = self.machines[machine].shims.iter().filter(|(key, shim)| {
            random.is_multiple_of(2) && shim.is_strong() && !shim.is_stuck() && !backup.dirs.contains_key(key)
        });
        for key in to_kill.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.shim_dies(machine, &key, "it was killed before the restore");
        }
        let name = self.machines[machine].name.clone();
        self.note(|| format!("the directory of {name}'s agent is put back from a backup"));
        let disk = &mut self.machines[machine].disk;
        let mut forgotten = std::mem::take(&mut disk.forgotten);
        forgotten.retain(|key| !backup.dirs.contains_key(key));
        *disk = Disk { full: disk.full, forgotten, ..backup };
        self.at_machine(machine, 200 * MS, SimEvent::AgentStart);
    }

    /// Whether the machine has been given a runner that it has not yet reported to the cluster.
    fn has_unreported_start(&self, machine: usize) -> bool {
        let host = &self.machines[machine];
        host.disk.dirs.keys().chain(host.shims.keys()).filter_map(named).any(|(runner, epoch)| {
            let known = self.log.mirror.runner(runner).filter(|known| known.epoch == Some(epoch));
            known.is_some_and(|known| known.is_live() && known.rev == 0)
        })
    }

    /// As at agent startup: running shims that the directory does not know are recorded in it again.
    pub(super) fn recover_shims(&mut self, machine: usize) {
        let boot = self.machines[machine].boot_id(machine);
        let host = &mut self.machines[machine];
        for (key, shim) in host.shims.iter().filter(|(_, shim)| shim.has_identity()) {
            let dir = host.disk.dirs.entry(key.clone()).or_insert_with(|| Dir::blank(self.now));
            if dir.identity.is_none() && dir.record.is_none() {
                dir.identity = Some((boot.clone(), shim.report().started_at_unix_ms));
                dir.deadline_ns = shim.held().deadline.to_wire();
                dir.record = (shim.stage == Stage::Ended).then(|| shim.report());
            }
        }
    }

    /// Gives the agent the exit record of a runner's epoch. If no shim ever wrote to the directory, writes
    /// that record now.
    pub(super) fn recall(&mut self, machine: usize, key: &RunnerKey) {
        let boot = self.machines[machine].boot_id(machine);
        let dirs = &mut self.machines[machine].disk.dirs;
        let dir = dirs.entry(key.clone()).or_insert_with(|| Dir::blank(self.now));
        let report: v1::Observation = match (&dir.record, &dir.identity) {
            (Some(record), _) => record.clone(),
            (None, Some(_)) => return,
            (None, None) => {
                dir.identity = Some((boot, 0));
                self.without_shim(machine, key)
            }
        };
        let event = Box::new(RunnerEvent::ExitReread(report));
        self.at_agent(machine, MS, SimEvent::FromShim(key.clone(), event));
    }

    /// Boots a copy of the machine beside the original (rule P8 in docs/internals/protocol.md). The copy is switched
    /// off permanently when the fault ends.
    pub(super) fn copy_machine(&mut self, machine: usize, on: bool) {
        if !on {
            return self.scrap_copies(machine);
        }
        let host = &self.machines[machine];
        if host.powered && !host.retired && !host.cloned {
            self.clone_machine(machine, COPYING);
            if let Some(copy) = self.machines.last_mut() {
                copy.copy_of = Some(machine);
            }
        }
    }

    pub(super) fn scrap_copies(&mut self, machine: usize) {
        for copy in 0..self.machines.len() {
            if self.machines[copy].copy_of == Some(machine) && !self.machines[copy].scrapped {
                self.scrap(copy);
            }
        }
    }
}
