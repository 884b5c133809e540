//! Prints audit entries, which record who requested what, and the results of verifying them. Each event contains a hash of the
//! previous one. This chain is verified separately in each source: the cluster's event log, and its copy in Postgres.

use serde::Serialize;
use stratavore_proto::v1;

use super::event::{ABANDONED, WIDE_TERMINAL_COLUMNS, id_text, narrow};
use super::json::non_empty;
use super::style::{BAD, CAUTION, GOOD, PLAIN};
use super::table::{Cell, Table, stdout_columns};
use super::time;
use crate::args::Output;
use crate::errors::Result;

/// The JSON form of an audit entry.
#[derive(Debug, Serialize)]
struct EntryJson {
    id: String,
    /// The index of the request in the Raft log.
    index: u64,
    time: Option<String>,
    actor: String,
    /// The name of the requested command.
    verb: String,
    project: Option<String>,
    outcome: String,
    arguments: Option<String>,
    /// Whether a restore from a backup has undone the request.
    abandoned: bool,
}

impl From<&v1::AuditEntry> for EntryJson {
    fn from(entry: &v1::AuditEntry) -> Self {
        let id = entry.id.unwrap_or_default();
        Self {
            id: id_text(&id),
            index: id.index,
            time: time::rfc3339(entry.time_unix_ms),
            actor: entry.actor.clone(),
            verb: entry.verb.clone(),
            project: non_empty(&entry.project),
            outcome: entry.outcome.clone(),
            arguments: non_empty(&entry.arguments),
            abandoned: entry.abandoned,
        }
    }
}

/// Prints audit entries.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) fn print(output: Output, entries: &[v1::AuditEntry]) -> Result<()> {
    // A narrow terminal gets wrapped lines instead of a table.
    if let Some(columns) =
        stdout_columns().filter(|columns| output == Output::Table && *columns < WIDE_TERMINAL_COLUMNS)
    {
        return entries.iter().try_for_each(|entry| {
            let (style, outcome) =
                if entry.outcome == "refused" { (CAUTION, " (refused)") } else { (PLAIN, "") };
            let text = format!("{}{outcome}: {}", entry.actor.trim_start_matches("user/"), arguments(entry));
            super::print(&narrow(entry.time_unix_ms, style, &entry.verb, &text, columns))
        });
    }
    super::list(output, "AuditList", entries.iter().map(EntryJson::from).collect(), || {
        let mut table = Table::new(&["TIME", "ID", "ACTOR", "VERB", "OUTCOME", "ARGUMENTS"]);
        for entry in entries {
            let style = if entry.outcome == "refused" { CAUTION } else { PLAIN };
            table.row(vec![
                time::rfc3339(entry.time_unix_ms).unwrap_or_default().into(),
                id_text(&entry.id.unwrap_or_default()).into(),
                entry.actor.as_str().into(),
                entry.verb.as_str().into(),
                Cell::styled(style, &entry.outcome),
                arguments(entry).into(),
            ]);
        }
        table
    })
}

/// The request's arguments, with a mark in front if a restore has undone the request.
fn arguments(entry: &v1::AuditEntry) -> String {
    if entry.abandoned { format!("{ABANDONED} {}", entry.arguments) } else { entry.arguments.clone() }
}

/// The JSON form of the verification result for one source.
#[derive(Debug, Serialize)]
struct CheckJson {
    source: String,
    intact: bool,
    /// The number of events that were read.
    events: u64,
    /// The number of events from before the hash chain began, which cannot be verified.
    uncovered: u64,
    /// The id of the first event that was read; `upto` is that of the last.
    first: Option<String>,
    upto: Option<String>,
    gaps: Vec<GapJson>,
    broken: Option<BreakJson>,
}

/// A range of lost events.
#[derive(Debug, Serialize)]
struct GapJson {
    /// The id of the first event after the gap.
    before: String,
    reason: String,
}

/// The event at which the chain fails to verify, and what is wrong with it.
#[derive(Debug, Serialize)]
struct BreakJson {
    at: String,
    index: u64,
    what: String,
}

