//! The `history` command, which searches past events, and its subcommands `replay`, `rebuild` and `drop`. `audit list` shares the
//! paging code.
//!
//! The cluster keeps events in its event log, and copies them to Postgres and RabbitMQ if those are configured.
//!
//! An event id is `INCARNATION.INDEX.ORDINAL`. The index is that of the Raft log entry, and the ordinal is the event's position
//! within that entry.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{
    DropHistoryRequest, EventId, ListHistoryRequest, RebuildHistoryRequest, ReplayHistoryRequest,
};

use super::status;
use crate::app::App;
use crate::args::Output;
use crate::args::value::{self, EventPosition, to_request_time};
use crate::client;
use crate::complete;
use crate::errors::{OK, Result};
use crate::term::prompt::confirm_or_abort;
use crate::view;

/// The timeout for the requests of `rebuild` and `replay`, which can be slow. `rebuild` might have to take the Postgres database
/// over from another copy of the cluster, such as a restored backup. For `replay`, the node sends a page of events per request, and
/// waits for RabbitMQ to confirm each message separately.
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
    /// Only events of this runner (a launched command): its name, id, or a prefix of the id.
    #[arg(long, value_name = "RUNNER", add = complete::runners())]
    pub(crate) runner: Option<String>,
    /// Only these types: an exact type (runner.started), a prefix (runner.*), or the word "alerts".
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
    pub(crate) types: Vec<String>,
    /// From this time on: 10m (ago) or 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = value::parse_point_in_time)]
    pub(crate) since: Option<i64>,
    /// Before this time.
    #[arg(long, value_name = "TIME", value_parser = value::parse_point_in_time)]
    pub(crate) until: Option<i64>,
    /// Start after this event, to get the next page.
    #[arg(long, value_name = "ID", value_parser = value::parse_event_position)]
    pub(crate) after: Option<EventPosition>,
}

// The options that select a page of `history` or `audit list`.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Paging {
    /// Show the newest page. This is the default for a table on a terminal, unless --since or --after says where to begin.
    #[arg(long)]
    last: bool,
    /// Show the page that ends before this event.
    #[arg(long, value_name = "ID", value_parser = value::parse_event_position)]
    before: Option<EventPosition>,
    /// How many entries to show.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) limit: u32,
}

impl Paging {
    /// Whether to page backwards, from newer entries to older ones. `has_start` says whether `--since` or `--after` was given.
    /// Without those flags, a table on a terminal pages backwards by default. JSON or piped output starts at the oldest page by
    /// default, because programs that page with `--after` expect to start there.
    pub(super) fn is_backwards(self, app: &App, has_start: bool) -> bool {
        let is_on_terminal = app.output() == Output::Table && view::table::stdout_width().is_some();
        self.last || self.before.is_some() || (is_on_terminal && !has_start)
    }

    /// Resolves `--before` to an event id. If the user gave only an index, the id is that of the first event at that index.
    pub(super) async fn resolve_before(self, app: &App) -> Result<Option<EventId>> {
        // For a bare index, `resolve_position` returns an id after all events at that index, so the ordinal is reset here.
        let is_index = matches!(self.before, Some(EventPosition::Index(_)));
        Ok(resolve_position(app, self.before)
            .await?
            .map(|id| if is_index { EventId { ordinal: 0, ..id } } else { id }))
    }
}

/// A page of entries, oldest first, assembled from one or more responses.
#[derive(Default)]
pub(super) struct Page<T> {
    pub(super) entries: Vec<T>,
    /// The value for `--after` that fetches the later entries. `None` if there are none, or when paging backwards.
    pub(super) next: Option<EventId>,
    /// The value for `--before` that fetches the earlier entries. `None` if there are none, or when paging forwards.
    pub(super) previous: Option<EventId>,
    /// A remark for the user from the node that answered, or empty.
    pub(super) note: String,
}

