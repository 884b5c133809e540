//! Shows the summary of a session's whole change, and the cluster's advice about what to do next.

use serde::Serialize;
use stratavore_proto::v1::{NextAction, Session, SessionChange, StatusReason, Warning};
use stratavore_proto::{CheckStatus, with_warnings};

use super::json::non_empty;
use super::work::ChecksJson;
use crate::suggested_commands::adapt_suggestions;

/// The fields that a session's JSON has for its change.
#[derive(Debug, Serialize)]
pub(super) struct ProgressJson {
    change: Option<ChangeJson>,
    stage: Option<String>,
    status_reason: Option<ReasonJson>,
    next: Vec<NextJson>,
}

#[derive(Debug, Serialize)]
struct ReasonJson {
    kind: String,
    text: String,
}

#[derive(Debug, Serialize)]
struct ChangeJson {
    tree: Option<String>,
    base: Option<String>,
    branch: Option<String>,
    title: Option<String>,
    description: Option<String>,
    description_is_cut: bool,
    checks: String,
    report: Option<ChecksJson>,
    warnings: Vec<WarningJson>,
    has_gap: bool,
    is_accepted: bool,
}

#[derive(Debug, Serialize)]
struct WarningJson {
    id: String,
    kind: String,
    text: String,
}

#[derive(Debug, Serialize)]
pub(super) struct NextJson {
    kind: String,
    command: String,
}

impl From<&Session> for ProgressJson {
    fn from(session: &Session) -> Self {
        Self {
            change: session.change.as_deref().cloned().map(ChangeJson::from),
            stage: non_empty(&session.stage),
            status_reason: session
                .status_reason
                .clone()
                .map(|StatusReason { kind, text }| ReasonJson { kind, text }),
            next: session.next.iter().map(NextJson::from).collect(),
        }
    }
}

impl From<SessionChange> for ChangeJson {
    fn from(change: SessionChange) -> Self {
        let warning = |Warning { id, kind, text }| WarningJson { id, kind, text };
        Self {
            tree: non_empty(&change.tree),
            base: change.base,
            branch: change.branch,
            title: change.title,
            description: change.description,
            description_is_cut: change.description_is_cut,
            checks: change.checks,
            report: change.report.map(ChecksJson::from),
            warnings: change.warnings.into_iter().map(warning).collect(),
            has_gap: change.has_gap,
            is_accepted: change.is_accepted,
        }
    }
}

impl From<&NextAction> for NextJson {
    fn from(action: &NextAction) -> Self {
        Self { kind: action.kind.clone(), command: action.command.clone() }
    }
}

/// The kind of the reason for the session's stage. Empty if it simply works.
pub(crate) fn reason_kind(session: &Session) -> &str {
    session.status_reason.as_ref().map_or("", |reason| &reason.kind)
}

/// The words for that reason.
pub(crate) fn reason_text(session: &Session) -> String {
    session.status_reason.as_ref().map(|reason| adapt_suggestions(&reason.text)).unwrap_or_default()
}

/// Such as `needs_you (budget)`.
pub(crate) fn stage_text(session: &Session) -> String {
    match reason_kind(session) {
        "" => session.stage.clone(),
        kind => format!("{} ({kind})", session.stage),
    }
}

pub(crate) fn check_status(session: &Session) -> CheckStatus {
    session.change.as_deref().map(SessionChange::check_status).unwrap_or_default()
}

pub(crate) fn warnings(session: &Session) -> &[Warning] {
    session.change.as_ref().map_or(&[], |change| &change.warnings)
}

/// How far the session's success is proven. Empty unless it is a task that has succeeded.
pub(crate) fn proof_level(session: &Session) -> &str {
    session.result.as_ref().and_then(|result| result.proof.as_ref()).map_or("", |proof| &proof.level)
}

/// What follows an outcome, or the state of a session without one.
pub(super) fn caveats(session: &Session) -> String {
    match session.result.as_ref().and_then(|result| result.proof.as_ref()) {
        Some(proof) => proof.after_outcome(),
        None => with_warnings(warnings(session).len()),
    }
}

/// Why no result of the checks is shown for the newest files.
pub(super) fn missing_checks(session: &Session) -> Option<&'static str> {
    match check_status(session) {
        CheckStatus::Outdated => {
            Some("outdated: the files, the checks or the base have changed since they ran")
        }
        CheckStatus::Missing if !session.live => Some("not run on these files"),
        _ => None,
    }
}

pub(super) fn warning_rows(session: &Session) -> impl Iterator<Item = (&'static str, String)> {
    warnings(session).iter().map(|warning| ("warning", warning.text.clone()))
}

/// The rows of `sessions show`. Some are empty.
pub(super) fn rows(session: &Session) -> Vec<(&'static str, String)> {
    let change = session.change.as_deref().cloned().unwrap_or_default();
    let gap = if change.has_gap { "unknown for the turns that an earlier release ran" } else { "" };
    vec![
        ("request", session.request.as_deref().map(first_words).unwrap_or_default()),
        ("change", change.title.unwrap_or_default()),
        ("target", change.branch.unwrap_or_default()),
        ("base", change.base.map(|commit| format!("commit {commit:.10}")).unwrap_or_default()),
        ("head", non_empty(&change.tree).map(|tree| format!("tree {tree:.10}")).unwrap_or_default()),
        ("warnings", gap.into()),
    ]
}

/// The beginning of a text, for one row.
fn first_words(text: &str) -> String {
    const CHARS_MAX: usize = 200;
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    match words.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", &words[..end]),
        None => words,
    }
}

/// The commands that the cluster advises, without those of the kinds in `omitted`.
pub(crate) fn next_commands(session: &Session, omitted: &[&str]) -> Vec<String> {
    let advised = session.next.iter().filter(|action| !omitted.contains(&action.kind.as_str()));
    advised.map(|action| adapt_suggestions(&action.command)).collect()
}
