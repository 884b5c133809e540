//! The `schedules` command, which lists and removes scheduled launches. This file also has the options `--at` and `--cron` of
//! `launch`, which create a schedule.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use stratavore_proto::v1::{
    CreateScheduleRequest, LaunchRunnersRequest, ListSchedulesRequest, RemoveScheduleRequest,
};
use uuid::Uuid;

use crate::app::App;
use crate::command_line::help::heading;
use crate::errors::{Failure, OK, Result};
use crate::{client, complete, view};

// These options are part of `launch`. In the attributes, "from" refers to `launch --from`, which uploads a local directory, and
// "later" names the group of `--at` and `--cron`.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct LaunchTimeArgs {
    /// Launch at a later time, like 03:00, '2027-01-31 03:00', an RFC 3339 time, or 2h (from now).
    #[arg(long, value_name = "TIME", group = "later", conflicts_with = "from", help_heading = heading::QUEUE)]
    at: Option<String>,
    /// Launch repeatedly, by a cron pattern: '0 3 * * mon-fri', @daily.
    #[arg(long, value_name = "PATTERN", group = "later", conflicts_with = "from", help_heading = heading::QUEUE)]
    cron: Option<String>,
    /// Time zone of --at and --cron, like Europe/Berlin; the default is the project's zone, or else this machine's.
    #[arg(long, value_name = "ZONE", requires = "later", help_heading = heading::QUEUE)]
    time_zone: Option<String>,
}

