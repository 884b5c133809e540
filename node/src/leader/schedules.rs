//! The leader's loop for work that is due at set times. It *fires* each schedule that is due, which means that it launches the
//! schedule's runners. The loop also stops runners that have exceeded their time limit.

use std::time::Duration;

use stratavore_model::command::{FireSchedule, StopOverdue};
use stratavore_model::runner::schedule::ScheduleRecord;
use stratavore_model::{Command, Millis, RunnerId, State};
use tokio_util::sync::CancellationToken;

use crate::convert::id;
use crate::cron;
use crate::project_file::{ProjectFiles, starts_from_repository, uses_project_dir_on_hosts};
use crate::sessions::Sessions;
use crate::term::Term;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until this node's term as leader ends.
pub(crate) async fn run(term: Term, files: ProjectFiles, sessions: Sessions, stop: CancellationToken) {
    let work = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let now = term.now();
            let new_runner_id = || id::random().ok().map(RunnerId::from_random);
            let commands = term.raft.read(|state| due_schedule_commands(state, now, new_runner_id));
            let file_reads =
                commands.into_iter().map(|command| Box::pin(with_project_file(&files, &sessions, command)));
            for command in futures::future::join_all(file_reads).await {
                if let Err(error) = term.propose(command).await {
                    tracing::info!(%error, "a scheduled action was not committed; retrying");
                    break;
                }
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Returns the Raft commands that the leader must propose at `now`. `new_runner_id` generates the id of a new runner.
pub fn due_schedule_commands(
    state: &State,
    now: Millis,
    mut new_runner_id: impl FnMut() -> Option<RunnerId>,
) -> Vec<Command> {
    // A runner is overdue if it has exceeded its time limit. `StopOverdue` finds the overdue runners itself, so it is enough to
    // check whether there are any. The check uses the later of two times, because the time recorded in the replicated state
    // (`state.now()`) can be ahead of `now`.
    let stop_overdue =
        state.overdue(now.max(state.now())).next().map(|_| Command::StopOverdue(StopOverdue {}));
    stop_overdue
        .into_iter()
        .chain(
            state.schedules().filter_map(|schedule| fire_command_if_due(schedule, now, &mut new_runner_id)),
        )
        .collect()
}

/// Adds the project's current settings file to a `FireSchedule` command, so that the runners get the same settings as in a manual
/// launch. If the file is unreadable or invalid, the launch still goes ahead, because no user is waiting to see the error. The
/// launch then uses the copy of the file that was stored when the schedule was created.
///
/// The file lies in the project's repository or in its directory on the hosts. It is not read if the runners work elsewhere, such
/// as in an empty directory or on uploaded files.
async fn with_project_file(files: &ProjectFiles, sessions: &Sessions, mut command: Command) -> Command {
    let Command::FireSchedule(fire) = &mut command else { return command };
    let Some(schedule) = files.raft.read(|state| state.schedule(&fire.id).cloned()) else { return command };
    let (project, spec) = (&schedule.project, &schedule.spec);
    if files.raft.read(|state| starts_from_repository(state, project, spec)) {
        let fetched = Box::pin(sessions.repository_file(project)).await;
        for warning in &fetched.warnings {
            tracing::warn!(
                schedule = schedule.id,
                warning,
                "the schedule fires with an earlier version of the project file"
            );
        }
        fire.file = fetched.file.map(Box::new);
    } else if files.raft.read(|state| uses_project_dir_on_hosts(state, project, spec)) {
        match files.read(&schedule.created_by, project, spec).await {
            Ok(loaded) => fire.file = loaded.file.map(Box::new),
            Err(error) => {
                tracing::warn!(
                    schedule = schedule.id,
                    %error,
                    "the schedule fires with the project file as it was when the schedule was created"
                )
            }
        }
    }
    command
}

/// Builds the command that fires `schedule`, if it is due. The next occurrence is computed from `now`, so a
/// schedule that missed several occurrences during an outage fires only once.
fn fire_command_if_due(
    schedule: &ScheduleRecord,
    now: Millis,
    mut new_runner_id: impl FnMut() -> Option<RunnerId>,
) -> Option<Command> {
    let due_at = schedule.next_at.filter(|at| *at <= now)?;
    // A schedule without a cron pattern fires only once.
    let next_at = match schedule.cron.as_str() {
        "" => None,
        pattern => cron::next_occurrence(pattern, &schedule.time_zone, now)
            .inspect_err(|error| {
                // `error.next` is advice on how to fix the error.
                tracing::error!(
                    schedule = schedule.id,
                    %error,
                    next = error.next,
                    "this node cannot compute the schedule's next time, so the schedule does not fire while this node leads"
                )
            })
            .ok()?,
    };
    let runners = (0..schedule.runner_count()).map(|_| new_runner_id()).collect::<Option<_>>()?;
    Some(Command::FireSchedule(FireSchedule {
        id: schedule.id.clone(),
        due_at,
        next_at,
        runners,
        file: None,
    }))
}
