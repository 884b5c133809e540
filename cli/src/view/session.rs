//! Sessions, as table and as JSON. Text from an agent is untrusted.

use serde::Serialize;
use serde_json::{Value, json};
use stratavore_journal::progress::bytes;
use stratavore_proto::v1::Session;

use super::json::{self, Object, known};
use super::style::{BAD, CAUTION, GOOD, PLAIN, QUIET};
use super::table::{Cell, Table, fields};
use super::time;
use crate::args::Output;
use crate::errors::Result;
use crate::filter::{LogFilter, one_line};
use crate::session::content::TranscriptMessage;
use crate::session::{spec, summary};

const SHORT_ID: usize = 8;

/// The JSON shape of a session; `null` means not known, or none.
pub(crate) fn to_json(session: &Session) -> Value {
    let (wanted, told) = (spec(session), summary(session));
    let at = |ms: u64| time::rfc3339(ms.try_into().unwrap_or(0));
    let parent = wanted.origin.filter(|origin| origin.scope.parse::<uuid::Uuid>().is_ok());
    let tokens =
        json!({"input": told.input_tokens, "output": told.output_tokens, "cache": told.cache_tokens});
    let checkpoint = known(&told.checkpoint).map(|commit| {
        json!({"commit": commit, "turn": told.checkpoint_turn, "bytes": told.checkpoint_bytes,
            "taken_at": at(told.checkpoint_at_ms), "left_out": told.left_out})
    });
    json!({
        "id": session.id, "name": session.name, "project": session.project, "agent": wanted.agent,
        "state": session.state, "detail": known(&detail(session)), "until": at(told.until_ms),
        "runner": known(&session.runner), "live": session.live, "host": known(&session.host),
        "command": session.spec.as_ref().map(|spec| &spec.command), "own_id": known(&told.own_id),
        "title": known(&told.title), "model": known(&told.model), "turns": told.turns,
        "last_sentence": known(&told.last_sentence), "files_changed": told.files_changed, "tokens": tokens,
        "checkpoint": checkpoint, "problem": known(&told.problem), "tree": known(&told.tree),
        "port": (session.live && told.port != 0).then_some(told.port), "kept_apart": told.apart,
        "closed": told.closed && !session.live,
        "parent": parent.map(|origin| json!({"id": origin.scope, "turn": origin.turn})),
        "excerpt": known(&session.excerpt), "created_by": session.created_by,
        "parent_runner": known(&session.parent_runner), "ancestors": session.ancestors,
        "created_at": time::rfc3339(session.created_at_unix_ms), "active_at": time::rfc3339(session.active_at_unix_ms),
    })
}

pub(crate) fn print(output: Output, sessions: &[Session]) -> Result<()> {
    super::list(output, "SessionList", sessions.iter().map(to_json).collect(), || {
        let mut table = Table::new(&[
            "NAME", "ID", "STATE", "HOST", "ACTIVE", "TURNS", "FILES", "TOKENS", "PROJECT", "AGENT", "MODEL",
            "BY", "LAST",
        ])
        .wide(&["PROJECT", "AGENT", "MODEL", "BY"]);
        for session in sessions {
            let told = summary(session);
            let tokens =
                told.input_tokens.saturating_add(told.output_tokens).saturating_add(told.cache_tokens);
            table.row(vec![
                session.name.as_str().into(),
                short(session).into(),
                state(session),
                known(&session.host).map_or_else(|| Cell::styled(QUIET, "-"), Cell::from),
                time::age(session.active_at_unix_ms).into(),
                told.turns.to_string().into(),
                told.files_changed.to_string().into(),
                count(tokens).into(),
                session.project.as_str().into(),
                spec(session).agent.into(),
                known(&told.model).map_or_else(|| Cell::styled(QUIET, "-"), Cell::from),
                session.created_by.as_str().into(),
                last(session).into(),
            ]);
        }
        table
    })
}

/// Enough of its id to name it.
pub(crate) fn short(session: &Session) -> &str {
    session.id.get(..SHORT_ID).unwrap_or(&session.id)
}

