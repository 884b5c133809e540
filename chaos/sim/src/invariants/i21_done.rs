//! Checks that an action that was reported as done has taken effect (rule I21 in docs/internals/protocol.md). It covers
//! the commands that operators use to repair a problem.

use stratavore_model::state::query::{resolve_host, resolve_runner};
use stratavore_model::{Command, HostState, Reply, RunnerState, State};

use super::super::world::World;
use super::p04_time::STAMP_AHEAD_MS;
use super::{Found, Step};

pub(super) fn check(step: &Step<'_>, after: &State, found: &mut Found) {
    // A retried request only gets its stored answer again, and causes no events.
    let repeated = step.outcome.events.is_empty();
    if repeated || step.outcome.reply.rejected().is_some() {
        return;
    }
    if let Some(what) = undone(step, after) {
        found.push(("I21", format!("{} was done, and {what}", step.entry.command.name())));
    }
}

fn undone(step: &Step<'_>, after: &State) -> Option<String> {
    match &step.entry.command {
        Command::Kill(kill) if kill.force => {
            let Reply::Stopping { runners } = &step.outcome.reply else { return None };
            let still_lost = |id: &&_| after.runner(**id).is_some_and(|r| r.is_live() && r.lost.is_some());
            runners.iter().find(still_lost).map(|id| format!("runner {id} stays lost"))
        }
        Command::DeclareRunnerDead(declare) => {
            let id = resolve_runner(step.before, &declare.runner).ok()?.id;
            let host = after.runner(id)?.occupied_host()?;
            Some(format!("runner {id} still takes room on {host}"))
        }
        Command::DeclareHostDead(declare) => {
            let id = resolve_host(step.before, &declare.host).ok()?.id;
            after.runners_on(id).next().map(|runner| format!("runner {} still takes room there", runner.id))
        }
        Command::RemoveHost(remove) => {
            let id = resolve_host(step.before, &remove.host).ok()?.id;
            let still_present = after.host(id).is_some_and(|host| host.state != HostState::Removed);
            still_present.then(|| format!("host {id} is there"))
        }
        Command::CordonHost(cordon) => {
            let host = resolve_host(after, &cordon.host).ok()?;
            (host.cordoned != cordon.cordoned).then(|| format!("host {} is as it was", host.name))
        }
        Command::SetQuota(set) => {
            let max = after.project(&set.project)?.max_runners;
            let waits =
                after.live_runners_of(&set.project).any(|r| r.admitted && r.state == RunnerState::Pending);
            let (admitted, applied) = (after.admitted_runner_count(&set.project), max == set.max_runners);
            let over = waits && admitted > max;
            (!applied || over).then(|| format!("{admitted} of {max} runners have a place, some unused"))
        }
        Command::RedeemToken(_) => {
            let host = after.hosts().find(|host| step.before.host(host.id).is_none())?;
            let mut asking = after.runners().filter(|runner| runner.spec.host == host.name.as_str());
            let unpinned = asking.find(|runner| runner.pinned != Some(host.id))?;
            Some(format!("runner {}, which asks for {}, cannot go there", unpinned.id, host.name))
        }
        Command::ResetClock(_) => {
            let (now, stamp) = (after.now(), step.entry.at);
            (now > stamp).then(|| format!("the time is {now}, and its leader's clock says {stamp}"))
        }
        _ => None,
    }
}

/// Checks that the cluster's time is right once all clocks are right and a user has reset it.
pub(super) fn check_time(world: &World, found: &mut Found) {
    let (now, true_time) = (world.log.mirror.now().0, world.wall(0));
    if now > true_time + STAMP_AHEAD_MS {
        found.push(("I21", format!("the time was reset, and is {} ms ahead", now - true_time)));
    }
}
