//! The `history` command, which searches past events, and its subcommands `replay`, `rebuild` and `drop`. `audit list` shares the
//! paging code.
//!
//! The cluster keeps events in its own log, and copies them to Postgres and RabbitMQ if those are configured. Events that have
//! not arrived there yet are the backlog.
//!
//! An event id is `INCARNATION.INDEX.ORDINAL`. The incarnation is a number that each restore from a backup raises. The index is
//! that of the Raft log entry, and the ordinal is the event's position within that entry.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{
    DropHistoryRequest, EventId, ListHistoryRequest, RebuildHistoryRequest, ReplayHistoryRequest,
};

use super::{OK, confirm_or_abort, status};
use crate::app::App;
use crate::args::Output;
use crate::args::value::{self, EventPosition, unix_ms};
use crate::client;
use crate::complete;
use crate::errors::Result;
use crate::view;

/// The timeout for the slow requests: `rebuild`, which may have to take over a database, and one page of `replay`, for which
/// RabbitMQ confirms each message separately.
const SLOW_REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Args)]
pub(crate) struct HistoryArgs {
    #[command(subcommand)]
    pub(crate) command: Option<HistoryCommand>,
    #[command(flatten)]
    pub(crate) filter: HistoryFilter,
    #[command(flatten)]
    pub(crate) paging: Paging,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct HistoryFilter {
    /// Only events of this project.
    #[arg(long, add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Only events of this runner: name, id, or a prefix of the id.
    #[arg(long, value_name = "RUNNER", add = complete::runners())]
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
    /// Start after this event, to get the next page.
    #[arg(long, value_name = "ID", value_parser = value::event_position)]
    pub(crate) after: Option<EventPosition>,
}

// The options that select a page of `history` or `audit list`.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Paging {
    /// Show the newest page. This is the default for a table on a terminal, unless --since or --after says where to begin.
    #[arg(long)]
    last: bool,
    /// Show the page that ends before this event.
    #[arg(long, value_name = "ID", value_parser = value::event_position)]
    before: Option<EventPosition>,
    /// How many entries to show.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) limit: u32,
}

impl Paging {
    /// Whether to show the newest page. A person at a terminal gets it by default. Other callers get the oldest page, because
    /// programs that page with `--after` rely on that.
    pub(super) fn is_backwards(self, app: &App, has_start: bool) -> bool {
        let is_on_terminal = app.output() == Output::Table && view::table::stdout_columns().is_some();
        self.last || self.before.is_some() || (is_on_terminal && !has_start)
    }

    /// Resolves `--before` to an event id. A bare index means before all events at that index.
    pub(super) async fn before(self, app: &App) -> Result<Option<EventId>> {
        let is_index = matches!(self.before, Some(EventPosition::Index(_)));
        Ok(position(app, self.before)
            .await?
            .map(|id| if is_index { EventId { ordinal: 0, ..id } } else { id }))
    }
}

/// A page of entries, oldest first, assembled from one or more responses.
#[derive(Default)]
pub(super) struct Page<T> {
    pub(super) entries: Vec<T>,
    /// If there are later entries, the event after which they begin.
    pub(super) next: Option<EventId>,
    /// If paging backwards and there are earlier entries, the event before which they end.
    pub(super) previous: Option<EventId>,
    /// The node's remark for the user, or empty.
    pub(super) note: String,
}

impl<T: Default> Page<T> {
    /// Fetches until there are `limit` entries or no more exist. Several requests may be needed, because a node returns a partial
    /// page when its search takes long. `fetch` receives the page so far and the number of entries still missing.
    pub(super) async fn fill(limit: u32, fetch: impl AsyncFn(&Self, u32) -> Result<Self>) -> Result<Self> {
        let (mut all, mut missing) = (Self::default(), limit);
        loop {
            let mut page = fetch(&all, missing).await?;
            missing = missing.saturating_sub(u32::try_from(page.entries.len()).unwrap_or(u32::MAX));
            // Backwards, the entries fetched so far are newer than this page and follow it. Forwards, they precede it.
            let insert_at = if all.previous.is_some() { page.entries.len() } else { 0 };
            page.entries.splice(insert_at..insert_at, all.entries);
            all = page;
            if missing == 0 || all.next.or(all.previous).is_none() {
                return Ok(all);
            }
        }
    }