/// The most important line to show about it.
pub(crate) fn last(session: &Session) -> String {
    let told = summary(session);
    [session.excerpt.clone(), detail(session), told.problem, told.last_sentence, told.title]
        .into_iter()
        .find(|text| !text.is_empty())
        .unwrap_or_default()
}

fn detail(session: &Session) -> String {
    let told = summary(session);
    match session.state.as_str() {
        "waiting" | "parked" | "failed" => told.detail,
        "throttled" if told.until_ms != 0 => {
            let until = told.until_ms.try_into().unwrap_or(0);
            format!("until {}, goes on in {}", time::rfc3339(until).unwrap_or_default(), time::until(until))
        }
        _ => String::new(),
    }
}

fn state(session: &Session) -> Cell {
    let style = match session.state.as_str() {
        "working" | "running" => GOOD,
        "waiting" | "parked" | "throttled" | "pending" | "starting" => CAUTION,
        "failed" | "lost" => BAD,
        "idle" => PLAIN,
        _ => QUIET,
    };
    Cell::styled(style, &session.state)
}

fn count(n: u64) -> String {
    match n {
        0..10_000 => n.to_string(),
        10_000..10_000_000 => format!("{}k", n / 1000),
        _ => format!("{}M", n / 1_000_000),
    }
}

/// Everything of the row, for people.
pub(crate) fn described(session: &Session) -> String {
    let told = summary(session);
    let only = |is: bool, text: String| if is { text } else { String::new() };
    let taken = time::age(told.checkpoint_at_ms.try_into().unwrap_or(0));
    let checkpoint =
        format!("after turn {}, {taken} ago, {}", told.checkpoint_turn, bytes(told.checkpoint_bytes));
    let rows = [
        ("name", session.name.clone()),
        ("id", session.id.clone()),
        ("project", session.project.clone()),
        ("agent", spec(session).agent),
        ("model", told.model),
        ("title", told.title),
        ("state", session.state.clone()),
        ("detail", detail(session)),
        ("problem", told.problem),
        ("runner", session.runner.clone()),
        ("host", session.host.clone()),
        ("tree", told.tree),
        (
            "ports",
            only(session.live && told.port != 0, format!("{} to {}", told.port, told.port.saturating_add(9))),
        ),
        ("turns", told.turns.to_string()),
        (
            "tokens",
            format!("{} in, {} out, {} cached", told.input_tokens, told.output_tokens, told.cache_tokens),
        ),
        ("files changed", told.files_changed.to_string()),
        ("checkpoint", only(!told.checkpoint.is_empty(), checkpoint)),
        ("left out", told.left_out.join(", ")),
        ("kept apart", only(told.apart, format!("stratavore salvage list {}", session.name))),
        ("last", told.last_sentence),
        ("created", format!("{} ago by {}", time::age(session.created_at_unix_ms), session.created_by)),
    ];
    fields(
        &rows
            .into_iter()
            .filter(|(_, text)| !text.is_empty())
            .map(|(name, text)| (name, text.into()))
            .collect::<Vec<_>>(),
    )
}

/// A conversation to read.
pub(crate) fn transcript(said: &[TranscriptMessage], with_turns: bool) -> String {
    let (mut text, mut turn) = (String::new(), 0);
    for said in said {
        if std::mem::replace(&mut turn, said.turn) != said.turn && with_turns {
            text += &format!("\nturn {turn}\n");
        }
        text += &format!(
            "{:>8}  {}\n",
            one_line(&said.role),
            sanitized(said.text.trim().as_bytes()).trim_end().replace('\n', "\n          ")
        );
    }
    text
}

/// The text without terminal control sequences.
pub(crate) fn sanitized(text: &[u8]) -> String {
    let (mut filter, mut out) = (LogFilter::new(false), Vec::new());
    filter.push(text, &mut out);
    filter.finish(&mut out);
    String::from_utf8_lossy(&out).into_owned()
}

/// The outcome of a command: a sentence, or an object of that kind.
pub(crate) fn outcome(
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
