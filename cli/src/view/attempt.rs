//! Prints the attempts at one task side by side, as a table or as JSON.

use serde::Serialize;
use stratavore_proto::CheckStatus;
use stratavore_proto::v1::{Attempt, ListAttemptsResponse};
use stratavore_settings::amount::format_dollars;

use super::assessment::{self, EvidenceJson};
use super::json::non_empty;
use super::session::abbreviated_count;
use super::style::{BAD, CAUTION, GOOD, QUIET};
use super::table::{Cell, Table};
use crate::args::Output;
use crate::errors::Result;

#[derive(Debug, Serialize)]
struct AttemptJson<'a> {
    session: &'a str,
    name: &'a str,
    task: &'a str,
    agent: &'a str,
    model: Option<String>,
    state: &'a str,
    succeeded: bool,
    checks: Option<String>,
    rounds: u32,
    files_changed: u32,
    lines_added: Option<u32>,
    lines_removed: Option<u32>,
    tokens: u64,
    micro_usd: u64,
    is_unpriced: bool,
    is_extrapolated: bool,
    chosen: bool,
    outcome: Option<String>,
    proof: Option<String>,
    edited_tests: &'a [String],
    evidence: Option<EvidenceJson>,
}

pub(crate) fn print(output: Output, task: &ListAttemptsResponse) -> Result<()> {
    let items = task.attempts.iter().map(|attempt| AttemptJson {
        session: &attempt.session,
        name: &attempt.name,
        task: &task.name,
        agent: &attempt.agent,
        model: non_empty(&attempt.model),
        state: &attempt.state,
        succeeded: attempt.succeeded,
        checks: non_empty(&attempt.checks),
        rounds: attempt.rounds,
        files_changed: attempt.files_changed,
        lines_added: attempt.lines_added,
        lines_removed: attempt.lines_removed,
        tokens: attempt.tokens,
        micro_usd: attempt.micro_usd,
        is_unpriced: attempt.is_unpriced,
        is_extrapolated: attempt.is_extrapolated,
        chosen: attempt.chosen,
        outcome: non_empty(&attempt.outcome),
        proof: non_empty(&attempt.proof),
        edited_tests: &attempt.edited_tests,
        evidence: attempt.evidence.as_ref().map(Into::into),
    });
    super::print_list(output, "AttemptList", items.collect(), || {
        let mut headers = vec![
            "ATTEMPT", "AGENT", "MODEL", "STATE", "CHECKS", "FILES", "LINES", "TOKENS", "COST", "CHOSEN",
        ];
        let has_evidence = task.attempts.iter().any(|attempt| attempt.evidence.is_some());
        headers.extend(has_evidence.then_some("EVIDENCE"));
        let mut table = Table::new(&headers).optional_columns(&["TOKENS", "FILES"]);
        for attempt in &task.attempts {
            let evidence =
                has_evidence.then(|| attempt.evidence.as_ref().map_or("-", assessment::brief).into());
            table.add_row(row(attempt).into_iter().chain(evidence).collect());
        }
        table
    })
}

fn row(attempt: &Attempt) -> Vec<Cell> {
    let nothing = || Cell::styled(QUIET, "-");
    let fixes = match attempt.rounds {
        0 => String::new(),
        1 => ", 1 fix".into(),
        rounds => format!(", {rounds} fixes"),
    };
    let checks = match CheckStatus::parse(&attempt.checks) {
        CheckStatus::Unknown if !attempt.edited_tests.is_empty() => Cell::styled(CAUTION, "edited"),
        CheckStatus::Passed if !attempt.edited_tests.is_empty() => {
            Cell::styled(CAUTION, format!("passed, edited{fixes}"))
        }
        CheckStatus::Unknown => nothing(),
        CheckStatus::Passed => Cell::styled(GOOD, format!("passed{fixes}")),
        CheckStatus::Failed => Cell::styled(BAD, format!("failed{fixes}")),
        other => super::work::check_state(other).into(),
    };
    let lines =
        attempt.lines_added.zip(attempt.lines_removed).map(|(added, removed)| format!("+{added} -{removed}"));
    vec![
        attempt.name.as_str().into(),
        attempt.agent.as_str().into(),
        non_empty(&attempt.model).map_or_else(nothing, Cell::from),
        match attempt.outcome.as_str() {
            "" | "checks_failed" => attempt.state.as_str().into(),
            outcome if attempt.proof == "needs_review" => {
                Cell::styled(CAUTION, format!("{outcome}, needs review"))
            }
            outcome => outcome.replace('_', " ").into(),
        },
        checks,
        attempt.files_changed.to_string().into(),
        lines.map_or_else(nothing, Cell::from),
        abbreviated_count(attempt.tokens).into(),
        if attempt.is_extrapolated {
            format!("${} (estimate)", format_dollars(attempt.micro_usd.next_multiple_of(1000))).into()
        } else if attempt.is_unpriced {
            "unknown".into()
        } else {
            format!("${}", format_dollars(attempt.micro_usd.next_multiple_of(1000))).into()
        },
        if attempt.chosen { Cell::styled(GOOD, "yes") } else { nothing() },
    ]
}
