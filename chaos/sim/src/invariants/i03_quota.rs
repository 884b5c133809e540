//! Checks that no project exceeds its runner quota at any log index (rule I3 in docs/internals/protocol.md). A quota
//! may be lowered below its use; then no further runner is admitted, and no runner that was admitted but is
//! still waiting starts.

use std::collections::BTreeSet;

use stratavore_model::{Command, ProjectName, RunnerRecord, State};

use super::super::world::World;
use super::{Found, Step};

/// The number of the project's runners that are placed on hosts.
fn placed(state: &State, project: &ProjectName) -> u32 {
    let placed = |runner: &&RunnerRecord| runner.state.is_placed();
    u32::try_from(state.live_runners_of(project).filter(placed).count()).unwrap_or(u32::MAX)
}

pub(super) fn check(world: &World, step: &Step<'_>, found: &mut Found) {
    // Runners that a host reports after a recovery are already running, so they may exceed the quota (rule P30).
    if matches!(step.entry.command, Command::HostConnect(_)) {
        return;
    }
    let after = &world.log.mirror;
    let is_placement = matches!(step.entry.command, Command::Assign(_));
    for project in after.projects() {
        let (name, max) = (&project.name, project.max_runners);
        let (admitted_before, admitted) =
            (step.before.admitted_runner_count(name), after.admitted_runner_count(name));
        if admitted > max && admitted > admitted_before {
            found.push((
                "I3",
                format!("project {name} has {admitted} of {max} runners at index {}", step.index),
            ));
        }
        if !is_placement || world.checks.overfull.contains(name) {
            continue;
        }
        let (placed_before, placed_now) = (placed(step.before, name), placed(after, name));
        if placed_now > max && placed_now > placed_before {
            found.push(("I3", format!("a runner of {name} starts as the {placed_now}. of {max}")));
        }
    }
}

/// Remembers the projects for which hosts have listed more runners than allowed, until their quota is set.
pub(super) fn note_listed(after: &State, step: &Step<'_>, overfull: &mut BTreeSet<ProjectName>) {
    match &step.entry.command {
        Command::SetQuota(set) => {
            overfull.remove(&set.project);
        }
        Command::HostConnect(_) | Command::RaiseIncarnation(_) => {
            let over = after
                .projects()
                .filter(|project| after.admitted_runner_count(&project.name) > project.max_runners);
            overfull.extend(over.map(|project| project.name.clone()));
        }
        _ => {}
    }
}
