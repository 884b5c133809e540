//! The `events` command, which prints the cluster's events and follows new ones. If the stream of events is lost, the command
//! resumes after the last event that it printed.
//!
//! An event id is `INCARNATION.INDEX.ORDINAL`. The index is that of the Raft log entry, and the ordinal is the event's position
//! within that entry.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use stratavore_proto::v1::{EventId, SubscribeEventsRequest, SubscribeEventsResponse};

use super::status;
use crate::app::App;
use crate::args::value::{self, EventPosition};
use crate::client::{self, AttemptError};
use crate::complete;
use crate::errors::{Failure, OK, Result};
use crate::view;

/// Pause before a lost stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Args)]
pub(crate) struct EventsArgs {
    /// Has no effect: following new events is the default.
    #[arg(value_name = "subscribe", value_parser = ["subscribe"], hide_possible_values = true)]
    pub(crate) subscribe: Option<String>,
    /// Start after the event with this id (1.42.0), or after all events of this Raft log index (42).
    #[arg(long, value_name = "ID|INDEX", value_parser = value::parse_event_position)]
    pub(crate) since: Option<EventPosition>,
    /// Print the existing events and exit.
    #[arg(long)]
    pub(crate) no_follow: bool,
    /// Only events of this project.
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Only matching events. Give a type (runner.started), a prefix (runner.*), or the word `alerts`. You can also append a
    /// project or host name to a type or a type pattern: runner.*.web selects the runner events of project web.
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
    pub(crate) types: Vec<String>,
}

/// Prints events until interrupted, or, with `--no-follow`, until all existing events are printed.
pub(crate) async fn run(app: &App, args: EventsArgs) -> Result<ExitCode> {
    let mut resume_after = start_position(app, &args).await?;
    // If `--project` names an unknown project, only warn, because a user might subscribe before creating the project. For a
    // warning, a possibly outdated list of projects is good enough. With an empty name, `fetch_projects` returns all projects.
    let (any_name, allow_stale) = ("", true);
    if let Some(name) = &args.project
        && crate::cluster_reads::fetch_projects(app, any_name, allow_stale)
            .await?
            .iter()
            .all(|project| project.name != *name)
    {
        view::print_message(&format!(
            "there is no project {name:?} at present; run `stratavore projects` to list the projects"
        ));
    }
    // The client keeps trying for longer when it reopens a lost stream than when it opens the stream for the first time.
    let mut is_reopening = false;
    loop {
        let mut stream = app
            .client()?
            .open_stream("subscribe to events", is_reopening, async |channel| {
                let request = SubscribeEventsRequest {
                    after: resume_after,
                    follow: !args.no_follow,
                    project: args.project.clone().unwrap_or_default(),
                    types: args.types.clone(),
                };
                client::events(channel).subscribe_events(request).await
            })
            .await?;
        is_reopening = true;
        let stream_error = loop {
            match stream.message().await {
                Ok(Some(response)) => resume_after = print_response(app, response)?.or(resume_after),
                Ok(None) if args.no_follow => return OK,
                Ok(None) => break tonic::Status::unavailable("the node ended the stream"),
                Err(status) => break status,
            }
        };
        // Reopen the stream after a connection problem, or if the node is unavailable. Other errors end the command.
        match app.client()?.classify_error(stream_error) {
            AttemptError::Refused(status) if status.code() != tonic::Code::Unavailable => {
                return Err(Failure::from_status(&status, "subscribe to events"));
            }
            AttemptError::Fatal(failure) => return Err(failure),
            _ => tokio::time::sleep(REOPEN_PAUSE).await,
        }
    }
}

/// Returns the event after which the output starts, or `None` to start at the oldest event. With neither `--since` nor
/// `--no-follow`, only new events are printed. The result is then the current end of the event log. A stream that is lost before
/// its first event is reopened at this same position, so no event is missed.
async fn start_position(app: &App, args: &EventsArgs) -> Result<Option<EventId>> {
    let allow_stale = false;
    // The ordinal `u32::MAX` stands for the position after all events of a log entry.
    match args.since {
        Some(EventPosition::Event { incarnation, index, ordinal }) => {
            Ok(Some(EventId { incarnation, index, ordinal }))
        }
        Some(EventPosition::Index(index)) => {
            let incarnation = status::fetch(app, allow_stale).await?.incarnation;
            Ok(Some(EventId { incarnation, index, ordinal: u32::MAX }))
        }
        None if args.no_follow => Ok(None),
        None => {
            let status = status::fetch(app, allow_stale).await?;
            let index = status.info.unwrap_or_default().applied_index;
            Ok(Some(EventId { incarnation: status.incarnation, index, ordinal: u32::MAX }))
        }
    }
}

/// Prints one response. Returns the id of the last event that it covers, after which a reopened stream must resume.
fn print_response(app: &App, response: SubscribeEventsResponse) -> Result<Option<EventId>> {
    // A gap is a range of events that the cluster has already deleted (trimmed) from its event log.
    if let Some(gap) = response.gap {
        let format_id = |id: Option<EventId>| view::event::id_text(&id.unwrap_or_default());
        view::print_message(&format!(
            "gap: events from {} to {} were trimmed",
            format_id(gap.from),
            format_id(gap.to)
        ));
    }
    for event in &response.events {
        view::event::print(app.output(), event)?;
    }
    Ok(response.events.last().and_then(|event| event.id).or_else(|| response.gap.and_then(|gap| gap.to)))
}
