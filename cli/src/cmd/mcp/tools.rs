//! Implements the tools of `stratavore mcp`, with which a coding agent starts, messages, reads and stops other sessions. A turn is one
//! message to a session and all the work that follows from it. A checkpoint is a saved state of a session's files.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stratavore_proto::v1::{ListSessionsRequest, Session};

use super::catalog::{WAIT_SECONDS, WAIT_SECONDS_MAX};
use crate::app::App;
use crate::cmd::chat::{self, FIRST_MESSAGE_BYTES_MAX, Turn};
use crate::errors::{Exit, Failure, Result};
use crate::session::content::{self, Content, TranscriptMessage};
use crate::session::tree::TempVault;
use crate::{session, view};

/// The maximum size of an answer, a conversation or a patch in a result. More would fill the calling model's context window.
const TEXT_BYTES_MAX: usize = 32 * 1024;
/// The bounds of the poll interval while a tool waits for a session.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(1);
/// The fields of `sessions -o json` that the tools return for a session.
const FIELDS: [&str; 13] = [
    "id",
    "name",
    "project",
    "agent",
    "state",
    "detail",
    "title",
    "last_sentence",
    "turns",
    "files_changed",
    "tokens",
    "created_by",
    "parent_runner",
];

/// The files that a new session starts with: a copy of the project's directory, a copy of the caller's directory, or none.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Files {
    Project,
    Here,
    Empty,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StartArguments {
    prompt: String,
    project: Option<String>,
    name: Option<String>,
    files: Option<Files>,
    agent: Option<String>,
    model: Option<String>,
    token_limit: Option<u64>,
    wait_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AskArguments {
    session: String,
    message: String,
    wait_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WaitArguments {
    session: String,
    wait_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadArguments {
    session: String,
    last: Option<usize>,
    diff: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListArguments {
    project: Option<String>,
    state: Option<String>,
    search: Option<String>,
    limit: Option<usize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StopArguments {
    session: String,
}

/// A turn whose end has not been reported to the caller yet.
#[derive(Default)]
struct PendingTurn {
    turn: Turn,
    /// The blocker that was last reported to the caller. A blocker is what keeps the session from working, such as an open question.
    /// Each blocker ends a wait early only once.
    reported_blocker: String,
}

pub(super) struct Tools<'a> {
    app: &'a App,
    /// The project for calls that name none.
    project: Option<String>,
    /// The pending turn of each session, keyed by session id.
    pending: RefCell<BTreeMap<String, PendingTurn>>,
}

impl<'a> Tools<'a> {
    pub(super) fn new(app: &'a App, project: Option<String>) -> Self {
        Self { app, project, pending: RefCell::default() }
    }

    pub(super) async fn call(&self, name: &str, arguments: Value) -> Result<Value> {
        match name {
            "start_session" => Box::pin(self.start(parse(arguments)?)).await,
            "ask_session" => Box::pin(self.ask(parse(arguments)?)).await,
            "wait_for_session" => {
                let WaitArguments { session, wait_seconds } = parse(arguments)?;
                Box::pin(self.wait(session::get(self.app, &session).await?, wait_seconds)).await
            }
            "read_session" => Box::pin(self.read(parse(arguments)?)).await,
            "list_sessions" => Box::pin(self.list(parse(arguments)?)).await,
            "stop_session" => Box::pin(self.stop(parse(arguments)?)).await,
            _ => Err(Failure::usage("there is no such tool")),
        }
    }

    async fn start(&self, arguments: StartArguments) -> Result<Value> {
        check_message(&arguments.prompt)?;
        let project = arguments.project.or_else(|| self.project.clone()).ok_or_else(|| {
            Failure::usage("cannot start a session").cause("no project is named").next("give `project`")
        })?;
        let files = match arguments.files.unwrap_or(Files::Project) {
            Files::Project => "--workspace=worktree",
            Files::Here => "--from=.",
            Files::Empty => "--workspace=scratch",
        };
        let limit = arguments.token_limit.map(|limit| limit.to_string());
        let value_options = [
            ("name", arguments.name),
            ("agent", arguments.agent),
            ("model", arguments.model),
            ("token-limit", limit),
        ];
        let value_options =
            value_options.into_iter().filter_map(|(option, value)| Some(format!("--{option}={}", value?)));
        let options: Vec<_> = value_options.chain([files.into(), "--no-queue".into()]).collect();
        let started =
            Box::pin(chat::start(self.app, chat::launch_args(&project, &options)?, &arguments.prompt)).await;
        let session = started.map_err(with_tool_advice)?;
        // The prompt begins the first turn, which comes after those of an empty session.
        self.track_turn(&session, Turn::after(&Session::default(), &arguments.prompt));
        Box::pin(self.wait_after_sending(session, arguments.wait_seconds.or(Some(0)))).await
    }

    async fn ask(&self, arguments: AskArguments) -> Result<Value> {
        check_message(&arguments.message)?;
        let (mut session, began) = (session::get(self.app, &arguments.session).await?, Instant::now());
        // After the `stratavore-agent` process on a host restarts, it reports an idle session as `running` until it has inspected it.
        while session.state == "running"
            && session::kind(&session) != stratavore_adapter::Kind::Command
            && began.elapsed().as_secs() < arguments.wait_seconds.unwrap_or(WAIT_SECONDS).min(WAIT_SECONDS)
        {
            tokio::time::sleep(POLL_MIN).await;
            session = session::get(self.app, &session.id).await?;
        }
        if chat::is_busy(&session) || !self.is_turn_over(&session) {
            let cause = format!("its last turn is not over; it is {}", session.state);
            return Err(Failure::new(Exit::Conflict, format!("cannot ask {} now", session.name))
                .cause(cause)
                .next("call wait_for_session first; only a person answers its questions"));
        }
        let no_queue = true;
        let turn = Box::pin(chat::send_message(self.app, &session, &arguments.message, no_queue))
            .await
            .map_err(with_tool_advice)?;
        self.track_turn(&session, turn);
        let session = Box::pin(chat::get_with_retries(self.app, &session.id)).await?;
        Box::pin(self.wait_after_sending(session, arguments.wait_seconds)).await
    }

    /// Like [`Self::wait`], but reports an outage of the cluster as `done: false`. The message has been delivered, and an error would
    /// make the caller send it again.
    async fn wait_after_sending(&self, session: Session, seconds: Option<u64>) -> Result<Value> {
        let unfinished = json!({"session": session_json(&session), "done": false, "answer": null});
        match Box::pin(self.wait(session, seconds)).await {
            Err(failure) if chat::is_transient(&failure) => Ok(unfinished),
            result => result,
        }
    }

    fn track_turn(&self, session: &Session, turn: Turn) {
        self.pending.borrow_mut().insert(session.id.clone(), PendingTurn { turn, ..PendingTurn::default() });
    }

    fn is_turn_over(&self, session: &Session) -> bool {
        self.pending.borrow_mut().entry(session.id.clone()).or_default().turn.is_over(session, Instant::now())
    }

    /// Whether the session has a blocker that the caller has not been told about: it waits for a person, or it is parked, which means
    /// suspended for lack of budget or capacity.
    fn is_newly_blocked(&self, session: &Session) -> bool {
        let is_blocked = matches!(session.state.as_str(), "waiting" | "parked");
        let blocker = if is_blocked {
            session.state.clone() + &session::summary(session).detail
        } else {
            String::new()
        };
        let mut pending = self.pending.borrow_mut();
        let reported = &mut pending.entry(session.id.clone()).or_default().reported_blocker;
        let before = std::mem::replace(reported, blocker.clone());
        is_blocked && before != blocker
    }

    /// Waits until the session's turn is over, the session is newly blocked, or the time has run out.
    async fn wait(&self, mut session: Session, seconds: Option<u64>) -> Result<Value> {
        let max_wait = Duration::from_secs(seconds.unwrap_or(WAIT_SECONDS).min(WAIT_SECONDS_MAX));
        let began = Instant::now();
        while !self.is_turn_over(&session) {
            if self.is_newly_blocked(&session) || began.elapsed() >= max_wait {
                return Ok(json!({"session": session_json(&session), "done": false, "answer": null}));
            }
            tokio::time::sleep((began.elapsed() / 10).clamp(POLL_MIN, POLL_MAX)).await;
            match session::get(self.app, &session.id).await {
                Err(failure) if chat::is_transient(&failure) && began.elapsed() < max_wait => {}
                found => session = found?,
            }
        }
        let with_transcript_files = false;
        let content = Box::pin(content::read(self.app, &session, with_transcript_files)).await?;
        let pending = self.pending.borrow_mut().remove(&session.id).unwrap_or_default();
        let answer = pending.turn.has_happened(&session).then(|| last_answer(&content.messages)).flatten();
        Ok(json!({"session": session_json(&session), "done": true, "answer": answer}))
    }

    async fn read(&self, arguments: ReadArguments) -> Result<Value> {
        let session = session::get(self.app, &arguments.session).await?;
        let with_transcript_files = false;
        let content = Box::pin(content::read(self.app, &session, with_transcript_files)).await?;
        let mut bytes_left = TEXT_BYTES_MAX;
        let newest =
            content.messages.iter().rev().take(arguments.last.unwrap_or(20).min(1000)).map_while(|message| {
                let text = (bytes_left > 0).then(|| truncate(&message.text, bytes_left))?;
                bytes_left = bytes_left.saturating_sub(text.len());
                Some(json!({"turn": message.turn, "role": message.role, "text": text}))
            });
        let mut messages: Vec<_> = newest.collect();
        messages.reverse();
        let earlier = content.messages.len() - messages.len();
        let mut result =
            json!({"session": session_json(&session), "messages": messages, "earlier_messages": earlier});
        if arguments.diff == Some(true) {
            result["diff"] = Box::pin(self.diff(&session, &content)).await?;
        }
        Ok(result)
    }

    /// The changes to the session's files, from its first checkpoint to its newest.
    async fn diff(&self, session: &Session, content: &Content) -> Result<Value> {
        let from = content.checkpoint_of_turn(session, Some(0))?.checkpoint.clone();
        let to = content.checkpoint_of_turn(session, None)?.checkpoint.clone();
        // A vault is a local store of checkpoints. Borrowing from a repository in the current directory saves fetching what it already has.
        let scratch = TempVault::new()?;
        scratch.vault.borrow_from(&std::env::current_dir().unwrap_or_default()).ok();
        scratch.fetch(self.app, session, &from).await?;
        scratch.fetch(self.app, session, &to).await?;
        let compared = scratch.run_blocking("compare the checkpoints", move |vault, _| {
            let stat_only = false;
            Ok((vault.diff(&from, &to, stat_only)?, vault.changes(&from, &to)?))
        });
        let (patch, mut files) = compared.await?;
        let is_whole = patch.len() <= TEXT_BYTES_MAX;
        files.truncate(500);
        Ok(
            json!({"files": files, "patch": truncate(&String::from_utf8_lossy(&patch), TEXT_BYTES_MAX), "whole": is_whole}),
        )
    }

    async fn list(&self, arguments: ListArguments) -> Result<Value> {
        let request = ListSessionsRequest {
            project: arguments.project.or_else(|| self.project.clone()).unwrap_or_default(),
            states: Vec::from_iter(arguments.state),
            search: arguments.search.unwrap_or_default(),
            page_token: String::new(),
        };
        let (all, _) = session::list(self.app, request).await?;
        let shown: Vec<_> =
            all.iter().take(arguments.limit.unwrap_or(50).min(500)).map(session_json).collect();
        Ok(json!({"total": all.len(), "sessions": shown}))
    }

    /// Stops a session and waits until it has ended, so that the caller can use the freed quota immediately.
    async fn stop(&self, arguments: StopArguments) -> Result<Value> {
        let mut session = session::get(self.app, &arguments.session).await?;
        chat::stop(self.app, &session).await?;
        let began = Instant::now();
        while (session.live || chat::is_busy(&session)) && began.elapsed().as_secs() < WAIT_SECONDS {
            tokio::time::sleep(POLL_MIN * 2).await;
            session = session::get(self.app, &session.id).await?;
        }
        self.pending.borrow_mut().remove(&session.id);
        Ok(json!({"session": session_json(&session), "done": !session.live}))
    }
}

fn parse<T: DeserializeOwned>(arguments: Value) -> Result<T> {
    serde_json::from_value(arguments).map_err(|error| {
        Failure::usage("the arguments do not fit the tool")
            .cause(truncate(&error.to_string(), 300))
            .next("see its input schema")
    })
}

fn check_message(text: &str) -> Result<()> {
    if text.trim().is_empty() || text.len() > FIRST_MESSAGE_BYTES_MAX {
        return Err(Failure::usage("cannot send this message")
            .cause(format!("it is blank, or has over {FIRST_MESSAGE_BYTES_MAX} bytes"))
            .next("put long text into a file, and start the session with files: here"));
    }
    Ok(())
}

/// Replaces the advice in an error, which names command-line options, with advice that the tools can follow.
fn with_tool_advice(failure: Failure) -> Failure {
    match failure.reason() {
        "quota_reached" | "no_capacity" => {
            failure.next("stop a session that is done with stop_session, or try later")
        }
        "no_host" => failure.next("ask a person: no host of the farm has this agent"),
        _ if chat::is_transient(&failure) => failure
            .next("it may have taken effect: check with list_sessions or read_session before you try again"),
        _ => failure,
    }
}

fn session_json(session: &Session) -> Value {
    let mut all = view::session::to_json(session);
    FIELDS.into_iter().map(|field| (field, all[field].take())).collect()
}

/// The agent's last reply since the last message to it.
fn last_answer(messages: &[TranscriptMessage]) -> Option<String> {
    let last = messages
        .iter()
        .rev()
        .take_while(|message| message.role != "person")
        .find(|message| message.role == "agent");
    last.map(|message| truncate(&message.text, TEXT_BYTES_MAX))
}

/// Shortens text to `bytes_max`, and says how much was removed.
fn truncate(text: &str, bytes_max: usize) -> String {
    match text.floor_char_boundary(bytes_max) {
        end if end == text.len() => text.into(),
        end => format!("{} [{} more bytes]", &text[..end], text.len() - end),
    }
}
