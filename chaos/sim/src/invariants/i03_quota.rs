//! Checks that no project exceeds its runner quota at any log index (rule I3 in docs/protocol.md). A quota
//! may be lowered below its use; then no further runner is admitted, and no runner that was admitted but is
//! still waiting starts.

use std::collections::BTreeSet;

use stratavore_model::{Command, ProjectName, RunnerRecord, State, VERSION_6};

use super::super::world::World;
use super::{Found, Step};

/// Runners of a project that are on hosts.
fn placed(state: &State, project: &ProjectName) -> u32 {
    let placed = |runner: &&RunnerRecord| runner.state.is_placed();
    u32::try_from(state.runners_of(project).filter(placed).count()).unwrap_or(u32::MAX)
}

pub(super) fn check(world: &World, step: &Step<'_>, found: &mut Found) {
    // Runners that a host lists after a recovery already exist (rule P30).
    if matches!(step.entry.command, Command::HostConnect(_)) {
        return;
    }
    let after = &world.log.mirror;
    let places = matches!(step.entry.command, Command::Assign(_)) && after.is_at(VERSION_6);
    for project in after.projects() {
        let (name, max) = (&project.name, project.max_runners);
        let (was, is) = (step.before.admitted(name), after.admitted(name));
        if is > max && is > was {
            found.push(("I3", format!("project {name} has {is} of {max} runners at index {}", step.index)));
        }
        if !places || world.checks.overfull.contains(name) {
            continue;
        }
        let (ran, run) = (placed(step.before, name), placed(after, name));
        if run > max && run > ran {
            found.push(("I3", format!("a runner of {name} starts as the {run}. of {max}")));
        }
    }
}

/// Remembers the projects for which hosts have listed more runners than allowed, until their quota is set.
pub(super) fn note_listed(after: &State, step: &Step<'_>, overfull: &mut BTreeSet<ProjectName>) {
    match &step.entry.command {
        Command::SetQuota(set) => {
            overfull.remove(&set.project);
        }
        // Before cluster version 6, lowering a quota did not revoke the admission of waiting runners.
        Command::HostConnect(_) | Command::RaiseIncarnation(_) | Command::Finalize(_) => {
            let over = after.projects().filter(|project| after.admitted(&project.name) > project.max_runners);
            overfull.extend(over.map(|project| project.name.clone()));
        }
        _ => {}
    }
}
