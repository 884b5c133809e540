//! Prints schedules as a table or as JSON.

use serde::Serialize;
use stratavore_proto::v1::Schedule;

use super::json::non_empty;
use super::runner::command_line;
use super::table::Table;
use super::time;
use crate::args::Output;
use crate::errors::Result;

#[derive(Debug, Serialize)]
struct ScheduleJson {
    id: String,
    project: String,
    command: Vec<String>,
    /// How many copies of the command each launch starts.
    count: u32,
    /// `None` for a schedule that launches once.
    cron: Option<String>,
    time_zone: Option<String>,
    /// The time of the next launch; `None` if there will be none.
    next_at: Option<String>,
    created_by: String,
    /// Why the most recent launch was skipped; `None` if it was not.
    skipped: Option<String>,
    /// Only for a schedule of several tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    tasks: Option<u32>,
}

/// Prints the schedules.
pub(crate) fn print(output: Output, schedules: &[Schedule]) -> Result<()> {
    let to_json = |Schedule {
                       id,
                       project,
                       command,
                       count,
                       cron,
                       time_zone,
                       next_at_unix_ms,
                       created_by,
                       skipped,
                       tasks,
                   }| {
        ScheduleJson {
            id,
            project,
            command,
            count,
            cron: non_empty(&cron),
            time_zone: non_empty(&time_zone),
            next_at: time::format_rfc3339(next_at_unix_ms),
            created_by,
            skipped: non_empty(&skipped),
            tasks: (tasks > 0).then_some(tasks),
        }
    };
    // The closure builds the table, and is not called for JSON output.
    super::print_list(output, "ScheduleList", schedules.iter().cloned().map(to_json).collect(), || {
        // COUNT and BY are shown only with `-o wide`.
        let mut table =
            Table::new(&["SCHEDULE", "PROJECT", "WHEN", "NEXT IN", "SKIPPED", "COUNT", "BY", "COMMAND"])
                .with_wide_only_columns(&["COUNT", "BY"]);
        for schedule in schedules {
            let when = if schedule.cron.is_empty() {
                "once".into()
            } else {
                format!("{} {}", schedule.cron, schedule.time_zone)
            };
            let next_in = if schedule.next_at_unix_ms == 0 {
                "never".into()
            } else {
                time::format_time_until(schedule.next_at_unix_ms)
            };
            let skipped = non_empty(&schedule.skipped).unwrap_or_else(|| "-".into());
            let count =
                if schedule.tasks > 0 { format!("{} tasks, first ", schedule.tasks) } else { String::new() };
            table.add_row(
                [
                    &schedule.id,
                    &schedule.project,
                    &when,
                    &next_in,
                    &skipped,
                    &schedule.count.to_string(),
                    &schedule.created_by,
                    &(count + &command_line(&schedule.command)),
                ]
                .map(Into::into)
                .into(),
            );
        }
        table
    })
}
