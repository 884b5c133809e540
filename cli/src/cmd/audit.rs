//! The `audit list` and `audit verify` commands. The cluster records every change in its event log, and can keep a copy of that
//! log in Postgres. The audit log is the part of the event log that says who requested what. Each event contains a hash of the
//! previous event, and `verify` checks this *audit chain*.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{ListAuditRequest, VerifyAuditRequest, VerifyAuditResponse};

use super::history::{self, Page, Paging};
use crate::app::App;
use crate::args::value::{self, to_request_time};
use crate::client;
use crate::complete;
use crate::errors::{Exit, Failure, OK, Result};
use crate::view;

const VERIFY_OPERATION: &str = "verify the audit chain";

#[derive(Debug, Clone, Args)]
pub(crate) struct AuditArgs {
    #[command(subcommand)]
    pub(crate) command: AuditCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum AuditCommand {
    /// List the requests that users made, oldest first. Refused requests are included.
    #[command(after_help = "Example:\n  stratavore audit list --verb launch,kill --since 24h")]
    List(AuditFilter),
    /// Check that no event was altered, deleted or reordered in the event log or in its Postgres copy.
    #[command(after_help = "Example:\n  stratavore audit verify --since 7d")]
    Verify(AuditRange),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct AuditFilter {
    /// Only requests by this user.
    #[arg(long, value_name = "USER", add = complete::users())]
    pub(crate) actor: Option<String>,
    /// Only requests about this project.
    #[arg(long, add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Only these kinds of request: launch, kill, set_quota, …
    #[arg(long = "verb", value_name = "VERB", value_delimiter = ',')]
    pub(crate) verbs: Vec<String>,
    #[command(flatten)]
    pub(crate) range: AuditRange,
    /// Only requests made before this time.
    #[arg(long, value_name = "TIME", value_parser = value::parse_point_in_time)]
    pub(crate) until: Option<i64>,
    /// Start after the event with this id, to get the next page.
    #[arg(long, value_name = "ID", value_parser = value::parse_event_position)]
    pub(crate) after: Option<value::EventPosition>,
    #[command(flatten)]
    pub(crate) paging: Paging,
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct AuditRange {
    /// Start at this time, such as 10m (ten minutes ago) or 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = value::parse_point_in_time)]
    pub(crate) since: Option<i64>,
}

impl AuditRange {
    /// Returns `--since` in Unix milliseconds, or 0 if it was not given.
    pub(crate) fn since_unix_ms(self) -> u64 {
        to_request_time(self.since)
    }
}

/// Lists the audit log, or verifies the audit chain.
///
/// # Errors
/// Fails if the cluster refuses the request. Fails with exit code 9 if the chain is broken.
pub(crate) async fn run(app: &App, args: AuditArgs) -> Result<ExitCode> {
    match args.command {
        AuditCommand::List(filter) => list(app, filter).await,
        AuditCommand::Verify(range) => verify(app, range).await,
    }
}

async fn list(app: &App, filter: AuditFilter) -> Result<ExitCode> {
    let paging = filter.paging;
    let has_start = filter.range.since.is_some() || filter.after.is_some();
    let first_request = ListAuditRequest {
        after: history::resolve_position(app, filter.after).await?,
        page_size: paging.limit,
        // `last` asks for the newest page instead of the oldest.
        last: paging.is_backwards(app, has_start),
        before: paging.resolve_before(app).await?,
        // The cluster identifies the sender of a request as `KIND/NAME`. This command lists only requests by users, so the
        // kind defaults to `user`.
        actor: filter
            .actor
            .map_or_else(String::new, |name| if name.contains('/') { name } else { format!("user/{name}") }),
        project: filter.project.unwrap_or_default(),
        verbs: filter.verbs,
        since_unix_ms: filter.range.since_unix_ms(),
        until_unix_ms: to_request_time(filter.until),
    };
    // A node can return fewer entries than requested, so filling one page can take several requests. `so_far` is the partly
    // filled page. A request continues from the event id `so_far.next`, or from `so_far.previous` when paging backwards.
    let page = Page::fill(paging.limit, async |so_far, page_size| {
        let (after, before) = (so_far.next.or(first_request.after), so_far.previous.or(first_request.before));
        let request = ListAuditRequest { after, before, page_size, ..first_request.clone() };
        let call = async |channel| client::audit(channel).list_audit(request.clone()).await;
        let response = app.client()?.read("read the audit log", call).await?;
        Ok(Page {
            entries: response.entries,
            next: response.next,
            previous: response.previous,
            note: response.note,
        })
    })
    .await?;
    view::audit::print(app.output(), &page.entries)?;
    page.print_next_page_hint();
    OK
}

async fn verify(app: &App, range: AuditRange) -> Result<ExitCode> {
    let request = VerifyAuditRequest { since_unix_ms: range.since_unix_ms() };
    // The stream is opened once, and is not reopened if it breaks.
    let is_reconnect = false;
    let mut stream = app
        .client()?
        .open_stream(VERIFY_OPERATION, is_reconnect, async |channel| {
            client::audit(channel).verify_audit(request).await
        })
        .await?;
    // The final result for each source of events: the event log, and Postgres.
    let mut results: Vec<VerifyAuditResponse> = Vec::new();
    let stream_result = loop {
        match stream.message().await {
            Ok(Some(response)) if response.finished => results.push(response),
            Ok(Some(_)) => {}
            Ok(None) => break Ok(()),
            Err(status) => break Err(Failure::from_status(&status, VERIFY_OPERATION)),
        }
    };
    view::audit::print_verifications(app.output(), &results)?;
    let first_break = results.iter().find_map(|result| result.broken.as_ref().map(|broken| (result, broken)));
    if let Some((result, broken)) = first_break {
        let event_id = view::event::id_text(&broken.at.unwrap_or_default());
        let source = view::audit::source_name(&result.source);
        return Err(Failure::new(Exit::Tampered, format!("the audit chain breaks at event {event_id} in {source}"))
            .cause(&broken.what)
            .advise("compare the event with a backup; to check the events after it, run `stratavore audit verify --since TIME`"));
    }
    // A broken chain matters more than an error of the stream, so that error is reported only now.
    stream_result?;
    if results.is_empty() {
        return Err(Failure::new(Exit::Generic, format!("cannot {VERIFY_OPERATION}"))
            .cause("the node ended the stream before the check was complete")
            .advise("try again"));
    }
    OK
}
