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

/// The most launches in one request, which is also the limit for a file of tasks.
const LAUNCHES_MAX: usize = 1000;

/// The most runners in one request, so that the response stays below the size limit of a message.
const RUNNERS_MAX: u64 = 10_000;

/// Allows one preview at a time, since each holds a copy of the state.
static PREVIEW_PERMITS: Semaphore = Semaphore::const_new(1);

impl Api {
    pub(crate) async fn preview_launch(
        &self,
        who: Authorized<Operate>,
        PreviewLaunchRequest { launches, creates }: PreviewLaunchRequest,
    ) -> Result<PreviewLaunchResponse, ApiError> {
        let runners: u64 = launches.iter().map(|launch| u64::from(launch.count.max(1))).sum();
        if launches.len().max(creates.len()) > LAUNCHES_MAX || runners > RUNNERS_MAX {
            let message =
                format!("a dry run takes at most {LAUNCHES_MAX} launches with {RUNNERS_MAX} runners");
            return Err(Rejected::bad_argument("launches", message, "try a part of them").into());
        }
        let mut commands: Vec<_> =
            creates.into_iter().map(command::create_project).collect::<Result<_, _>>()?;
        for mut launch in launches {
            self.prepare_launch(&who, &mut launch).await?;
            commands.push(command::launch(launch)?);
        }
        let permit = PREVIEW_PERMITS.acquire().await;
        self.confirm_read().await?;
        let (raft, person, now) = (self.raft.clone(), who.actor().clone(), self.clock.now());
        let previewed = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            // The simulated entries need Raft indexes above all real ones. The state may be slightly ahead of `applied()`, so leave a
            // wide margin.
            let index = *raft.applied().borrow() + (1 << 32);
            preview(Preview::new(raft.read(State::clone), index, now), &person, commands, now)
        });
        Ok(previewed.await.map_err(|error| ApiError::Internal(error.to_string()))??)
    }
}

fn preview(
    mut preview: Preview,
    person: &Actor,
    commands: Vec<Command>,
    now: Millis,
) -> Result<PreviewLaunchResponse, Rejected> {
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
            if host.is_none() && !std::mem::replace(&mut is_explained, true) {
                let why = explain::to_proto(runner, state, now);
                (previewed_runner.summary, previewed_runner.advice) = (why.summary, why.advice);
                if answer.hosts.is_empty() {
                    answer.hosts = why.hosts;
                }
            }
            answer.runners.push(previewed_runner);
        }
    }
    Ok(answer)
}
