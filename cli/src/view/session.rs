//! Prints sessions as a table or as JSON.
//!
//! Text that comes from a coding agent is untrusted, so it is filtered before it reaches the terminal.

use serde::Serialize;
use stratavore_adapter::Mode;
use stratavore_journal::progress::format_size;
use stratavore_proto::SessionState;
use stratavore_proto::v1::{Ranking, Session};

use super::change::{self, ProgressJson};
use super::json::{self, Object, non_empty};
use super::preview::{self, PreviewJson};
use super::result::{self, ResultJson};
use super::start::Beginning;
use super::style::{BAD, CAUTION, GOOD, PLAIN, QUIET};
use super::table::{Cell, Table, format_fields};
use super::time;
use super::work::{self, WorkJson};
use crate::args::Output;
use crate::errors::Result;
use crate::filter::{LogFilter, one_line};
use crate::session::content::TranscriptMessage;
use crate::session::{latest_report, session_launch_settings};

const SHORT_ID_CHARS: usize = 8;

/// The JSON form of a session, in which `null` means unknown or absent.
#[derive(Debug, Serialize)]
pub(crate) struct SessionJson {
    id: String,
    name: String,
    project: String,
    agent: String,
    state: String,
    detail: Option<String>,
    until: Option<String>,
    runner: Option<String>,
    live: bool,
    host: Option<String>,
    command: Option<Vec<String>>,
    mode: Option<&'static str>,
    prompt: Option<String>,
    /// What it was first asked to do, cut to 4 KiB.
    request: Option<String>,
    result: Option<ResultJson>,
    preview: Option<PreviewJson>,
    /// The id that the coding agent itself gave the conversation.
    own_id: Option<String>,
    title: Option<String>,
    model: Option<String>,
    turns: u32,
    last_sentence: Option<String>,
    files_changed: u32,
    tokens: TokensJson,
    /// Apart from subscriptions.
    cost_micro_usd: Option<u64>,
    waiting_messages: u32,
    missing: Option<String>,
    checkpoint: Option<CheckpointJson>,
    problem: Option<String>,
    /// Says which edits only the session's host has, because checkpoints leave them out.
    #[serde(skip_serializing_if = "Option::is_none")]
    withheld: Option<String>,
    /// The path of the tree on the session's host.
    tree: Option<String>,
    port: Option<u32>,
    /// Whether the cluster keeps files outside the checkpoints, which `stratavore salvage` lists.
    kept_apart: bool,
    /// Whether the runner has ended and the host has saved all of the session's data.
    closed: bool,
    parent: Option<ParentJson>,
    excerpt: Option<String>,
    created_by: String,
    /// The runner that started this session, if no person did.
    parent_runner: Option<String>,
    /// Other sessions whose budgets are also charged for what this session spends.
    ancestors: Vec<String>,
    created_at: Option<String>,
    active_at: Option<String>,
    #[serde(flatten)]
    beginning: Beginning,
    #[serde(flatten)]
    work: WorkJson,
    #[serde(flatten)]
    progress: ProgressJson,
}

#[derive(Debug, Serialize)]
struct TokensJson {
    input: u64,
    output: u64,
    cache: u64,
}

#[derive(Debug, Serialize)]
struct CheckpointJson {
    commit: String,
    turn: u32,
    bytes: u64,
    taken_at: Option<String>,
    /// The files that the checkpoint does not contain.
    left_out: Vec<String>,
}

/// The session from which this one was copied.
#[derive(Debug, Serialize)]
struct ParentJson {
    id: String,
    turn: Option<u32>,
}

