//! Implements `stratavore launch --dry-run`. It applies the launches to a copy of the state and runs the scheduler on that copy, to show
//! where the runners would be placed or why they would wait.

use stratavore_model::{Actor, Command, Millis, Rejected, State};
use stratavore_proto::v1::{PreviewLaunchRequest, PreviewLaunchResponse, PreviewedRunner};
use stratavore_scheduler::Preview;
use tokio::sync::Semaphore;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::error::ApiError;
use crate::convert::{command, explain};

/// The most launches in one request. The file of tasks for `stratavore launch -f` has the same limit.
const LAUNCHES_MAX: usize = 1000;

/// The most runners in one request, so that the response stays below the size limit of a message.
const RUNNERS_MAX: u64 = 10_000;

/// Allows one preview at a time, since each holds a copy of the state.
static PREVIEW_PERMITS: Semaphore = Semaphore::const_new(1);

impl Api {
    /// Previews `launches` in order, as if the projects in `creates` had been created before them.
    pub(crate) async fn preview_launch(
        &self,
        who: Authorized<Operate>,
        PreviewLaunchRequest { launches, creates }: PreviewLaunchRequest,
    ) -> Result<PreviewLaunchResponse, ApiError> {
        let runners: u64 = launches.iter().map(|launch| u64::from(launch.count.max(1))).sum();
        if launches.len().max(creates.len()) > LAUNCHES_MAX || runners > RUNNERS_MAX {
            let message =
                format!("a dry run takes at most {LAUNCHES_MAX} launches with {RUNNERS_MAX} runners");
            return Err(Rejected::bad_argument("launches", message, "try fewer at a time").into());
        }
        let mut commands: Vec<_> =
            creates.into_iter().map(command::create_project).collect::<Result<_, _>>()?;
        for mut launch in launches {
            self.prepare_launch(&who, &mut launch).await?;
            commands.push(command::launch(launch)?);
        }
        let permit = PREVIEW_PERMITS.acquire().await;
        // Wait until this node's state includes everything that is committed.
        self.confirm_read().await?;
        let (raft, person, now) = (self.raft.clone(), who.actor().clone(), self.clock.now());
        let previewed = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            // The simulated entries need Raft indexes above all real ones. The state may be slightly ahead of `applied()`, so leave a
            // wide margin.
            let base_index = *raft.applied().borrow() + (1 << 32);
            simulate(Preview::new(raft.read(State::clone), base_index, now), &person, commands, now)
        });
        Ok(previewed.await.map_err(|error| ApiError::Internal(error.to_string()))??)
    }
}

/// Applies `commands` to the copy of the state in `preview`, places the new runners, and describes each of them.
fn simulate(
    mut preview: Preview,
    person: &Actor,
    commands: Vec<Command>,
    now: Millis,
) -> Result<PreviewLaunchResponse, Rejected> {
    // For each command, the ids of the runners that it created.
    let launches: Vec<_> =
        commands.into_iter().map(|command| preview.apply_as(person, command)).collect::<Result<_, _>>()?;
    preview.place_runners(&launches.concat());
    let (state, mut answer) = (&preview.state, PreviewLaunchResponse::default());
    for launch in launches {
        let mut is_explained = false;
        for runner in launch.into_iter().filter_map(|id| state.runner(id)) {
            let host = runner.host.and_then(|host| state.host(host));
            let mut previewed_runner = PreviewedRunner {
                name: runner.name.to_string(),
                project: runner.project.to_string(),
                host: host.map(|host| host.name.to_string()).unwrap_or_default(),
                ..PreviewedRunner::default()
            };
            // Of each launch, only the first runner that would wait gets an explanation.
            if host.is_none() && !std::mem::replace(&mut is_explained, true) {
                let why = explain::to_proto(runner, state, now);
                (previewed_runner.summary, previewed_runner.advice) = (why.summary, why.advice);
                // The verdict on each host is sent only once in the whole response.
                if answer.hosts.is_empty() {
                    answer.hosts = why.hosts;
                }
            }
            answer.runners.push(previewed_runner);
        }
    }
    Ok(answer)
}
