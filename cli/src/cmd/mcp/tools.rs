//! What the tools do.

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
use crate::session::tree::Scratch;
use crate::{session, view};

/// Limit for an answer, a conversation and a patch: more would fill the caller's context.
const TEXT_BYTES_MAX: usize = 32 * 1024;
const LOOK_MIN: Duration = Duration::from_millis(100);
const LOOK_MAX: Duration = Duration::from_secs(1);
/// Of `sessions -o json`.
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

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Files {
    Project,
    Here,
    Empty,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Start {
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
struct Ask {
    session: String,
    message: String,
    wait_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wait {
    session: String,
    wait_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Read {
    session: String,
    last: Option<usize>,
    diff: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct List {
    project: Option<String>,
    state: Option<String>,
    search: Option<String>,
    limit: Option<usize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Stop {
    session: String,
}

/// A turn whose end the caller has not been told yet.
#[derive(Default)]
struct Open {
    turn: Turn,
    /// What it was last reported to wait for. Each wait interrupts the caller once.
    reported: String,
}

pub(super) struct Tools<'a> {
    app: &'a App,
    project: Option<String>,
    /// By the id of the session.
    open: RefCell<BTreeMap<String, Open>>,
}

impl<'a> Tools<'a> {
    pub(super) fn new(app: &'a App, project: Option<String>) -> Self {
        Self { app, project, open: RefCell::default() }
    }

    pub(super) async fn call(&self, name: &str, arguments: Value) -> Result<Value> {
        match name {
            "start_session" => Box::pin(self.start(parse(arguments)?)).await,
            "ask_session" => Box::pin(self.ask(parse(arguments)?)).await,
            "wait_for_session" => {
                let Wait { session, wait_seconds } = parse(arguments)?;
                Box::pin(self.wait(session::get(self.app, &session).await?, wait_seconds)).await
            }
            "read_session" => Box::pin(self.read(parse(arguments)?)).await,
            "list_sessions" => Box::pin(self.list(parse(arguments)?)).await,
            "stop_session" => Box::pin(self.stop(parse(arguments)?)).await,
            _ => Err(Failure::usage("there is no such tool")),
        }
    }

    async fn start(&self, wish: Start) -> Result<Value> {
        check_message(&wish.prompt)?;
        let project = wish.project.or_else(|| self.project.clone()).ok_or_else(|| {
            Failure::usage("cannot start a session").cause("no project is named").next("give `project`")
        })?;
        let files = match wish.files.unwrap_or(Files::Project) {
            Files::Project => "--workspace=worktree",
            Files::Here => "--from=.",
            Files::Empty => "--workspace=scratch",
        };
        let limit = wish.token_limit.map(|limit| limit.to_string());
        let valued =
            [("name", wish.name), ("agent", wish.agent), ("model", wish.model), ("token-limit", limit)];
        let valued = valued.into_iter().filter_map(|(option, value)| Some(format!("--{option}={}", value?)));
        let options: Vec<_> = valued.chain([files.into(), "--no-queue".into()]).collect();
        let started =
            Box::pin(chat::start(self.app, chat::launch_args(&project, &options)?, &wish.prompt)).await;
        let session = started.map_err(without_queue)?;
        self.expect(&session, Turn::after(&Session::default(), &wish.prompt));
        Box::pin(self.wait_after_sending(session, wish.wait_seconds.or(Some(0)))).await
    }

    async fn ask(&self, wish: Ask) -> Result<Value> {
        check_message(&wish.message)?;
        let (mut session, began) = (session::get(self.app, &wish.session).await?, Instant::now());
        // A host whose agent has just restarted reports an idle chat as `running` until it has looked at it.
        while session.state == "running"
            && session::kind(&session) != stratavore_adapter::Kind::Command
            && began.elapsed().as_secs() < wish.wait_seconds.unwrap_or(WAIT_SECONDS).min(WAIT_SECONDS)
        {
            tokio::time::sleep(LOOK_MIN).await;
            session = session::get(self.app, &session.id).await?;
        }
        if chat::is_busy(&session) || !self.is_over(&session) {
            let cause = format!("its last turn is not over; it is {}", session.state);
            return Err(Failure::new(Exit::Conflict, format!("cannot ask {} now", session.name))
                .cause(cause)
                .next("call wait_for_session first; only a person answers its questions"));
        }
        let turn =
            Box::pin(chat::tell(self.app, &session, &wish.message, true)).await.map_err(without_queue)?;
        self.expect(&session, turn);
        let session = Box::pin(chat::get_with_retries(self.app, &session.id)).await?;
        Box::pin(self.wait_after_sending(session, wish.wait_seconds)).await
    }

    /// Like [`Self::wait`], but reports an outage of the cluster as `done: false`. The message has been delivered, and an error would
    /// make the caller send it again.
    async fn wait_after_sending(&self, session: Session, seconds: Option<u64>) -> Result<Value> {
        let unfinished = json!({"session": brief(&session), "done": false, "answer": null});
        match Box::pin(self.wait(session, seconds)).await {
            Err(failure) if chat::is_passing(&failure) => Ok(unfinished),
            result => result,
        }
    }

    fn expect(&self, session: &Session, turn: Turn) {
        self.open.borrow_mut().insert(session.id.clone(), Open { turn, ..Open::default() });
    }

    fn is_over(&self, session: &Session) -> bool {
        self.open.borrow_mut().entry(session.id.clone()).or_default().turn.is_over(session, Instant::now())
    }

    /// Whether the session has begun to wait for someone since it was last reported to the caller.
    fn is_newly_stuck(&self, session: &Session) -> bool {
        let is_stuck = matches!(session.state.as_str(), "waiting" | "parked");
        let now =
            if is_stuck { session.state.clone() + &session::summary(session).detail } else { String::new() };
        let mut open = self.open.borrow_mut();
        let before =
            std::mem::replace(&mut open.entry(session.id.clone()).or_default().reported, now.clone());
        is_stuck && before != now
    }

    async fn wait(&self, mut session: Session, seconds: Option<u64>) -> Result<Value> {
        let max_wait = Duration::from_secs(seconds.unwrap_or(WAIT_SECONDS).min(WAIT_SECONDS_MAX));
        let began = Instant::now();
        while !self.is_over(&session) {
            if self.is_newly_stuck(&session) || began.elapsed() >= max_wait {
                return Ok(json!({"session": brief(&session), "done": false, "answer": null}));
            }
            tokio::time::sleep((began.elapsed() / 10).clamp(LOOK_MIN, LOOK_MAX)).await;
            match session::get(self.app, &session.id).await {
                Err(failure) if chat::is_passing(&failure) && began.elapsed() < max_wait => {}
                found => session = found?,
            }
        }
        let content = Box::pin(content::read(self.app, &session, false)).await?;
        let open = self.open.borrow_mut().remove(&session.id).unwrap_or_default();
        let answer = open.turn.has_happened(&session).then(|| answer(&content.said)).flatten();
        Ok(json!({"session": brief(&session), "done": true, "answer": answer}))
    }

    async fn read(&self, wish: Read) -> Result<Value> {
        let session = session::get(self.app, &wish.session).await?;
        let content = Box::pin(content::read(self.app, &session, false)).await?;
        let mut room = TEXT_BYTES_MAX;
        let newest = content.said.iter().rev().take(wish.last.unwrap_or(20).min(1000)).map_while(|said| {
            let text = (room > 0).then(|| cut(&said.text, room))?;
            room = room.saturating_sub(text.len());
            Some(json!({"turn": said.turn, "role": said.role, "text": text}))
        });
        let mut messages: Vec<_> = newest.collect();
        messages.reverse();
        let earlier = content.said.len() - messages.len();
        let mut read = json!({"session": brief(&session), "messages": messages, "earlier_messages": earlier});
        if wish.diff == Some(true) {
            read["diff"] = Box::pin(self.diff(&session, &content)).await?;
        }
        Ok(read)
    }

    /// From its first checkpoint to its newest.
    async fn diff(&self, session: &Session, content: &Content) -> Result<Value> {
        let from = content.mark(session, Some(0))?.checkpoint.clone();
        let to = content.mark(session, None)?.checkpoint.clone();
        let scratch = Scratch::new()?;
        scratch.vault.borrow_from(&std::env::current_dir().unwrap_or_default()).ok();
        scratch.fetch(self.app, session, &from).await?;
        scratch.fetch(self.app, session, &to).await?;
        let compared = scratch.work("compare the checkpoints", move |vault, _| {
            Ok((vault.diff(&from, &to, false)?, vault.changes(&from, &to)?))
        });
        let (patch, mut files) = compared.await?;
        let is_whole = patch.len() <= TEXT_BYTES_MAX;
        files.truncate(500);
        Ok(
            json!({"files": files, "patch": cut(&String::from_utf8_lossy(&patch), TEXT_BYTES_MAX), "whole": is_whole}),
        )
    }

    async fn list(&self, wish: List) -> Result<Value> {
        let request = ListSessionsRequest {
            project: wish.project.or_else(|| self.project.clone()).unwrap_or_default(),
            states: Vec::from_iter(wish.state),
            search: wish.search.unwrap_or_default(),
            page_token: String::new(),
        };
        let (all, _) = session::list(self.app, request).await?;
        let shown: Vec<_> = all.iter().take(wish.limit.unwrap_or(50).min(500)).map(brief).collect();
        Ok(json!({"total": all.len(), "sessions": shown}))
    }

    /// Waits, so that its slot is free for the next start.
    async fn stop(&self, wish: Stop) -> Result<Value> {
        let mut session = session::get(self.app, &wish.session).await?;
        chat::stop(self.app, &session).await?;
        let began = Instant::now();
        while (session.live || chat::is_busy(&session)) && began.elapsed().as_secs() < WAIT_SECONDS {
            tokio::time::sleep(LOOK_MIN * 2).await;
            session = session::get(self.app, &session.id).await?;
        }
        self.open.borrow_mut().remove(&session.id);
        Ok(json!({"session": brief(&session), "done": !session.live}))
    }
}

fn parse<T: DeserializeOwned>(arguments: Value) -> Result<T> {
    serde_json::from_value(arguments).map_err(|error| {
        Failure::usage("the arguments do not fit the tool")
            .cause(cut(&error.to_string(), 300))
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

/// The cluster's advice names an option that the tools lack.
fn without_queue(failure: Failure) -> Failure {
    match failure.reason() {
        "quota_reached" | "no_capacity" => {
            failure.next("stop a session that is done with stop_session, or try later")
        }
        "no_host" => failure.next("ask a person: no host of the farm has this agent"),
        _ if chat::is_passing(&failure) => failure
            .next("it may have taken effect: check with list_sessions or read_session before you try again"),
        _ => failure,
    }
}

fn brief(session: &Session) -> Value {
    let mut all = view::session::to_json(session);
    FIELDS.into_iter().map(|field| (field, all[field].take())).collect()
}

/// The agent's last reply since the last message to it.
fn answer(said: &[TranscriptMessage]) -> Option<String> {
    let last = said.iter().rev().take_while(|said| said.role != "person").find(|said| said.role == "agent");
    last.map(|said| cut(&said.text, TEXT_BYTES_MAX))
}

fn cut(text: &str, most: usize) -> String {
    match text.floor_char_boundary(most) {
        end if end == text.len() => text.into(),
        end => format!("{} [{} more bytes]", &text[..end], text.len() - end),
    }
}