impl From<&Session> for SessionJson {
    fn from(session: &Session) -> Self {
        let (session_spec, report) = (session_launch_settings(session), latest_report(session));
        let timestamp = |ms: u64| time::format_rfc3339(ms.try_into().unwrap_or(0));
        // `origin.scope` names what the session was copied from: either another session (its parent) or files that a user
        // uploaded. It is a UUID only in the first case.
        let parent = session_spec.origin.filter(|origin| origin.scope.parse::<uuid::Uuid>().is_ok());
        let checkpoint = non_empty(&report.checkpoint).map(|commit| CheckpointJson {
            commit,
            turn: report.checkpoint_turn,
            bytes: report.checkpoint_bytes,
            taken_at: timestamp(report.checkpoint_at_ms),
            left_out: report.left_out,
        });
        Self {
            id: session.id.clone(),
            name: session.name.clone(),
            project: session.project.clone(),
            agent: session_spec.agent,
            state: session.state.clone(),
            detail: non_empty(&state_detail(session)),
            until: timestamp(report.until_ms),
            runner: non_empty(&session.runner),
            live: session.live,
            host: non_empty(&session.host),
            command: session.spec.as_ref().map(|spec| spec.command.clone()),
            mode: session
                .spec
                .as_ref()
                .map(|spec| if report.task { Mode::Task } else { stratavore_launch::mode_of(spec) }.name()),
            prompt: non_empty(&session_spec.prompt),
            request: session.request.clone(),
            result: session.result.as_ref().map(ResultJson::from),
            preview: session.preview.as_ref().map(PreviewJson::from),
            own_id: non_empty(&report.own_id),
            title: non_empty(&report.title),
            model: non_empty(&report.model),
            turns: report.turns,
            last_sentence: non_empty(&report.last_sentence),
            files_changed: report.files_changed,
            tokens: TokensJson {
                input: report.input_tokens,
                output: report.output_tokens,
                cache: report.cache_tokens,
            },
            cost_micro_usd: super::session_cost::known(session),
            waiting_messages: session.waiting_messages,
            missing: non_empty(&report.missing),
            checkpoint,
            problem: non_empty(&report.problem),
            withheld: non_empty(&session.withheld),
            tree: non_empty(&report.tree),
            port: (session.live && report.port != 0).then_some(report.port),
            kept_apart: report.apart,
            closed: report.closed && !session.live,
            parent: parent.map(|origin| ParentJson { id: origin.scope, turn: origin.turn }),
            excerpt: non_empty(&session.excerpt),
            created_by: session.created_by.clone(),
            parent_runner: non_empty(&session.parent_runner),
            ancestors: session.ancestors.clone(),
            created_at: time::format_rfc3339(session.created_at_unix_ms),
            active_at: time::format_rfc3339(session.active_at_unix_ms),
            beginning: Beginning::new(session.spec.as_ref(), report.start),
            work: session.into(),
            progress: session.into(),
        }
    }
}

/// The part of [`SessionJson`] that the tools of `stratavore mcp` return.
#[derive(Debug, Serialize)]
pub(crate) struct BriefSessionJson {
    id: String,
    name: String,
    project: String,
    agent: String,
    state: String,
    detail: Option<String>,
    title: Option<String>,
    last_sentence: Option<String>,
    turns: u32,
    files_changed: u32,
    tokens: TokensJson,
    created_by: String,
    parent_runner: Option<String>,
    result: Option<ResultJson>,
    #[serde(flatten)]
    progress: ProgressJson,
}

impl From<&Session> for BriefSessionJson {
    fn from(session: &Session) -> Self {
        let all = SessionJson::from(session);
        Self {
            id: all.id,
            name: all.name,
            project: all.project,
            agent: all.agent,
            state: all.state,
            detail: all.detail,
            title: all.title,
            last_sentence: all.last_sentence,
            turns: all.turns,
            files_changed: all.files_changed,
            tokens: all.tokens,
            created_by: all.created_by,
            parent_runner: all.parent_runner,
            result: all.result,
            progress: all.progress,
        }
    }
}

/// The outcome of writing a session's files to a directory.
#[derive(Debug, Serialize)]
pub(crate) struct ExportedDirectoryJson {
    pub(crate) session: String,
    pub(crate) directory: String,
}

pub(crate) fn print(output: Output, sessions: &[Session]) -> Result<()> {
    super::print_list(output, "SessionList", sessions.iter().map(SessionJson::from).collect(), || {
        let has_work = sessions.iter().any(|session| !work::brief(session).is_empty());
        let mut headers = vec![
            "NAME", "ID", "STATE", "HOST", "ACTIVE", "TURNS", "FILES", "TOKENS", "PROJECT", "AGENT", "MODEL",
            "BY",
        ];
        let has_cost = sessions.iter().any(|session| session.cost_micro_usd.is_some_and(|cost| cost > 0));
        headers.extend(has_cost.then_some("COST"));
        headers.extend(has_work.then_some("WORK").into_iter().chain(["LAST"]));
        let mut table = Table::new(&headers)
            .optional_columns(if has_work || has_cost { &["ID", "TURNS", "TOKENS", "FILES"] } else { &[] })
            .with_wide_only_columns(&["PROJECT", "AGENT", "MODEL", "BY"]);
        for session in sessions {
            let report = latest_report(session);
            let tokens =
                report.input_tokens.saturating_add(report.output_tokens).saturating_add(report.cache_tokens);
            let mut row = vec![
                session.name.as_str().into(),
                short_id(session).into(),
                state_cell(session),
                non_empty(&session.host).map_or_else(|| Cell::styled(QUIET, "-"), Cell::from),
                time::format_age(session.active_at_unix_ms).into(),
                report.turns.to_string().into(),
                report.files_changed.to_string().into(),
                abbreviated_count(tokens).into(),
                session.project.as_str().into(),
                session_launch_settings(session).agent.into(),
                non_empty(&report.model).map_or_else(|| Cell::styled(QUIET, "-"), Cell::from),
                session.created_by.as_str().into(),
            ];
            row.extend(has_cost.then(|| super::session_cost::cell(session).into()));
            row.extend(has_work.then(|| {
                non_empty(&work::brief(session)).map_or_else(|| Cell::styled(QUIET, "-"), Cell::from)
            }));
            row.push(status_line(session).into());
            table.add_row(row);
        }
        table
    })
}