impl<T: Default> Page<T> {
    /// Fetches until there are `limit` entries or no more exist. Several requests may be needed, because a node returns a partial
    /// page when its search takes long. `fetch` receives the page so far and the number of entries still missing.
    pub(super) async fn fill(limit: u32, fetch: impl AsyncFn(&Self, u32) -> Result<Self>) -> Result<Self> {
        let (mut so_far, mut missing) = (Self::default(), limit);
        loop {
            let mut page = fetch(&so_far, missing).await?;
            missing = missing.saturating_sub(u32::try_from(page.entries.len()).unwrap_or(u32::MAX));
            // When paging backwards, the entries in `so_far` are newer than those in `page`, so they go at the end. When paging
            // forwards, they go at the start.
            let insert_at = if so_far.previous.is_some() { page.entries.len() } else { 0 };
            page.entries.splice(insert_at..insert_at, so_far.entries);
            so_far = page;
            if missing == 0 || so_far.next.or(so_far.previous).is_none() {
                return Ok(so_far);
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
    /// Refill the Postgres tables from the cluster's state; events that no longer exist are recorded as a gap in the history.
    #[command(after_help = "Example:\n  stratavore history rebuild")]
    Rebuild {
        /// Rebuild even if another copy of this cluster, such as a restored backup, writes to the database. That copy stops
        /// writing.
        #[arg(long)]
        take_over: bool,
    },
    /// Send past events to a RabbitMQ queue that has missed them.
    #[command(after_help = "Example:\n  stratavore history replay --queue billing --since 24h")]
    Replay {
        /// The queue to send to; no other queue receives the events.
        #[arg(long, value_name = "NAME")]
        queue: String,
        #[command(flatten)]
        filter: HistoryFilter,
    },
    /// Shrink the backlog: delete the oldest events that have not reached Postgres yet (or RabbitMQ, if Postgres is not
    /// configured).
    #[command(after_help = "Example:\n  stratavore history drop")]
    Drop {
        /// Do not ask for confirmation.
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
    let is_backwards = paging.is_backwards(app, filter.since.is_some() || filter.after.is_some());
    let first_request = ListHistoryRequest {
        // `last` asks for the newest matching events instead of the oldest.
        last: is_backwards,
        before: paging.resolve_before(app).await?,
        ..build_list_request(app, filter).await?
    };
    let page = Page::fill(paging.limit, async |so_far, page_size| {
        let (after, before) = (so_far.next.or(first_request.after), so_far.previous.or(first_request.before));
        let request = ListHistoryRequest { after, before, page_size, ..first_request.clone() };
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

async fn build_list_request(app: &App, filter: HistoryFilter) -> Result<ListHistoryRequest> {
    Ok(ListHistoryRequest {
        after: resolve_position(app, filter.after).await?,
        project: filter.project.unwrap_or_default(),
        runner: filter.runner.unwrap_or_default(),
        types: filter.types,
        since_unix_ms: to_request_time(filter.since),
        until_unix_ms: to_request_time(filter.until),
        ..ListHistoryRequest::default()
    })
}

async fn replay(app: &App, queue: &str, filter: HistoryFilter) -> Result<ExitCode> {
    let allow_stale = false;
    let status = status::fetch(app, allow_stale).await?;
    let index = status.info.unwrap_or_default().applied_index;
    // Replay only the events that exist now. Otherwise the replay would never end on a busy cluster.
    let before = Some(EventId { incarnation: status.incarnation, index, ordinal: u32::MAX });
    let mut selection = ListHistoryRequest { before, ..build_list_request(app, filter).await? };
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

/// Resolves a position from the command line to an event id. If the user gave only an index, the id sorts after all events at
/// that index.
///
/// # Errors
/// Fails if only an index was given and the cluster cannot be asked for its incarnation.
pub(super) async fn resolve_position(app: &App, position: Option<EventPosition>) -> Result<Option<EventId>> {
    Ok(match position {
        None => None,
        Some(EventPosition::Event { incarnation, index, ordinal }) => {
            Some(EventId { incarnation, index, ordinal })
        }
        Some(EventPosition::Index(index)) => {
            let allow_stale = false;
            let incarnation = status::fetch(app, allow_stale).await?.incarnation;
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
        "the cluster's leader will fill the tables within seconds; run `stratavore health database` to see the progress",
    );
    OK
}

async fn drop_backlog(app: &App, yes: bool) -> Result<ExitCode> {
    confirm_or_abort(app, yes, "Delete events that are stored nowhere else? This cannot be undone. [y/N] ")?;
    let answer = app
        .client()?
        .mutate("drop events", None, async |channel, request_id| {
            client::history(channel).drop_history(DropHistoryRequest { request_id }).await
        })
        .await?;
    let backlog_percent = answer.backlog_percent;
    view::print_message(&match answer.upto {
        // `wanted` is false if events are copied to neither Postgres nor RabbitMQ.
        _ if !answer.wanted => {
            "there is no backlog: events are not exported, so the event log deletes the oldest ones by itself"
                .to_owned()
        }
        None => format!("no events were dropped: only {backlog_percent} % of the backlog limit is used"),
        Some(last_dropped) => {
            let last_dropped = view::event::id_text(&last_dropped);
            format!(
                "{backlog_percent} % of the backlog limit is used; events were dropped up to {last_dropped}"
            )
        }
    });
    OK
}
