//! Checks that a restartable runner stays ended only if its own command or a person ended it, and that the
//! cluster does not restart a runner that they did end (rules I19, P9 in docs/internals/protocol.md).

use stratavore_model::command::Observation;
use stratavore_model::{
    Command, OnDisconnect, Reply, RestartPolicy, RunnerId, RunnerRecord, RunnerState, Want,
};

use super::super::world::World;
use super::{Exemption, Found, Pair, Step};

/// End reasons that mean a machine or the cluster ended the runner, not its own command.
const NOT_ITS_OWN: [&str; 13] = [
    "lease_expired",
    "shim_lost",
    "unkillable",
    "host_shutdown",
    "host_rebooted",
    "host_fenced",
    "host_removed",
    "lost_with_host",
    "declared_dead",
    "start_failed",
    "workdir_missing",
    "program_missing",
    "restarted",
];

pub(super) fn check(world: &World, step: &Step<'_>, pair: &Pair<'_>, found: &mut Found) {
    let (Some(before), Some(after)) = (pair.before, pair.after) else { return };
    if let Some(why) = wrongly_ended(world, before, after) {
        let predates_restore =
            after.epoch.is_some_and(|epoch| epoch.incarnation < world.log.mirror.incarnation());
        let lost_order = (predates_restore && why == "not_wanted").then_some(Exemption::LostStopOrder);
        found.push_unless(lost_order, "I19", format!("{} has ended for good: {why}", pair.id));
    }
    if let Some(why) = wrongly_restarted(world, step, before, after) {
        found.push(("I19", format!("{} is started again: {why}", pair.id)));
    }
}

/// Returns the end reason if this step leaves a restartable runner ended although its machine or the cluster
/// ended it.
fn wrongly_ended(world: &World, before: &RunnerRecord, after: &RunnerRecord) -> Option<String> {
    let reason = after.exit.as_deref().map_or(after.reason.as_str(), |exit| exit.reason.as_str());
    // A `keep` runner restarts only if its first deadline stopped it (rule P10), and if the cluster knows its command.
    let is_first_deadline = reason == "lease_expired" && !before.spec.command.is_empty();
    let restartable =
        (before.on_disconnect == OnDisconnect::Stop || is_first_deadline) && after.want == Want::Run;
    // A runner that waits for its leftover processes continues once they have ended.
    let stays_ended = before.is_live() && after.state.is_ended() && !after.restart_wanted;
    // After a restore, the step that ends the runner may have adopted a later epoch.
    let lost_with_machine = world.taken.since(after.id, after.epoch.or(before.epoch)).is_some();
    let involuntary =
        lost_with_machine || NOT_ITS_OWN.contains(&reason.split(':').next().unwrap_or_default());
    (restartable && stays_ended && involuntary).then(|| reason.to_owned())
}

/// Returns an explanation if this step restarts a runner that a person or its own command ended.
fn wrongly_restarted(
    world: &World,
    step: &Step<'_>,
    before: &RunnerRecord,
    after: &RunnerRecord,
) -> Option<&'static str> {
    let asked = matches!(step.entry.command, Command::Restart(_) | Command::AdoptRunner(_));
    let wanted = after.is_live() && after.want == Want::Run;
    if asked || !wanted {
        return None;
    }
    if world.checks.killed.contains(&after.id) {
        return Some("somebody killed it");
    }
    let requeued = before.state != RunnerState::Pending && after.state == RunnerState::Pending;
    let manual = before.restart_wanted && !before.run_details.is_moving;
    let code = own_end(&step.entry.command, before).filter(|_| requeued && !manual)?;
    let must_stay_ended = match before.spec.restart {
        RestartPolicy::Never => true,
        RestartPolicy::OnFailure => code == 0,
        RestartPolicy::Always => false,
    };
    must_stay_ended.then_some("its command has ended by itself")
}

/// The exit code that this command reports for the runner, if the runner exited by itself.
fn own_end(command: &Command, runner: &RunnerRecord) -> Option<i32> {
    let code = |observations: &[Observation]| {
        let mut own = observations.iter().filter(|o| o.runner == runner.id && Some(o.epoch) == runner.epoch);
        own.find_map(|o| {
            o.exit.as_ref().filter(|exit| exit.reason == "exited" && exit.leftovers.is_empty())?.code
        })
    };
    match command {
        Command::Report(report) => code(&report.observations),
        Command::HostConnect(hello) => code(&hello.observations),
        Command::Batch(entries) => entries.iter().find_map(|entry| own_end(&entry.command, runner)),
        _ => None,
    }
}

/// What a person requests for a runner.
pub(super) enum UserRequest {
    End,
    Start,
}

/// The kill or restart request for `runner` that this step carries out, if any.
pub(super) fn user_request(step: &Step<'_>, runner: RunnerId) -> Option<UserRequest> {
    match (&step.entry.command, &step.outcome.reply) {
        (Command::Kill(_), Reply::Stopping { runners }) if runners.contains(&runner) => {
            Some(UserRequest::End)
        }
        (_, Reply::Restarted(restarted)) if *restarted == runner => Some(UserRequest::Start),
        _ => None,
    }
}
