//! Implements `stratavore launch --dry-run`. A dry run applies the launches to a copy of the replicated state and runs the
//! scheduler on that copy. The result shows on which host each runner would start, or why it would wait.

use stratavore_model::{Actor, Command, Millis, Rejected, State};
use stratavore_proto::v1::{PreviewLaunchRequest, PreviewLaunchResponse, PreviewedRunner};
use stratavore_scheduler::Preview;
use tokio::sync::Semaphore;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::workflows;
use crate::convert::{command, explain};
use crate::error::ApiError;

/// The most launches in one request. `stratavore launch -f FILE` has the same limit for the launches in FILE.
const LAUNCHES_MAX: usize = 1000;

/// The most runners in one request, so that the response stays below the size limit of a gRPC message.
const RUNNERS_MAX: u64 = 10_000;

/// Allows one *preview* (dry run) at a time, since each holds a copy of the state in memory.
static PREVIEW_PERMITS: Semaphore = Semaphore::const_new(1);

impl Api {
    /// Previews `launches` in order. `creates` holds requests to create projects. Those requests are simulated before the
    /// launches.
    pub(crate) async fn preview_launch(
        &self,
        caller: Authorized<Operate>,
        PreviewLaunchRequest { launches, creates }: PreviewLaunchRequest,
    ) -> Result<PreviewLaunchResponse, ApiError> {
        let runner_count: u64 = launches.iter().map(|launch| u64::from(launch.count.max(1))).sum();
        if launches.len().max(creates.len()) > LAUNCHES_MAX || runner_count > RUNNERS_MAX {
            let message =
                format!("a dry run is limited to {LAUNCHES_MAX} launches and {RUNNERS_MAX} runners in total");
            return Err(Rejected::bad_argument("launches", message, "try fewer at a time").into());
        }
        let mut commands: Vec<_> =
            creates.iter().cloned().map(command::create_project).collect::<Result<_, _>>()?;
        if launches.iter().any(workflows::is_workflow) {
            commands.push(workflows::launch_command(
                Box::pin(self.prepare_tasks(&caller, launches, &creates)).await?.0,
            )?);
        } else {
            for mut launch in launches {
                // Fill in defaults and check the request, as for a real launch.
                self.prepare_launch_among(&caller, &mut launch, &creates).await?;
                commands.push(command::launch(launch)?);
            }
        }
        let permit = PREVIEW_PERMITS.acquire().await;
        // Wait until this node's state includes everything that is committed.
        self.confirm_state_is_current().await?;
        let (raft, actor, now) = (self.raft.clone(), caller.actor().clone(), self.clock.now());
        let simulation = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            // The simulated commands need Raft log indexes above all real ones. More entries might be applied between reading the
            // applied index and copying the state, so leave a wide margin.
            let base_index = *raft.subscribe_to_applied_index().borrow() + (1 << 32);
            simulate(Preview::new(raft.read(State::clone), base_index, now), &actor, commands, now)
        });
        Ok(simulation.await.map_err(|error| ApiError::Internal(error.to_string()))??)
    }
}

/// Applies `commands` to the copy of the state in `preview`, assigns the new runners to hosts, and describes each of these
/// runners.
fn simulate(
    mut preview: Preview,
    actor: &Actor,
    commands: Vec<Command>,
    now: Millis,
) -> Result<PreviewLaunchResponse, Rejected> {
    let runner_ids_by_command: Vec<_> =
        commands.into_iter().map(|command| preview.apply_as(actor, command)).collect::<Result<_, _>>()?;
    preview.place_runners(&runner_ids_by_command.concat());
    let (state, mut response) = (&preview.state, PreviewLaunchResponse::default());
    for runner_ids in runner_ids_by_command {
        let mut is_explained = false;
        for runner in runner_ids.into_iter().filter_map(|id| state.runner(id)) {
            let host = runner.host.and_then(|host| state.host(host));
            let mut previewed_runner = PreviewedRunner {
                name: runner.name.to_string(),
                project: runner.project.to_string(),
                host: host.map(|host| host.name.to_string()).unwrap_or_default(),
                ..PreviewedRunner::default()
            };
            // Within each launch, only the first runner that would wait for a host gets an explanation.
            let is_held = runner.run_details.awaits_predecessors;
            if is_held || (host.is_none() && !std::mem::replace(&mut is_explained, true)) {
                let explanation = explain::build_response(runner, state, now);
                (previewed_runner.summary, previewed_runner.advice) =
                    (explanation.summary, explanation.advice);
                // An explanation also lists each host and whether the runner fits there. The response has only one such list,
                // from the first explanation that has any hosts.
                if response.hosts.is_empty() {
                    response.hosts = explanation.hosts;
                }
            }
            response.runners.push(previewed_runner);
        }
    }
    Ok(response)
}