#[derive(Debug, Serialize)]
struct SimilarSessionJson {
    #[serde(flatten)]
    session: SessionJson,
    similarity_percent: u32,
    /// `words` or `meaning`.
    similar_by: String,
}

/// Prints similar sessions in the given order. The table shows what each is about, not what it did last.
pub(crate) fn print_similar(output: Output, sessions: &[Session], ranking: &Ranking) -> Result<()> {
    let percent = |session: &Session| ranking.percent.get(&session.id).copied().unwrap_or(0);
    let to_json = |session: &Session| SimilarSessionJson {
        session: session.into(),
        similarity_percent: percent(session),
        similar_by: ranking.by.clone(),
    };
    super::print_list(output, "SessionList", sessions.iter().map(to_json).collect(), || {
        let mut table = Table::new(&["NAME", "ID", "SIMILAR", "STATE", "ACTIVE", "PROJECT", "TITLE"])
            .with_wide_only_columns(&["PROJECT"]);
        for session in sessions {
            table.add_row(vec![
                session.name.as_str().into(),
                short_id(session).into(),
                format!("{}%", percent(session)).into(),
                state_cell(session),
                time::format_age(session.active_at_unix_ms).into(),
                session.project.as_str().into(),
                non_empty(&latest_report(session).title).unwrap_or_else(|| status_line(session)).into(),
            ]);
        }
        table
    })
}

/// Returns a prefix of the session's id that is long enough to identify it.
pub(crate) fn short_id(session: &Session) -> &str {
    session.id.get(..SHORT_ID_CHARS).unwrap_or(&session.id)
}

/// Returns the most important line about the session. The table shows it in the column `LAST`.
pub(crate) fn status_line(session: &Session) -> String {
    let report = latest_report(session);
    // `excerpt` is the text that matched a search, and `problem` says why the session cannot be saved at the moment.
    let undelivered = match session.waiting_messages {
        count @ 1.. if !session.live => format!("messages that wait for a resume: {count}"),
        _ => String::new(),
    };
    [
        session.excerpt.clone(),
        work::why_stuck(session),
        state_detail(session),
        report.problem,
        undelivered,
        report.missing,
        session.withheld.clone(),
        obstacle(session),
        report.last_sentence,
        report.title,
    ]
    .into_iter()
    .find(|text| !text.is_empty())
    .unwrap_or_default()
}

/// The reason for its stage, if that says more than its last sentence.
fn obstacle(session: &Session) -> String {
    let is_held_up = matches!(session.stage.as_str(), "working" | "needs_you")
        || matches!(change::reason_kind(session), "stopped" | "rejected");
    if is_held_up { change::reason_text(session) } else { String::new() }
}

/// Explains the state: what the session waits for, why it failed, or when it continues. Empty if there is nothing to explain.
fn state_detail(session: &Session) -> String {
    if let Some(wait) = &session.wait {
        return wait.clone();
    }
    let report = latest_report(session);
    match session.state() {
        SessionState::Waiting | SessionState::Parked | SessionState::Failed => report.detail,
        SessionState::Resting if change::reason_kind(session) == "needs_answer" => {
            change::reason_text(session)
        }
        SessionState::Starting if !session.unsaved_on.is_empty() => report.detail,
        SessionState::Pending if !session.waits_for.is_empty() => report.detail,
        SessionState::Throttled if report.until_ms != 0 => {
            let until = report.until_ms.try_into().unwrap_or(0);
            format!(
                "until {}, resumes in {}",
                time::format_rfc3339(until).unwrap_or_default(),
                time::format_time_until(until)
            )
        }
        _ if report.problem.is_empty() => report.start.map(|start| start.waits_for).unwrap_or_default(),
        _ => String::new(),
    }
}

fn state_cell(session: &Session) -> Cell {
    let style = match session.state() {
        SessionState::Working | SessionState::Running => GOOD,
        SessionState::Waiting
        | SessionState::Parked
        | SessionState::Paused
        | SessionState::Throttled
        | SessionState::Pending
        | SessionState::Starting => CAUTION,
        SessionState::Failed | SessionState::Lost => BAD,
        SessionState::Idle => PLAIN,
        _ => QUIET,
    };
    Cell::styled(style, &session.state)
}