impl LaunchTimeArgs {
    pub(super) fn is_scheduled(&self) -> bool {
        self.at.is_some() || self.cron.is_some()
    }
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SchedulesArgs {
    #[command(subcommand)]
    command: Option<SchedulesCommand>,
    /// Only schedules of this project.
    #[arg(long, add = complete::projects())]
    project: Option<String>,
}

#[derive(Debug, Clone, Subcommand)]
enum SchedulesCommand {
    /// Remove a schedule; runners that it has launched keep running.
    #[command(after_help = "Example:\n  stratavore schedules remove SCHEDULE")]
    Remove {
        /// The schedule's id, as shown by `stratavore schedules`.
        #[arg(add = complete::schedules())]
        schedule: String,
        /// Idempotency key.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
}

/// Lists the schedules, or removes one.
pub(crate) async fn run(app: &App, args: SchedulesArgs) -> Result<ExitCode> {
    if let Some(SchedulesCommand::Remove { schedule, request_id }) = args.command {
        let call = async |channel, request_id| {
            client::schedules(channel)
                .remove_schedule(RemoveScheduleRequest { request_id, schedule: schedule.clone() })
                .await
        };
        app.client()?.mutate(&format!("remove schedule {schedule}"), request_id, call).await?;
        view::print_message(&format!("schedule {schedule} is removed"));
        return OK;
    }
    let request = ListSchedulesRequest { project: args.project.unwrap_or_default() };
    let call = async |channel| client::schedules(channel).list_schedules(request.clone()).await;
    let mut schedules = app.client()?.read("list the schedules", call).await?.schedules;
    schedules.sort_by_key(|schedule| schedule.next_at_unix_ms);
    view::schedule::print(app.output(), &schedules)?;
    OK
}

/// Creates a schedule that carries out `launches` at the time `when`, and prints the schedule. `idempotency_key` is the
/// request id that the user gave, if any. The cluster carries out requests with the same id only once.
pub(super) async fn create(
    app: &App,
    when: &LaunchTimeArgs,
    idempotency_key: Option<Uuid>,
    launches: Vec<LaunchRunnersRequest>,
) -> Result<ExitCode> {
    let (launch, more_launches) =
        launches.split_first().ok_or_else(|| Failure::usage("there is nothing to schedule"))?;
    let unknown_zone = |cause: &str| {
        Failure::usage("the time zone is not known")
            .cause(cause)
            .advise("specify a time zone, like --time-zone Europe/Berlin")
    };
    let project = crate::cluster_reads::fetch_project_for_launch(app, &launch.project).await?;
    let project_zone = project.map(|project| project.time_zone).filter(|zone| !zone.is_empty());
    let zone = match when.time_zone.as_ref().or(project_zone.as_ref()) {
        Some(name) => {
            TimeZone::get(name).map_err(|_| unknown_zone(&format!("this machine has no zone {name:?}")))?
        }
        None => TimeZone::try_system().unwrap_or(TimeZone::UTC),
    };
    // The cluster evaluates a cron pattern itself, so it needs the zone's name. For `--at`, the CLI sends a timestamp.
    let zone_name = when
        .cron
        .as_ref()
        .map(|_| zone.iana_name().ok_or_else(|| unknown_zone("this machine's zone has no name")))
        .transpose()?;
    let at = when
        .at
        .as_ref()
        .map(|text| parse_launch_time(text, &Timestamp::now().to_zoned_datetime(zone.clone())))
        .transpose()?;
    let call = async |channel, request_id| {
        let request = CreateScheduleRequest {
            launch: Some(LaunchRunnersRequest { request_id, ..launch.clone() }),
            at_unix_ms: at.map_or(0, |at| at.as_millisecond().unsigned_abs()),
            cron: when.cron.clone().unwrap_or_default(),
            time_zone: zone_name.unwrap_or_default().into(),
            more_launches: more_launches.to_vec(),
        };
        client::schedules(channel).create_schedule(request).await
    };
    let operation = format!("schedule a launch in {}", launch.project);
    let answer = Box::pin(app.client()?.mutate(&operation, idempotency_key, call)).await?;
    // The notes are the cluster's remarks to the user about this launch.
    super::launch::tuning::print_notes(&answer.notes);
    view::schedule::print(app.output(), answer.schedule.as_slice())?;
    OK
}

/// Parses the value of `--at`. A time of day means its next occurrence in the time zone of `now`.
fn parse_launch_time(text: &str, now: &ZonedDateTime) -> Result<Timestamp> {
    let local_to_timestamp =
        |time: DateTime| time.to_zoned_datetime(now.time_zone().clone()).ok().map(|time| time.timestamp());
    let next_time_of_day = || {
        // A time of day needs a colon, because a bare number could be an hour or a duration. `3:00` is padded to `03:00`.
        let time: Time = format!("{text:0>5}").parse().ok().filter(|_| text.contains(':'))?;
        local_to_timestamp(now.date().to_datetime(time))
            .filter(|at| *at > now.timestamp())
            .or_else(|| local_to_timestamp(now.date().tomorrow().ok()?.to_datetime(time)))
    };
    let from_now =
        || now.timestamp().checked_add(humantime::parse_duration(text.trim_start_matches('+')).ok()?).ok();
    let invalid = |cause| {
        Failure::usage(format!("--at {text} cannot be used"))
            .cause(cause)
            .advise("write it like 03:00, '2027-01-31 03:00' or 2h")
    };
    // Try an RFC 3339 time, then a local date and time, then a time of day, then a duration.
    match text
        .parse()
        .ok()
        .or_else(|| local_to_timestamp(text.parse().ok()?))
        .or_else(next_time_of_day)
        .or_else(from_now)
    {
        Some(at) if at >= now.timestamp() => Ok(at),
        Some(_) => Err(invalid("that time is in the past")),
        None => Err(invalid("it is not a time, or is ambiguous")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn launch_times_are_parsed_in_the_users_time_zone() {
        let now: ZonedDateTime = "2027-01-30T22:00[Europe/Berlin]".parse().unwrap();
        for text in ["03:00", "3:00", "2027-01-31 03:00", "2027-01-31T02:00:00Z", "5h", "+5h"] {
            assert_eq!(parse_launch_time(text, &now).unwrap().to_string(), "2027-01-31T02:00:00Z", "{text}");
        }
        for text in ["3", "0300", "01/02/2027", "2027-01-30 21:00", "25:00"] {
            assert!(parse_launch_time(text, &now).is_err(), "{text}");
        }
    }
}