impl From<&v1::VerifyAuditResponse> for CheckJson {
    fn from(check: &v1::VerifyAuditResponse) -> Self {
        let text = |id: Option<v1::EventId>| id_text(&id.unwrap_or_default());
        let gap = |gap: &v1::AuditGap| GapJson { before: text(gap.before), reason: gap.reason.clone() };
        let broken = |broken: &v1::AuditBreak| BreakJson {
            at: text(broken.at),
            index: broken.at.unwrap_or_default().index,
            what: broken.what.clone(),
        };
        Self {
            source: check.source.clone(),
            intact: check.broken.is_none(),
            events: check.events,
            uncovered: check.uncovered,
            first: check.first.as_ref().map(id_text),
            upto: check.upto.as_ref().map(id_text),
            gaps: check.gaps.iter().map(gap).collect(),
            broken: check.broken.as_ref().map(broken),
        }
    }
}

/// Prints the verification results, with a line for each source and for each range of lost events.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) fn print_checks(output: Output, checks: &[v1::VerifyAuditResponse]) -> Result<()> {
    super::list(output, "AuditCheckList", checks.iter().map(CheckJson::from).collect(), || table(checks))
}

fn table(checks: &[v1::VerifyAuditResponse]) -> Table {
    let mut table = Table::new(&["IN", "CHAIN", "EVENTS", "FROM", "UP TO", "NOTE"]);
    let text = |id: Option<v1::EventId>| id.map_or_else(String::new, |id| id_text(&id));
    for check in checks {
        let verdict = match &check.broken {
            Some(broken) => Cell::styled(BAD, format!("breaks at {}", text(broken.at))),
            None => Cell::styled(GOOD, "intact"),
        };
        let note = match check.uncovered {
            0 => String::new(),
            count => format!("{count} of them are from before the chain began"),
        };
        table.row(vec![
            source_name(&check.source).into(),
            verdict,
            check.events.to_string().into(),
            text(check.first).into(),
            text(check.upto).into(),
            note.into(),
        ]);
        for gap in &check.gaps {
            let note = format!("gap before {}: {}", text(gap.before), gap.reason);
            table.row(vec!["".into(), "".into(), "".into(), "".into(), "".into(), note.into()]);
        }
    }
    table
}

/// The user-facing name of a source.
pub(crate) fn source_name(source: &str) -> &str {
    match source {
        "event_log" => "the event log",
        "postgres" => "Postgres",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::super::json::tests::compact;
    use super::*;

    #[test]
    fn a_request_and_a_check_as_json() {
        let id = Some(v1::EventId { incarnation: 1, index: 42, ordinal: 0 });
        let entry = v1::AuditEntry {
            id,
            time_unix_ms: 1_700_000_000_000,
            actor: "user/alice".to_owned(),
            verb: "set_quota".to_owned(),
            project: "web".to_owned(),
            arguments: "project=web max_runners=7".to_owned(),
            outcome: "done".to_owned(),
            abandoned: false,
        };
        assert_eq!(
            compact(&EntryJson::from(&entry)),
            concat!(
                r#"{"id":"1.42.0","index":42,"time":"2023-11-14T22:13:20.000Z","actor":"user/alice","#,
                r#""verb":"set_quota","project":"web","outcome":"done","arguments":"project=web max_runners=7","#,
                r#""abandoned":false}"#
            )
        );
        let broken = Some(v1::AuditBreak { at: id, what: "it is missing".to_owned() });
        let check = v1::VerifyAuditResponse {
            source: "postgres".to_owned(),
            events: 3,
            broken,
            ..Default::default()
        };
        assert_eq!(
            compact(&CheckJson::from(&check)),
            concat!(
                r#"{"source":"postgres","intact":false,"events":3,"uncovered":0,"first":null,"upto":null,"gaps":[],"#,
                r#""broken":{"at":"1.42.0","index":42,"what":"it is missing"}}"#
            )
        );
    }
}
