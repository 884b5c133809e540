//! `ScheduleService`: creates, lists and removes schedules. A schedule launches runners once at a given time, or repeatedly by a cron
//! pattern.

use stratavore_model::command::{CreateSchedule, RemoveSchedule};
use stratavore_model::schedule::ScheduleRecord;
use stratavore_model::{Command, Millis, Rejected, State, canonical};
use stratavore_proto::v1::{
    CreateScheduleRequest, CreateScheduleResponse, ListSchedulesRequest, ListSchedulesResponse,
    RemoveScheduleRequest, RemoveScheduleResponse, Schedule,
};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate, Read};
use crate::api::error::ApiError;
use crate::convert::{command, id};
use crate::cron;

fn to_proto(row: &ScheduleRecord, state: &State) -> Schedule {
    // A schedule without a command runs its project's default command.
    let fallback = state.project(&row.project).filter(|_| row.spec.command.is_empty());
    Schedule {
        id: row.id.clone(),
        project: row.project.to_string(),
        command: fallback.map_or(&row.spec.command, |project| &project.command).clone(),
        count: row.count,
        cron: row.cron.clone(),
        time_zone: row.time_zone.clone(),
        next_at_unix_ms: id::millis_or_zero(row.next_at),
        created_by: row.created_by.to_string(),
        skipped: row.skipped.clone(),
    }
}

impl Api {
    pub(crate) async fn create_schedule(
        &self,
        who: Authorized<Operate>,
        request: CreateScheduleRequest,
    ) -> Result<CreateScheduleResponse, ApiError> {
        let CreateScheduleRequest { launch, at_unix_ms, cron, mut time_zone } = request;
        let mut launch = launch.unwrap_or_default();
        if time_zone.is_empty() && !cron.is_empty() {
            // The default is the project's time zone, so this node's state must be up to date.
            self.prepare_read(None).await?;
            let of_project =
                |state: &State| Some(state.project(&launch.project.parse().ok()?)?.time_zone.clone());
            time_zone = self.raft.read(of_project).unwrap_or_default();
        }
        let first_at = match (cron.as_str(), at_unix_ms) {
            ("", 1..) => Some(Millis(at_unix_ms)),
            _ => cron::next(&cron, &time_zone, self.raft.read(|state| self.time(state)))?,
        };
        let first_at = first_at.ok_or_else(|| {
            Rejected::bad_argument("cron", "no future date fits that cron pattern", "check its day and month")
        })?;
        let request_id = std::mem::take(&mut launch.request_id);
        let notes = self.prepare_launch(&who, &mut launch).await?;
        // The id is derived from the caller and the request id, so that a repeated request names the same schedule.
        let id = data_encoding::HEXLOWER
            .encode(&canonical::hash(&(who.actor(), id::request_id(&request_id)?))[..5]);
        let create =
            CreateSchedule { id: id.clone(), launch: command::launch_of(launch)?, cron, time_zone, first_at };
        let respond = |state: &State, _: &_| {
            Some(CreateScheduleResponse {
                schedule: state.schedule(&id).map(|row| to_proto(row, state)),
                notes,
            })
        };
        self.mutate(&who, &request_id, Ok(Command::CreateSchedule(Box::new(create))), respond).await
    }

    pub(crate) async fn list_schedules(
        &self,
        who: Authorized<Read>,
        request: ListSchedulesRequest,
    ) -> Result<ListSchedulesResponse, ApiError> {
        self.prepare_read(None).await?;
        self.require_project_filter(&who, &request.project)?;
        let schedules = self.raft.read(|state| {
            let wanted = state
                .schedules()
                .filter(|row| request.project.is_empty() || request.project == row.project.as_str());
            wanted.filter(|row| who.may(state, Some(&row.project))).map(|row| to_proto(row, state)).collect()
        });
        Ok(ListSchedulesResponse { schedules })
    }

    pub(crate) async fn remove_schedule(
        &self,
        who: Authorized<Operate>,
        request: RemoveScheduleRequest,
    ) -> Result<RemoveScheduleResponse, ApiError> {
        let command = Command::RemoveSchedule(RemoveSchedule { id: request.schedule });
        self.mutate(&who, &request.request_id, Ok(command), |_, _| Some(RemoveScheduleResponse {})).await
    }
}
