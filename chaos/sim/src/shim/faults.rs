//! What happens to a shim and its processes from outside, and how that is undone.

use stratavore_agent::epoch::RunnerKey;

use super::Stage;
use crate::world::World;

impl World {
    /// Makes the command exit on its own now.
    pub(crate) fn finish_command(&mut self, machine: usize, key: &RunnerKey) {
        let now = self.now;
        if let Some(shim) = self.shim(machine, key).filter(|shim| shim.tree.alive) {
            shim.tree.ends_at = Some(shim.tree.ends_at.unwrap_or(now).min(now));
            self.schedule_wake(machine, key);
        }
    }

    pub(crate) fn kill_shim(&mut self, machine: usize, random: u64) {
        if let Some(key) = self.drawn_shim(machine, random) {
            self.shim_dies(machine, &key, "it was killed");
        }
    }

    pub(crate) fn pause_shim(&mut self, machine: usize, random: u64, on: bool) {
        if on {
            if let Some(key) = self.drawn_shim(machine, random)
                && let Some(shim) = self.shim(machine, &key)
            {
                shim.stopped += 1;
                self.note(|| format!("the shim of {key} is stopped"));
            }
            return;
        }
        let stopped: Vec<RunnerKey> = self.machines[machine]
            .shims
            .iter()
            .filter(|(_, shim)| shim.stopped > 0)
            .map(|(key, _)| key.clone())
            .collect();
        for key in stopped {
            if let Some(shim) = self.shim(machine, &key) {
                shim.stopped = 0;
            }
            self.wake_shim(machine, &key);
        }
    }

    /// Uses `random` to pick a live shim whose runner has not ended.
    fn drawn_shim(&self, machine: usize, random: u64) -> Option<RunnerKey> {
        let alive: Vec<&RunnerKey> = self.machines[machine]
            .shims
            .iter()
            .filter(|(_, shim)| shim.alive && shim.stage != Stage::Ended)
            .map(|(key, _)| key)
            .collect();
        let at = usize::try_from(random % alive.len().max(1) as u64).unwrap_or(0);
        alive.get(at).map(|key| (*key).clone())
    }

    /// Lets stuck processes exit, and resumes every stopped shim.
    pub(crate) fn heal_shims(&mut self, machine: usize) {
        let keys: Vec<RunnerKey> = self.machines[machine].shims.keys().cloned().collect();
        for key in keys {
            if let Some(shim) = self.shim(machine, &key) {
                shim.stopped = 0;
                shim.tree.stuck = false;
            }
            self.wake_shim(machine, &key);
        }
    }
}