pub(super) fn abbreviated_count(n: u64) -> String {
    match n {
        0..10_000 => n.to_string(),
        10_000..10_000_000 => format!("{}k", n / 1000),
        _ => format!("{}M", n / 1_000_000),
    }
}

/// Formats all details of a session, one field on each line.
pub(crate) fn details_text(session: &Session) -> String {
    let report = latest_report(session);
    let text_if = |condition: bool, text: String| if condition { text } else { String::new() };
    let checkpoint_age = time::format_age(report.checkpoint_at_ms.try_into().unwrap_or(0));
    let checkpoint = format!(
        "after turn {}, {checkpoint_age} ago, {}",
        report.checkpoint_turn,
        format_size(report.checkpoint_bytes)
    );
    let rows = [
        ("name", session.name.clone()),
        ("id", session.id.clone()),
        ("project", session.project.clone()),
        ("agent", session_launch_settings(session).agent),
        ("model", report.model),
        ("title", report.title),
        ("state", session.state.clone()),
        ("stage", change::stage_text(session)),
        ("detail", state_detail(session)),
        ("problem", report.problem),
        ("unsaved", session.withheld.clone()),
        ("missing", report.missing),
        ("messages", text_if(session.waiting_messages > 0, format!("{} waiting", session.waiting_messages))),
        ("runner", session.runner.clone()),
        ("host", session.host.clone()),
        // The path of the tree on that host.
        ("tree", report.tree),
        // A session has ten consecutive ports, starting at `port`.
        (
            "ports",
            text_if(
                session.live && report.port != 0,
                format!("{} to {}", report.port, report.port.saturating_add(9)),
            ),
        ),
        ("turns", report.turns.to_string()),
        (
            "tokens",
            format!(
                "{} in, {} out, {} cached",
                report.input_tokens, report.output_tokens, report.cache_tokens
            ),
        ),
        ("files changed", report.files_changed.to_string()),
        ("checkpoint", text_if(!report.checkpoint.is_empty(), checkpoint)),
        ("left out", report.left_out.join(", ")),
        // `apart` is true if the cluster keeps extra files outside the session's checkpoints. Such files arise in two ways. A
        // disconnected host can write files after the session has continued elsewhere. And `stratavore rewind` saves the tree
        // before it restores an earlier checkpoint. The row shows the command that lists the extra files.
        ("kept apart", text_if(report.apart, format!("stratavore salvage list {}", session.name))),
        ("last", report.last_sentence),
        (
            "created",
            format!("{} ago by {}", time::format_age(session.created_at_unix_ms), session.created_by),
        ),
    ];
    format_fields(
        &rows
            .into_iter()
            .chain(result::rows(session, &[]))
            .chain(change::rows(session))
            .chain(preview::rows(session))
            .chain(work::rows(session))
            .chain(Beginning::new(session.spec.as_ref(), report.start).rows())
            .filter(|(_, text)| !text.is_empty())
            .map(|(name, text)| (name, text.into()))
            .collect::<Vec<_>>(),
    ) + &session.result.as_ref().map(super::assessment::outputs).unwrap_or_default()
        + &result::answer_text(session).unwrap_or_default()
}

/// Formats a conversation for reading. `with_turn_headings` puts a heading before each turn.
pub(crate) fn format_transcript(messages: &[TranscriptMessage], with_turn_headings: bool) -> String {
    let (mut text, mut turn) = (String::new(), 0);
    for message in messages {
        if std::mem::replace(&mut turn, message.turn) != message.turn && with_turn_headings {
            text += &format!("\nturn {turn}\n");
        }
        text += &format!(
            "{:>8}  {}\n",
            one_line(&message.role),
            sanitized(message.text.trim().as_bytes()).trim_end().replace('\n', "\n          ")
        );
    }
    text
}

/// The text without terminal control sequences.
pub(crate) fn sanitized(text: &[u8]) -> String {
    let keep_colours = false;
    let (mut filter, mut out) = (LogFilter::new(keep_colours), Vec::new());
    filter.push(text, &mut out);
    filter.finish(&mut out);
    String::from_utf8_lossy(&out).into_owned()
}

/// Prints the outcome of a command: `sentence` as text, or `fields` as a JSON object of the given kind.
pub(crate) fn print_outcome(
    output: Output,
    kind: &'static str,
    sentence: &str,
    fields: impl Serialize,
) -> Result<()> {
    match output {
        Output::Table => super::print(&(one_line(sentence) + "\n")),
        Output::Json => json::print(&Object::new(kind, fields)),
    }
}