    pub(super) fn print_next_page_hint(&self) {
        for (flag, id) in [("--after", self.next), ("--before", self.previous)] {
            if let Some(id) = id {
                view::print_message(&format!("there is more: {flag} {}", view::event::id_text(&id)));
            }
        }
        if !self.note.is_empty() {
            view::print_message(&crate::filter::one_line(&self.note));
        }
    }
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum HistoryCommand {
    /// Fill the tables in Postgres again from the cluster's state; lost events are recorded as a gap.
    #[command(after_help = "Example:\n  stratavore history rebuild")]
    Rebuild {
        /// Even if another copy of this cluster, such as a restored backup, writes to the database. That copy stops writing.
        #[arg(long)]
        take_over: bool,
    },
    /// Send past events to one queue of RabbitMQ that has missed them.
    #[command(after_help = "Example:\n  stratavore history replay --queue billing --since 24h")]
    Replay {
        /// The queue to send to; no other queue receives the events.
        #[arg(long, value_name = "NAME")]
        queue: String,
        #[command(flatten)]
        filter: HistoryFilter,
    },
    /// Free the backlog: delete the oldest events that Postgres (or, without it, RabbitMQ) does not have yet.
    #[command(after_help = "Example:\n  stratavore history drop")]
    Drop {
        /// Do not ask.
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Prints a page of events, or runs a subcommand.
///
/// # Errors
/// Fails when the cluster refuses the request, or when a configured Postgres does not answer.
pub(crate) async fn run(app: &App, args: HistoryArgs) -> Result<ExitCode> {
    match args.command {
        None => {}
        Some(HistoryCommand::Rebuild { take_over }) => return rebuild(app, take_over).await,
        Some(HistoryCommand::Replay { queue, filter }) => return replay(app, &queue, filter).await,
        Some(HistoryCommand::Drop { yes }) => return drop_backlog(app, yes).await,
    }
    let HistoryArgs { filter, paging, .. } = args;
    let last = paging.is_backwards(app, filter.since.is_some() || filter.after.is_some());
    let initial =
        ListHistoryRequest { last, before: paging.before(app).await?, ..request(app, filter).await? };
    let page = Page::fill(paging.limit, async |so_far, page_size| {
        let (after, before) = (so_far.next.or(initial.after), so_far.previous.or(initial.before));
        let request = ListHistoryRequest { after, before, page_size, ..initial.clone() };
        let call = async |channel| client::history(channel).list_history(request.clone()).await;
        let answer = app.client()?.read("read the history", call).await?;
        Ok(Page { entries: answer.events, next: answer.next, previous: answer.previous, note: answer.note })
    })
    .await?;
    for event in &page.entries {
        view::event::print(app.output(), event)?;
    }
    page.print_next_page_hint();
    OK
}

async fn request(app: &App, filter: HistoryFilter) -> Result<ListHistoryRequest> {
    Ok(ListHistoryRequest {
        after: position(app, filter.after).await?,
        project: filter.project.unwrap_or_default(),
        runner: filter.runner.unwrap_or_default(),
        types: filter.types,
        since_unix_ms: unix_ms(filter.since),
        until_unix_ms: unix_ms(filter.until),
        ..ListHistoryRequest::default()
    })
}

async fn replay(app: &App, queue: &str, filter: HistoryFilter) -> Result<ExitCode> {
    // Replay only the events that exist now. Otherwise the replay would never end on a busy cluster.
    let stale = false;
    let status = status::get(app, stale).await?;
    let index = status.info.unwrap_or_default().applied_index;
    let before = Some(EventId { incarnation: status.incarnation, index, ordinal: u32::MAX });
    let mut selection = ListHistoryRequest { before, ..request(app, filter).await? };
    let mut sent = 0;
    loop {
        let request = ReplayHistoryRequest { events: Some(selection.clone()), queue: queue.to_owned() };
        let call = async |channel| client::history(channel).replay_history(request.clone()).await;
        let answer = app.client()?.read_within(SLOW_REQUEST_TIMEOUT, "replay messages", call).await?;
        sent += u64::from(answer.sent);
        selection.after = answer.next;
        if selection.after.is_none() {
            view::print_message(&format!("messages sent to queue {queue}: {sent}"));
            return OK;
        }
    }
}

/// Resolves a position to an event id. A bare index means after all events at that index.
///
/// # Errors
/// Fails when the cluster cannot be asked for its incarnation, which a bare index needs.
pub(super) async fn position(app: &App, at: Option<EventPosition>) -> Result<Option<EventId>> {
    Ok(match at {
        None => None,
        Some(EventPosition::Event { incarnation, index, ordinal }) => {
            Some(EventId { incarnation, index, ordinal })
        }
        Some(EventPosition::Index(index)) => {
            let stale = false;
            let incarnation = status::get(app, stale).await?.incarnation;
            Some(EventId { incarnation, index, ordinal: u32::MAX })
        }
    })
}

async fn rebuild(app: &App, take_over: bool) -> Result<ExitCode> {
    app.client()?
        .read_within(SLOW_REQUEST_TIMEOUT, "rebuild the history", async |channel| {
            client::history(channel).rebuild_history(RebuildHistoryRequest { take_over }).await
        })
        .await?;
    view::print_message(
        "the leader fills the tables within seconds; stratavore health database shows the progress",
    );
    OK
}

async fn drop_backlog(app: &App, yes: bool) -> Result<ExitCode> {
    confirm_or_abort(app, yes, "Delete events that are stored nowhere else? This cannot be undone. [y/N] ")?;
    let answer = app
        .client()?
        .mutate("give up events", None, async |channel, request_id| {
            client::history(channel).drop_history(DropHistoryRequest { request_id }).await
        })
        .await?;
    let backlog_percent = answer.backlog_percent;
    view::print_message(&match answer.upto {
        // `wanted` says whether events are exported at all.
        _ if !answer.wanted => {
            "no event waits for a database or a broker: the log forgets the oldest by itself".to_owned()
        }
        None => format!("nothing was given up: only {backlog_percent} % of the backlog limit is used"),
        Some(upto) => {
            let upto = view::event::id_text(&upto);
            format!("{backlog_percent} % of the backlog limit is used; events were dropped up to {upto}")
        }
    });
    OK
}
