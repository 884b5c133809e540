//! Lowers quotas while runners wait and run.

use stratavore_model::Command;
use stratavore_model::command::SetQuota;

use super::founding::PROJECTS;
use super::world::World;

/// The number of launches right before the quota falls, so that some runners have to wait.
const LAUNCHES: u64 = 3;

impl World {
    pub(super) fn lower_quota(&mut self, target: u64, random: u64) {
        let (name, usual) = PROJECTS[usize::try_from(target % 2).unwrap_or(0)];
        for number in 0..LAUNCHES {
            if let Some(launch) =
                self.launch(target, random.rotate_left(u32::try_from(7 * number).unwrap_or(0)))
            {
                self.ask(launch);
            }
        }
        let max_runners = 1 + u32::try_from(random % u64::from(usual)).unwrap_or(0);
        if let Ok(project) = name.parse() {
            self.note(|| format!("the quota of {name} falls to {max_runners}"));
            self.ask(Command::SetQuota(SetQuota { project, max_runners }));
        }
    }
}
