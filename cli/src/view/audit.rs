//! Prints audit entries and the results of verifying them.
//!
//! Each of the cluster's events contains a hash of the previous event, so the events form a hash chain. The chain is verified
//! separately in two *sources*: the cluster's event log, and the copy of that log in Postgres.

use serde::Serialize;
use stratavore_proto::v1;

use super::event::{ABANDONED_LABEL, WIDE_TERMINAL_COLUMNS, format_narrow, id_text};
use super::json::non_empty;
use super::style::{BAD, CAUTION, GOOD, PLAIN};
use super::table::{Cell, Table, stdout_width};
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
            time: time::format_rfc3339(entry.time_unix_ms),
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
pub(crate) fn print(output: Output, entries: &[v1::AuditEntry]) -> Result<()> {
    // A narrow terminal gets wrapped lines instead of a table.
    if let Some(columns) =
        stdout_width().filter(|columns| output == Output::Table && *columns < WIDE_TERMINAL_COLUMNS)
    {
        return entries.iter().try_for_each(|entry| {
            let (style, outcome) =
                if entry.outcome == "refused" { (CAUTION, " (refused)") } else { (PLAIN, "") };
            let text =
                format!("{}{outcome}: {}", entry.actor.trim_start_matches("user/"), format_arguments(entry));
            super::print(&format_narrow(entry.time_unix_ms, style, &entry.verb, &text, columns))
        });
    }
    super::print_list(output, "AuditList", entries.iter().map(EntryJson::from).collect(), || {
        let mut table = Table::new(&["TIME", "ID", "ACTOR", "VERB", "OUTCOME", "ARGUMENTS"]);
        for entry in entries {
            let style = if entry.outcome == "refused" { CAUTION } else { PLAIN };
            table.add_row(vec![
                time::format_rfc3339(entry.time_unix_ms).unwrap_or_default().into(),
                id_text(&entry.id.unwrap_or_default()).into(),
                entry.actor.as_str().into(),
                entry.verb.as_str().into(),
                Cell::styled(style, &entry.outcome),
                format_arguments(entry).into(),
            ]);
        }
        table
    })
}

/// The request's arguments, with a label in front if a restore from a backup has undone the request.
fn format_arguments(entry: &v1::AuditEntry) -> String {
    if entry.abandoned { format!("{ABANDONED_LABEL} {}", entry.arguments) } else { entry.arguments.clone() }
}

/// The JSON form of the verification result for one source.
#[derive(Debug, Serialize)]
struct VerificationJson {
    source: String,
    intact: bool,
    /// The number of events that were read.
    events: u64,
    /// The number of events from before the hash chain began, which cannot be verified.
    uncovered: u64,
    /// The id of the first event that was read.
    first: Option<String>,
    /// The id of the last event that was read.
    upto: Option<String>,
    gaps: Vec<GapJson>,
    broken: Option<BreakJson>,
}

/// A range of lost events.
#[derive(Debug, Serialize)]
struct GapJson {
    /// The gap lies directly before the event with this id.
    before: String,
    reason: String,
}

/// The event at which the chain fails to verify.
#[derive(Debug, Serialize)]
struct BreakJson {
    /// The event's id.
    at: String,
    /// The event's index in the Raft log.
    index: u64,
    /// What is wrong with the event.
    what: String,
}

impl From<&v1::VerifyAuditResponse> for VerificationJson {
    fn from(verification: &v1::VerifyAuditResponse) -> Self {
        let format_id = |id: Option<v1::EventId>| id_text(&id.unwrap_or_default());
        let gap_json =
            |gap: &v1::AuditGap| GapJson { before: format_id(gap.before), reason: gap.reason.clone() };
        let break_json = |broken: &v1::AuditBreak| BreakJson {
            at: format_id(broken.at),
            index: broken.at.unwrap_or_default().index,
            what: broken.what.clone(),
        };
        Self {
            source: verification.source.clone(),
            intact: verification.broken.is_none(),
            events: verification.events,
            uncovered: verification.uncovered,
            first: verification.first.as_ref().map(id_text),
            upto: verification.upto.as_ref().map(id_text),
            gaps: verification.gaps.iter().map(gap_json).collect(),
            broken: verification.broken.as_ref().map(break_json),
        }
    }
}

/// Prints the verification results, with a line for each source and for each range of lost events.
pub(crate) fn print_verifications(output: Output, verifications: &[v1::VerifyAuditResponse]) -> Result<()> {
    super::print_list(
        output,
        "AuditCheckList",
        verifications.iter().map(VerificationJson::from).collect(),
        || verification_table(verifications),
    )
}

fn verification_table(verifications: &[v1::VerifyAuditResponse]) -> Table {
    let mut table = Table::new(&["IN", "CHAIN", "EVENTS", "FROM", "UP TO", "NOTE"]);
    let format_id = |id: Option<v1::EventId>| id.map_or_else(String::new, |id| id_text(&id));
    for verification in verifications {
        let verdict = match &verification.broken {
            Some(broken) => Cell::styled(BAD, format!("breaks at {}", format_id(broken.at))),
            None => Cell::styled(GOOD, "intact"),
        };
        let note = match verification.uncovered {
            0 => String::new(),
            count => format!("{count} of the events are from before the chain began"),
        };
        table.add_row(vec![
            source_name(&verification.source).into(),
            verdict,
            verification.events.to_string().into(),
            format_id(verification.first).into(),
            format_id(verification.upto).into(),
            note.into(),
        ]);
        for gap in &verification.gaps {
            let note = format!("gap before {}: {}", format_id(gap.before), gap.reason);
            table.add_row(vec!["".into(), "".into(), "".into(), "".into(), "".into(), note.into()]);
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
    use super::super::json::tests::to_compact_json;
    use super::*;

    #[test]
    fn an_entry_and_a_verification_result_have_the_expected_json_form() {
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
            to_compact_json(&EntryJson::from(&entry)),
            concat!(
                r#"{"id":"1.42.0","index":42,"time":"2023-11-14T22:13:20.000Z","actor":"user/alice","#,
                r#""verb":"set_quota","project":"web","outcome":"done","arguments":"project=web max_runners=7","#,
                r#""abandoned":false}"#
            )
        );
        let broken = Some(v1::AuditBreak { at: id, what: "it is missing".to_owned() });
        let verification = v1::VerifyAuditResponse {
            source: "postgres".to_owned(),
            events: 3,
            broken,
            ..Default::default()
        };
        assert_eq!(
            to_compact_json(&VerificationJson::from(&verification)),
            concat!(
                r#"{"source":"postgres","intact":false,"events":3,"uncovered":0,"first":null,"upto":null,"gaps":[],"#,
                r#""broken":{"at":"1.42.0","index":42,"what":"it is missing"}}"#
            )
        );
    }
}
