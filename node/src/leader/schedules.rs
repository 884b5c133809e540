//! The leader's loop for work at set times. It *fires* each schedule that is due, which launches the
//! schedule's runners, and it stops runners that have exceeded their time limit.

use std::time::Duration;

use stratavore_model::command::{FireSchedule, StopOverdue};
use stratavore_model::schedule::ScheduleRecord;
use stratavore_model::{Command, Millis, RunnerId, State};
use tokio_util::sync::CancellationToken;

use crate::convert::id;
use crate::cron;
use crate::leader::Term;
use crate::project_file::{ProjectFiles, is_on_hosts};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until this node's term as leader ends.
pub(crate) async fn run(term: Term, files: ProjectFiles, stop: CancellationToken) {
    let work = async {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let now = term.now();
            let fresh_id = || id::random().ok().map(RunnerId::from_random);
            let commands = term.raft.read(|state| due(state, now, fresh_id));
            let file_reads = commands.into_iter().map(|command| Box::pin(with_project_file(&files, command)));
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

/// Returns the commands that are due at `now`. `fresh_id` generates the id of a new runner.
pub fn due(state: &State, now: Millis, mut fresh_id: impl FnMut() -> Option<RunnerId>) -> Vec<Command> {
    let overdue = state.overdue(now.max(state.now())).next().map(|_| Command::StopOverdue(StopOverdue {}));
    overdue
        .into_iter()
        .chain(state.schedules().filter_map(|schedule| fire(schedule, now, &mut fresh_id)))
        .collect()
}

/// Adds the project's current settings file to a `FireSchedule` command, as a manual launch would read it.
/// If the file is broken, nobody is present to fix it, so the schedule uses the file as it was when the schedule
/// was created. Nothing is read unless the launch uses the project's directory on the hosts (`is_on_hosts`).
async fn with_project_file(files: &ProjectFiles, mut command: Command) -> Command {
    if let Command::FireSchedule(fire) = &mut command
        && let Some(row) = files
            .raft
            .read(|state| state.schedule(&fire.id).filter(|row| is_on_hosts(state, &row.spec)).cloned())
    {
        match files.read(&row.created_by, &row.project, &row.spec).await {
            Ok(loaded) => fire.file = loaded.file.map(Box::new),
            Err(error) => {
                tracing::warn!(schedule = row.id, %error, "the schedule fires with the project file as it was when the schedule was created")
            }
        }
    }
    command
}

/// Builds the command that fires `schedule`, if it is due. The next occurrence is computed from `now`, so a
/// schedule that missed several in an outage fires only once.
fn fire(
    schedule: &ScheduleRecord,
    now: Millis,
    mut fresh_id: impl FnMut() -> Option<RunnerId>,
) -> Option<Command> {
    let due_at = schedule.next_at.filter(|at| *at <= now)?;
    // A schedule without a cron pattern fires only once.
    let next_at = match schedule.cron.as_str() {
        "" => None,
        pattern => cron::next(pattern, &schedule.time_zone, now)
            .inspect_err(|error| tracing::error!(schedule = schedule.id, %error, next = error.next, "it cannot fire while this node leads")).ok()?,
    };
    let runners = (0..schedule.count).map(|_| fresh_id()).collect::<Option<_>>()?;
    Some(Command::FireSchedule(FireSchedule {
        id: schedule.id.clone(),
        due_at,
        next_at,
        runners,
        file: None,
    }))
}
