//! `audit list` and `audit verify`.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{ListAuditRequest, VerifyAuditRequest, VerifyAuditResponse};

use super::{OK, history};
use crate::app::App;
use crate::args::value::{self, unix_ms};
use crate::client;
use crate::complete;
use crate::errors::{Exit, Failure, Result};
use crate::view;

const VERIFY: &str = "verify the audit chain";

#[derive(Debug, Clone, Args)]
pub(crate) struct AuditArgs {
    #[command(subcommand)]
    pub(crate) command: AuditCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum AuditCommand {
    /// What people asked for, refused requests included, oldest first.
    List(AuditFilter),
    /// Check that nobody altered, deleted or exchanged an event, in the event log and in Postgres.
    Verify(AuditRange),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct AuditFilter {
    /// Only this person's.
    #[arg(long, value_name = "USER")]
    pub(crate) actor: Option<String>,
    /// Only about this project.
    #[arg(long, add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Only these: launch, kill, set_quota, …
    #[arg(long = "verb", value_name = "VERB", value_delimiter = ',')]
    pub(crate) verbs: Vec<String>,
    #[command(flatten)]
    pub(crate) range: AuditRange,
    /// Before this time.
    #[arg(long, value_name = "TIME", value_parser = value::point_in_time)]
    pub(crate) until: Option<i64>,
    /// Behind this event: the next page.
    #[arg(long, value_name = "ID", value_parser = value::event_position)]
    pub(crate) after: Option<value::EventPosition>,
    /// So many requests.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) limit: u32,
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct AuditRange {
    /// From this time on: 10m (ago) or 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = value::point_in_time)]
    pub(crate) since: Option<i64>,
}

impl AuditRange {
    /// As the API takes it.
    pub(crate) fn since_unix_ms(self) -> u64 {
        unix_ms(self.since)
    }
}

/// Prints who did what, or whether that is still as it was written.
///
/// # Errors
/// The cluster's refusal; exit 9 when something was changed.
pub(crate) async fn run(app: &App, args: AuditArgs) -> Result<ExitCode> {
    match args.command {
        AuditCommand::List(filter) => list(app, filter).await,
        AuditCommand::Verify(range) => verify(app, range).await,
    }
}

async fn list(app: &App, filter: AuditFilter) -> Result<ExitCode> {
    let limit = filter.limit as usize;
    let mut request = ListAuditRequest {
        after: history::position(app, filter.after).await?,
        page_size: filter.limit,
        // Only people's requests are listed, so `alice` cannot be anything else.
        actor: filter
            .actor
            .map_or_else(String::new, |name| if name.contains('/') { name } else { format!("user/{name}") }),
        project: filter.project.unwrap_or_default(),
        verbs: filter.verbs,
        since_unix_ms: filter.range.since_unix_ms(),
        until_unix_ms: unix_ms(filter.until),
    };
    let mut entries = Vec::new();
    // A page ends early when much was looked at for it.
    loop {
        let page = app
            .client()?
            .read("read the audit", async |channel| client::audit(channel).list_audit(request.clone()).await)
            .await?;
        entries.extend(page.entries);
        request.after = page.next;
        request.page_size = u32::try_from(limit.saturating_sub(entries.len())).unwrap_or(0);
        if request.after.is_none() || request.page_size == 0 {
            break;
        }
    }
    view::audit::print(app.output(), &entries)?;
    if let Some(next) = request.after {
        view::tell(&format!("there is more: --after {}", view::event::id_text(&next)));
    }
    OK
}

async fn verify(app: &App, range: AuditRange) -> Result<ExitCode> {
    let request = VerifyAuditRequest { since_unix_ms: range.since_unix_ms() };
    let mut stream = app
        .client()?
        .open(VERIFY, false, async |channel| client::audit(channel).verify_audit(request).await)
        .await?;
    let mut checked: Vec<VerifyAuditResponse> = Vec::new();
    let ended = loop {
        match stream.message().await {
            Ok(Some(said)) if said.finished => checked.push(said),
            Ok(Some(_)) => {}
            Ok(None) => break Ok(()),
            Err(status) => break Err(Failure::from_status(&status, VERIFY)),
        }
    };
    view::audit::print_checks(app.output(), &checked)?;
    let broken = checked.iter().find_map(|source| source.broken.as_ref().map(|broken| (source, broken)));
    if let Some((source, broken)) = broken {
        let at = view::event::id_text(&broken.at.unwrap_or_default());
        let place = view::audit::place(&source.source);
        return Err(Failure::new(Exit::Tampered, format!("the audit chain breaks at event {at} in {place}"))
            .cause(&broken.what)
            .next("compare with a backup; stratavore audit verify --since TIME checks what is younger"));
    }
    ended?;
    if checked.is_empty() {
        return Err(Failure::new(Exit::Generic, format!("cannot {VERIFY}"))
            .cause("the node ended before it was through")
            .next("try again"));
    }
    OK
}
