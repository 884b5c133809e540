//! `TaskService` for a runner. Both calls become the launch of a chat, which [`super::runner_calls`] restricts.

use stratavore_launch::ANY_AGENT;
use stratavore_model::{Code, Rejected, State};
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{self, ContinueTaskRequest, LaunchRunnersRequest, StartTaskRequest};

use super::Api;
use super::continuation::run_response;
use super::launch::rejected;
use super::runner_calls::{RunnerCaller, not_allowed_for_runner, remove_long_fields};
use crate::convert::profile;
use crate::error::ApiError;

fn first_launch(
    state: &State,
    caller: &RunnerCaller,
    request: &StartTaskRequest,
) -> Result<LaunchRunnersRequest, Rejected> {
    if request.retry_of.is_some() {
        return Err(not_allowed_for_runner("take over the settings of another task"));
    }
    let mut launch = stratavore_launch::first_run(request.clone()).map_err(rejected)?;
    let choices = launch.choices.get_or_insert_default();
    let mut merged = choices.clone();
    let mut merged_spec = launch.spec.clone().unwrap_or_default();
    profile::merge(state, (caller.launcher.actor(), &caller.runner.project), &mut merged_spec, &mut merged)?;
    if merged.checks.is_some() || merged.plan || merged.pull_request {
        return Err(Rejected::new(
            Code::NotAllowed,
            "only a person can ask for checks, a plan or a pull request",
            "leave out `checks`, `check_rounds`, `plan` and `pull_request`",
        ));
    }
    if choices.agent.is_empty() {
        choices.agent = ANY_AGENT.into();
    }
    stratavore_launch::begin_as_chat(choices);
    Ok(launch)
}

fn check_only_message(request: &ContinueTaskRequest) -> Result<(), Rejected> {
    let action = match &request.purpose {
        Some(Purpose::Plan(_)) => "ask for a plan",
        Some(Purpose::ApprovePlan(_)) => "approve a plan",
        Some(Purpose::Action(_) | Purpose::CheckTurn(_)) => "check or update a session",
        _ if request.interrupt => "interrupt a session",
        _ if request.fork.is_some() => "fork a session",
        _ if !request.god.is_empty() => "use --god",
        _ if request.cost_limit_micro_usd.is_some() || stratavore_launch::changes_settings(request) => {
            "change the settings of a session"
        }
        Some(Purpose::Interactive(_)) | None => return Ok(()),
    };
    Err(not_allowed_for_runner(action))
}

impl Api {
    pub(crate) async fn start_task_as_runner(
        &self,
        caller: RunnerCaller,
        request: StartTaskRequest,
    ) -> Result<v1::StartTaskResponse, ApiError> {
        caller.require_own_project(&request.project)?;
        let launch = Box::pin(async {
            let launch = self.raft.read(|state| first_launch(state, &caller, &request))?;
            self.launch_runners_as_runner(caller.clone(), launch).await
        });
        let mut response = self.start_once(&caller.launcher, &request, launch).await?;
        // The answer to a repeated request id can be that of a person's request.
        self.raft.read(|state| response.tasks.retain(|task| caller.can_see(state, &task.id)));
        for task in &mut response.tasks {
            remove_long_fields(task);
        }
        Ok(response)
    }

    /// Only resumes. A session that runs is refused, and takes a runner's messages through `SendInput`.
    pub(crate) async fn continue_task_as_runner(
        &self,
        caller: RunnerCaller,
        request: ContinueTaskRequest,
    ) -> Result<v1::ContinueTaskResponse, ApiError> {
        check_only_message(&request)?;
        let id =
            self.raft.read(|state| caller.find_own_session(state, &request.task).map(|record| record.id))?;
        let session =
            v1::SessionSpec { id: id.to_string(), message: request.message.clone(), ..Default::default() };
        let launch = LaunchRunnersRequest {
            request_id: request.request_id.clone(),
            project: caller.runner.project.to_string(),
            spec: Some(v1::RunnerSpec { session: Some(session), ..Default::default() }),
            ..Default::default()
        };
        let attempt = Box::pin(async {
            let launched = self.launch_runners_as_runner(caller.clone(), launch).await?;
            Ok(self.raft.read(|state| run_response(state, &caller.launcher, launched)))
        });
        let mut response = self.continue_once(&caller.launcher, &request, attempt).await?;
        if let Some(task) = &mut response.task {
            remove_long_fields(task);
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runner_may_continue_a_session_with_nothing_but_a_message() {
        let plain = ContinueTaskRequest { message: "go on".into(), no_queue: true, ..Default::default() };
        let with = |change: fn(&mut ContinueTaskRequest)| {
            let mut request = plain.clone();
            change(&mut request);
            check_only_message(&request).map_err(|refusal| refusal.code)
        };
        assert_eq!(with(|_| {}), Ok(()));
        assert_eq!(with(|request| request.purpose = Some(Purpose::Interactive(Default::default()))), Ok(()));
        let forbidden: [fn(&mut ContinueTaskRequest); 12] = [
            |request| request.purpose = Some(Purpose::Plan(true)),
            |request| request.purpose = Some(Purpose::ApprovePlan("1".into())),
            |request| request.purpose = Some(Purpose::Action(Default::default())),
            |request| request.purpose = Some(Purpose::CheckTurn(1)),
            |request| request.fork = Some(Default::default()),
            |request| request.god = "why".into(),
            |request| request.cost_limit_micro_usd = Some(1),
            |request| request.max_runtime_ms = Some(0),
            |request| request.env = vec![Default::default()],
            |request| request.command = vec!["sh".into()],
            |request| request.set_isolation(v1::Isolation::Process),
            |request| request.unattended = Some(true),
        ];
        for (number, change) in forbidden.into_iter().enumerate() {
            assert_eq!(with(change), Err(Code::NotAllowed), "change {number}");
        }
    }
}
