//! The `events` command, which prints the cluster's events and follows new ones. When the stream is lost, it resumes after the
//! last event that it printed.
//!
//! An event id is `INCARNATION.INDEX.ORDINAL`. The incarnation is a number that each restore from a backup raises. The index is
//! that of the Raft log entry, and the ordinal is the event's position within that entry.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use stratavore_proto::v1::{EventId, SubscribeEventsRequest, SubscribeEventsResponse};

use super::{OK, status};
use crate::app::App;
use crate::args::value::{self, EventPosition};
use crate::client::{self, AttemptError};
use crate::complete;
use crate::errors::{Failure, Result};
use crate::view;

/// Pause before a lost stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Args)]
pub(crate) struct EventsArgs {
    /// Has no effect: following new events is the default.
    #[arg(value_name = "subscribe", value_parser = ["subscribe"], hide_possible_values = true)]
    pub(crate) subscribe: Option<String>,
    /// Start after this event (1.42.0), or after all events of a log index (42).
    #[arg(long, value_name = "ID|INDEX", value_parser = value::event_position)]
    pub(crate) since: Option<EventPosition>,
    /// Print the existing events and exit.
    #[arg(long)]
    pub(crate) no_follow: bool,
    /// Only events of this project.
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Only these: a type (runner.started), a prefix (runner.*), alerts, or a pattern of routing keys (runner.*.web).
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
    pub(crate) types: Vec<String>,
}

/// Prints events until interrupted, or until there are no more.
///
/// # Errors
/// Fails when the cluster refuses the request or cannot be reached.
pub(crate) async fn run(app: &App, args: EventsArgs) -> Result<ExitCode> {
    let mut after = start_position(app, &args).await?;
    // An empty name lists all projects. The answering node's own state is good enough for a warning.
    let (any_name, stale) = ("", true);
    // An unknown project is only a warning, because a user may subscribe before creating the project.
    if let Some(name) = &args.project
        && crate::read::projects(app, any_name, stale).await?.iter().all(|project| project.name != *name)
    {
        view::print_message(&format!(
            "there is no project {name:?} at present; stratavore projects lists them"
        ));
    }
    // A lost stream is retried for longer than the first one.
    let mut is_reopening = false;
    loop {
        let mut stream = app
            .client()?
            .open("subscribe to events", is_reopening, async |channel| {
                let request = SubscribeEventsRequest {
                    after,
                    follow: !args.no_follow,
                    project: args.project.clone().unwrap_or_default(),
                    types: args.types.clone(),
                };
                client::events(channel).subscribe_events(request).await
            })
            .await?;
        is_reopening = true;
        let status = loop {
            match stream.message().await {
                Ok(Some(answer)) => after = print(app, answer)?.or(after),
                Ok(None) if args.no_follow => return OK,
                Ok(None) => break tonic::Status::unavailable("the node ended the stream"),
                Err(status) => break status,
            }
        };
        match app.client()?.classify_error(status) {
            AttemptError::Refused(status) if status.code() != tonic::Code::Unavailable => {
                return Err(Failure::from_status(&status, "subscribe to events"));
            }
            AttemptError::Fatal(failure) => return Err(failure),
            _ => tokio::time::sleep(REOPEN_PAUSE).await,
        }
    }
}

/// Returns the event after which the output starts. "From now" is resolved to a fixed position, so that no event is missed if the
/// stream is lost before its first event.
async fn start_position(app: &App, args: &EventsArgs) -> Result<Option<EventId>> {
    let stale = false;
    match args.since {
        Some(EventPosition::Event { incarnation, index, ordinal }) => {
            Ok(Some(EventId { incarnation, index, ordinal }))
        }
        Some(EventPosition::Index(index)) => {
            let incarnation = status::get(app, stale).await?.incarnation;
            Ok(Some(EventId { incarnation, index, ordinal: u32::MAX }))
        }
        None if args.no_follow => Ok(None),
        None => {
            let status = status::get(app, stale).await?;
            let index = status.info.unwrap_or_default().applied_index;
            Ok(Some(EventId { incarnation: status.incarnation, index, ordinal: u32::MAX }))
        }
    }
}

/// Prints one response, and returns the position from which to resume after it.
fn print(app: &App, answer: SubscribeEventsResponse) -> Result<Option<EventId>> {
    if let Some(gap) = answer.gap {
        let text = |id: Option<EventId>| view::event::id_text(&id.unwrap_or_default());
        view::print_message(&format!("gap: events from {} to {} were trimmed", text(gap.from), text(gap.to)));
    }
    for event in &answer.events {
        view::event::print(app.output(), event)?;
    }
    Ok(answer.events.last().and_then(|event| event.id).or_else(|| answer.gap.and_then(|gap| gap.to)))
}
