//! The `audit list` and `audit verify` commands. The audit log consists of the events that record who requested what. Each event
//! contains a hash of the previous one, and `verify` checks this chain of hashes.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{ListAuditRequest, VerifyAuditRequest, VerifyAuditResponse};

use super::OK;
use super::history::{self, Page, Paging};
use crate::app::App;
use crate::args::value::{self, unix_ms};
use crate::client;
use crate::complete;
use crate::errors::{Exit, Failure, Result};
use crate::view;

const VERIFY_OPERATION: &str = "verify the audit chain";

#[derive(Debug, Clone, Args)]
pub(crate) struct AuditArgs {
    #[command(subcommand)]
    pub(crate) command: AuditCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum AuditCommand {
    /// List the requests that people made, refused ones included, oldest first.
    #[command(after_help = "Example:\n  stratavore audit list --verb launch,kill --since 24h")]
    List(AuditFilter),
    /// Check that nobody altered, deleted or reordered an event, in the event log and in Postgres.
    #[command(after_help = "Example:\n  stratavore audit verify --since 7d")]
    Verify(AuditRange),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct AuditFilter {
    /// Only requests by this person.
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
    /// Before this time.
    #[arg(long, value_name = "TIME", value_parser = value::point_in_time)]
    pub(crate) until: Option<i64>,
    /// Start after this event, to get the next page.
    #[arg(long, value_name = "ID", value_parser = value::event_position)]
    pub(crate) after: Option<value::EventPosition>,
    #[command(flatten)]
    pub(crate) paging: Paging,
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct AuditRange {
    /// From this time on: 10m (ago) or 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = value::point_in_time)]
    pub(crate) since: Option<i64>,
}

impl AuditRange {
    /// Returns `--since` in Unix milliseconds, or 0 if it was not given.
    pub(crate) fn since_unix_ms(self) -> u64 {
        unix_ms(self.since)
    }
}

/// Lists the audit entries, or verifies their hash chain.
///
/// # Errors
/// Fails when the cluster refuses the request, and with exit code 9 when the chain is broken.
pub(crate) async fn run(app: &App, args: AuditArgs) -> Result<ExitCode> {
    match args.command {
        AuditCommand::List(filter) => list(app, filter).await,
        AuditCommand::Verify(range) => verify(app, range).await,
    }
}

async fn list(app: &App, filter: AuditFilter) -> Result<ExitCode> {
    let paging = filter.paging;
    let has_start = filter.range.since.is_some() || filter.after.is_some();
    let first = ListAuditRequest {
        after: history::position(app, filter.after).await?,
        page_size: paging.limit,
        // `last` asks for the newest page instead of the oldest.
        last: paging.is_backwards(app, has_start),
        before: paging.before(app).await?,
        // The cluster names actors as `KIND/NAME`. Only people's requests are listed, so a bare name must be a user's.
        actor: filter
            .actor
            .map_or_else(String::new, |name| if name.contains('/') { name } else { format!("user/{name}") }),
        project: filter.project.unwrap_or_default(),
        verbs: filter.verbs,
        since_unix_ms: filter.range.since_unix_ms(),
        until_unix_ms: unix_ms(filter.until),
    };
    // A node may return a partial page. Each further request continues from the entries fetched so far.
    let page = Page::fill(paging.limit, async |so_far, page_size| {
        let (after, before) = (so_far.next.or(first.after), so_far.previous.or(first.before));
        let request = ListAuditRequest { after, before, page_size, ..first.clone() };
        let call = async |channel| client::audit(channel).list_audit(request.clone()).await;
        let answer = app.client()?.read("read the audit", call).await?;
        Ok(Page { entries: answer.entries, next: answer.next, previous: answer.previous, note: answer.note })
    })
    .await?;
    view::audit::print(app.output(), &page.entries)?;
    page.print_next_page_hint();
    OK
}

async fn verify(app: &App, range: AuditRange) -> Result<ExitCode> {
    let request = VerifyAuditRequest { since_unix_ms: range.since_unix_ms() };
    let resumed = false;
    let mut stream = app
        .client()?
        .open(VERIFY_OPERATION, resumed, async |channel| client::audit(channel).verify_audit(request).await)
        .await?;
    // The final result for each source of events: the event log, and Postgres.
    let mut checked: Vec<VerifyAuditResponse> = Vec::new();
    let stream_result = loop {
        match stream.message().await {
            Ok(Some(response)) if response.finished => checked.push(response),
            Ok(Some(_)) => {}
            Ok(None) => break Ok(()),
            Err(status) => break Err(Failure::from_status(&status, VERIFY_OPERATION)),
        }
    };
    view::audit::print_checks(app.output(), &checked)?;
    let broken = checked.iter().find_map(|source| source.broken.as_ref().map(|broken| (source, broken)));
    if let Some((source, broken)) = broken {
        let at = view::event::id_text(&broken.at.unwrap_or_default());
        let place = view::audit::source_name(&source.source);
        return Err(Failure::new(Exit::Tampered, format!("the audit chain breaks at event {at} in {place}"))
            .cause(&broken.what)
            .next("compare with a backup; stratavore audit verify --since TIME checks later events"));
    }
    stream_result?;
    if checked.is_empty() {
        return Err(Failure::new(Exit::Generic, format!("cannot {VERIFY_OPERATION}"))
            .cause("the node ended the stream before the check was complete")
            .next("try again"));
    }
    OK
}
