//! `ScheduleService`: creates, lists and removes schedules.

use stratavore_model::command::{CreateSchedule, RemoveSchedule};
use stratavore_model::runner::schedule::ScheduleRecord;
use stratavore_model::state::canonical;
use stratavore_model::{Command, Millis, Rejected, State};
use stratavore_proto::v1::{
    CreateScheduleRequest, CreateScheduleResponse, ListSchedulesRequest, ListSchedulesResponse,
    RemoveScheduleRequest, RemoveScheduleResponse, Schedule,
};

use crate::api::caller::{Authorized, Operate, Read};
use crate::api::{Api, prompts};
use crate::convert::{command, id};
use crate::cron;
use crate::error::ApiError;

fn to_proto(schedule: &ScheduleRecord, state: &State) -> Schedule {
    // A schedule without a command runs its project's default command.
    let project_with_default = state.project(&schedule.project).filter(|_| schedule.spec.command.is_empty());
    Schedule {
        id: schedule.id.clone(),
        project: schedule.project.to_string(),
        command: project_with_default.map_or(&schedule.spec.command, |project| &project.command).clone(),
        count: schedule.count,
        cron: schedule.cron.clone(),
        time_zone: schedule.time_zone.clone(),
        next_at_unix_ms: id::optional_millis_to_proto(schedule.next_at),
        created_by: schedule.created_by.to_string(),
        // The reason why the last launch was skipped; empty if it was not.
        skipped: schedule.skipped.clone(),
        tasks: Some(schedule.tasks.len()).filter(|count| *count > 1).map_or(0, |count| count as u32),
    }
}

impl Api {
    pub(crate) async fn create_schedule(
        &self,
        caller: Authorized<Operate>,
        request: CreateScheduleRequest,
    ) -> Result<CreateScheduleResponse, ApiError> {
        let CreateScheduleRequest { launch, at_unix_ms, cron, mut time_zone, more_launches } = request;
        let mut launch = launch.unwrap_or_default();
        if time_zone.is_empty() && !cron.is_empty() {
            // The time zone defaults to the project's. Before reading it, wait until this node's copy of the replicated state is
            // up to date.
            self.prepare_read(None).await?;
            let project_time_zone =
                |state: &State| Some(state.project(&launch.project.parse().ok()?)?.time_zone.clone());
            time_zone = self.raft.read(project_time_zone).unwrap_or_default();
        }
        let cron = cron::with_classic_days(&cron);
        // Without a cron pattern, the schedule launches once, at `at_unix_ms`. The value 0 means that no time was given. If
        // the request has neither a pattern nor a time, `next_occurrence` rejects the empty pattern.
        let first_launch_at = match (cron.as_str(), at_unix_ms) {
            ("", 1..) => Some(Millis(at_unix_ms)),
            _ => cron::next_occurrence(&cron, &time_zone, self.raft.read(|state| self.current_time(state)))?,
        };
        let first_launch_at = first_launch_at.ok_or_else(|| {
            Rejected::bad_argument("cron", "no future date fits that cron pattern", "check its day and month")
        })?;
        let request_id = std::mem::take(&mut launch.request_id);
        // Complete and check the launch request, as for an immediate launch.
        let (launch, tasks, warnings) = if more_launches.is_empty() && !super::workflows::is_workflow(&launch)
        {
            let warnings = self.prepare_launch(&caller, &mut launch).await?;
            (command::parse_launch(launch)?, Vec::new(), warnings)
        } else {
            let launches = [launch].into_iter().chain(more_launches).collect();
            let (tasks, warnings) = Box::pin(self.prepare_tasks(&caller, launches, &[])).await?;
            let first = &tasks[0];
            (first.launch(first.spec.clone(), &command::runner_ids(first.count as usize)?), tasks, warnings)
        };
        // The schedule's id is derived from the caller and the request id, so that a retried request gets the same id.
        let schedule_id = data_encoding::HEXLOWER
            .encode(&canonical::hash(&(caller.actor(), id::parse_request_id(&request_id)?))[..5]);
        let create_command = CreateSchedule {
            id: schedule_id.clone(),
            launch,
            tasks,
            cron,
            time_zone,
            first_at: first_launch_at,
        };
        let respond = |state: &State, _: &_| {
            Some(CreateScheduleResponse {
                schedule: state.schedule(&schedule_id).map(|schedule| to_proto(schedule, state)),
                notes: warnings,
            })
        };
        self.propose_and_respond(
            &caller,
            &request_id,
            Ok(Command::CreateSchedule(Box::new(create_command))),
            respond,
        )
        .await
    }

    pub(crate) async fn list_schedules(
        &self,
        caller: Authorized<Read>,
        request: ListSchedulesRequest,
    ) -> Result<ListSchedulesResponse, ApiError> {
        self.prepare_read(None).await?;
        self.check_project_permission(&caller, &request.project)?;
        let schedules = self.raft.read(|state| {
            let in_requested_project = state.schedules().filter(|schedule| {
                request.project.is_empty() || request.project == schedule.project.as_str()
            });
            in_requested_project
                .filter(|schedule| caller.is_allowed(state, Some(&schedule.project)))
                .map(|schedule| {
                    let mut shown = to_proto(schedule, state);
                    if schedule.spec.has_coding_agent()
                        && !prompts::may_read(state, caller.actor(), &shown.project)
                    {
                        shown.command = prompts::without_prompt(&shown.command);
                    }
                    shown
                })
                .collect()
        });
        Ok(ListSchedulesResponse { schedules })
    }

    pub(crate) async fn remove_schedule(
        &self,
        caller: Authorized<Operate>,
        request: RemoveScheduleRequest,
    ) -> Result<RemoveScheduleResponse, ApiError> {
        let command = Command::RemoveSchedule(RemoveSchedule { id: request.schedule });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(RemoveScheduleResponse {})
        })
        .await
    }
}
