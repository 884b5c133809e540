//! `history`, `history rebuild` and `history drop`.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{DropHistoryRequest, EventId, ListHistoryRequest, RebuildHistoryRequest};

use super::{OK, status, sure};
use crate::app::App;
use crate::args::value::{self, EventPosition, unix_ms};
use crate::client;
use crate::complete;
use crate::errors::Result;
use crate::view;

#[derive(Debug, Clone, Args)]
pub(crate) struct HistoryArgs {
    #[command(subcommand)]
    pub(crate) command: Option<HistoryCommand>,
    #[command(flatten)]
    pub(crate) filter: HistoryFilter,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct HistoryFilter {
    /// Only this project's.
    #[arg(long, add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Only this runner's: its whole id, which is known here even when the cluster has forgotten the runner.
    #[arg(long, value_name = "ID", add = complete::runners())]
    pub(crate) runner: Option<String>,
    /// Only these types: exact (runner.started), a prefix (runner.*), or alerts.
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
    pub(crate) types: Vec<String>,
    /// From this time on: 10m (ago) or 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = value::point_in_time)]
    pub(crate) since: Option<i64>,
    /// Before this time.
    #[arg(long, value_name = "TIME", value_parser = value::point_in_time)]
    pub(crate) until: Option<i64>,
    /// Behind this event: the next page.
    #[arg(long, value_name = "ID", value_parser = value::event_position)]
    pub(crate) after: Option<EventPosition>,
    /// So many events.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) limit: u32,
}

#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum HistoryCommand {
    /// Fill the tables in Postgres again from the cluster's state; what was lost becomes a gap row.
    Rebuild,
    /// Give up the oldest events that Postgres, or without it the broker, does not have yet, until there is room again.
    Drop {
        /// Do not ask.
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Prints a page of events, or has the tables filled again.
///
/// # Errors
/// The cluster's refusal; that Postgres, where it is configured, does not answer.
pub(crate) async fn run(app: &App, args: HistoryArgs) -> Result<ExitCode> {
    match args.command {
        None => {}
        Some(HistoryCommand::Rebuild) => return rebuild(app).await,
        Some(HistoryCommand::Drop { yes }) => return give_up(app, yes).await,
    }
    let filter = args.filter;
    let request = ListHistoryRequest {
        after: position(app, filter.after).await?,
        page_size: filter.limit,
        project: filter.project.unwrap_or_default(),
        runner: filter.runner.unwrap_or_default(),
        types: filter.types,
        since_unix_ms: unix_ms(filter.since),
        until_unix_ms: unix_ms(filter.until),
    };
    let answer = app
        .client()?
        .read("read the history", async |channel| {
            client::history(channel).list_history(request.clone()).await
        })
        .await?;
    for event in &answer.events {
        view::event::print(app.output(), event)?;
    }
    if let Some(next) = answer.next {
        view::tell(&format!("there is more: --after {}", view::event::id_text(&next)));
    }
    OK
}

/// The event that a position means.
///
/// # Errors
/// Nobody says which incarnation a bare index is of.
pub(super) async fn position(app: &App, at: Option<EventPosition>) -> Result<Option<EventId>> {
    Ok(match at {
        None => None,
        Some(EventPosition::Event { incarnation, index, ordinal }) => {
            Some(EventId { incarnation, index, ordinal })
        }
        Some(EventPosition::Index(index)) => {
            let incarnation = status::get(app, false).await?.incarnation;
            Some(EventId { incarnation, index, ordinal: u32::MAX })
        }
    })
}

async fn rebuild(app: &App) -> Result<ExitCode> {
    app.client()?
        .read("rebuild the history", async |channel| {
            client::history(channel).rebuild_history(RebuildHistoryRequest {}).await
        })
        .await?;
    view::tell("the leader fills the tables within seconds; stratavore health database says how it goes");
    OK
}

async fn give_up(app: &App, yes: bool) -> Result<ExitCode> {
    sure(app, yes, "Give up events that are nowhere else? They cannot be had back. [y/N] ")?;
    let answer = app
        .client()?
        .mutate("give up events", None, async |channel, request_id| {
            client::history(channel).drop_history(DropHistoryRequest { request_id }).await
        })
        .await?;
    let now = answer.backlog_percent;
    view::tell(&match answer.upto {
        _ if !answer.wanted => {
            "no event waits for a database or a broker: the log forgets the oldest by itself".to_owned()
        }
        None => format!("nothing was given up: only {now} % of what may wait is used"),
        Some(upto) => {
            let upto = view::event::id_text(&upto);
            format!("{now} % of what may wait is used; what was given up ends with event {upto}")
        }
    });
    OK
}
