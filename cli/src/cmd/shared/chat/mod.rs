//! Starts sessions, sends them messages and stops them, on behalf of `stratavore mcp` and `stratavore acp`. These two commands
//! let other programs use the cluster, through the Model Context Protocol (MCP) and the Agent Client Protocol (ACP).
//!
//! The sessions here run as chats. A coding agent can ask a person questions, for example for permission. Those are answered by
//! other means: a message that this module sends never counts as an answer.
//!
//! Nothing here prints to stdout, which both commands need for their protocols.

mod turn;

use std::time::{Duration, Instant};

use stratavore_adapter::{ChatCommand, Kind};
use stratavore_proto::SessionState;
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{ContinueTaskRequest, Interaction, InteractionStyle, KillRunnersRequest, Session};
use uuid::Uuid;

pub(crate) use self::turn::{Turn, is_busy};
use super::task;
use crate::app::App;
use crate::cmd::launch::{self, LaunchArgs};
use crate::cmd::send;
use crate::errors::{Exit, Failure, Result};
use crate::{client, session};

/// The maximum size of the first message, which is part of the launch request.
pub(crate) const FIRST_MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// A long message is split into pieces of at most this size, and each piece is sent in its own API call.
const PIECE_BYTES: usize = 64 * 1024;
/// How long API calls are retried. This is long enough for a Raft election, and for the session's host to reconnect to another
/// node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Who sends a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    /// In an editor, where every session is a chat.
    Person,
    /// Through MCP. A task stays a task, and a launch that would have to wait fails, so that the caller does not wait for itself.
    Model,
}

/// A message that the cluster has accepted.
#[derive(Debug)]
pub(crate) struct Sent {
    pub(crate) turn: Turn,
    /// What the cluster has said about it, such as which issues the agent gets.
    pub(crate) notes: Vec<String>,
}

/// Whether the failure is temporary, so that the same call may succeed later.
pub(crate) fn is_transient(failure: &Failure) -> bool {
    matches!(failure.exit_status(), Exit::Unreachable | Exit::Timeout)
}

/// Refuses `--god`. The users of `mcp` and `acp` are programs, which must stay within quotas and spending limits.
pub(crate) fn refuse_god_flag(app: &App) -> Result<()> {
    match app.globals.god {
        None => Ok(()),
        Some(_) => Err(Failure::usage("--god cannot be used with this command")
            .cause("it would exempt every session that this command starts from quotas and budgets")
            .advise("leave it out")),
    }
}

/// Launches `args` as a chat with a coding agent.
pub(crate) async fn start(app: &App, mut args: LaunchArgs) -> Result<Session> {
    (args.no_tty, args.detach) = (true, true);
    (args.session.chat, args.session.needs_coding_agent) = (true, true);
    let launched = Box::pin(launch::build_and_send(app, &args)).await?;
    Box::pin(get_with_retries(app, launched.runners.first().map_or("", |runner| &runner.id))).await
}

/// Fetches a session by its name or id, or by its runner's id. This is for use right after a launch or a message. Temporary
/// failures are retried, because a caller that got an error would assume that nothing had happened, and would launch or send
/// again.
pub(crate) async fn get_with_retries(app: &App, name_or_id: &str) -> Result<Session> {
    let began = Instant::now();
    loop {
        match session::get(app, name_or_id).await {
            Err(failure) if is_transient(&failure) && began.elapsed() < RETRY_TIMEOUT => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Whether a message can wait for the session while it is busy. For one that has yet to start, only the node knows.
pub(crate) fn may_queue_messages(session: &Session) -> bool {
    let has_yet_to_start = matches!(session.state(), SessionState::Pending | SessionState::Starting);
    session.live && (has_yet_to_start || session::latest_report(session).takes_messages)
}

/// Sends a message, which begins a turn. If the session is busy, it must be one that queues messages.
///
/// If `session.live` is false, the session has no runner and is resumed first.
pub(crate) async fn send_message(
    app: &App,
    session: &Session,
    message: &str,
    sender: Sender,
) -> Result<Sent> {
    if session::coding_agent_kind(session) == Kind::Command {
        return Err(Failure::usage(format!("{} takes no messages", session.name))
            .cause("it is a plain command")
            .advise("start a session that runs a coding agent"));
    }
    // Unlike typed input, `ContinueTask` looks at the issues that a message names.
    let can_continue_chat = sender == Sender::Model
        && app.runner_access().is_none()
        && session::latest_report(session).takes_messages;
    let notes = if !session.live {
        Box::pin(resume(app, session, message, sender)).await?
    } else if (!is_chat(session) || can_continue_chat) && may_queue_messages(session) {
        let no_queue = sender == Sender::Model;
        let request = ContinueTaskRequest { message: message.into(), no_queue, ..Default::default() };
        Box::pin(task::send_to_running(app, session, request)).await?
    } else {
        send_chat_command(app, session, &ChatCommand::Say(message.into())).await?;
        Vec::new()
    };
    Ok(Sent { turn: Turn::started_by(session, message), notes })
}

/// Ends what a live session is doing, and begins the turn of `message`.
pub(crate) async fn interrupt(app: &App, session: &Session, message: &str) -> Result<Sent> {
    let request = ContinueTaskRequest {
        message: message.into(),
        interrupt: true,
        no_queue: true,
        ..Default::default()
    };
    let notes = Box::pin(task::send_to_running(app, session, request)).await?;
    Ok(Sent { turn: Turn::started_by(session, message), notes })
}

/// Resumes a session without a terminal. `message` can be empty. Returns the cluster's notes.
pub(crate) async fn resume(
    app: &App,
    session: &Session,
    message: &str,
    sender: Sender,
) -> Result<Vec<String>> {
    let session = session::get_or_adopt(app, &session.id).await?;
    let style = match sender {
        Sender::Person => InteractionStyle::HeadlessChat,
        Sender::Model => InteractionStyle::Headless,
    };
    let request = ContinueTaskRequest {
        message: message.into(),
        purpose: Some(Purpose::Interactive(Interaction { style: style.into(), ..Default::default() })),
        no_queue: sender == Sender::Model,
        ..Default::default()
    };
    Box::pin(task::resume(app, &session, request, None)).await.map(|response| response.notes)
}

/// Writes a message or a cancellation to the input of a running chat. Retries reuse the request id, so the input arrives only
/// once.
pub(crate) async fn send_chat_command(app: &App, session: &Session, command: &ChatCommand) -> Result<()> {
    let line = command.encode();
    if !is_chat(session) {
        return Err(Failure::new(Exit::Conflict, format!("{} cannot take this message", session.name))
            .cause(
                "it is not a chat: it runs as a one-off task, or with the coding agent's terminal interface",
            )
            .advise("wait until it has ended or stop it, and send the message again"));
    }
    type_text(app, session, &line).await
}

/// A coding agent that itself speaks ACP always runs as a chat.
fn is_chat(session: &Session) -> bool {
    session::session_launch_settings(session).chat || session::coding_agent_kind(session) == Kind::Acp
}

/// Writes a text of any length to a session's input, once.
pub(crate) async fn type_text(app: &App, session: &Session, text: &str) -> Result<()> {
    let (mut rest, began) = (text, Instant::now());
    while !rest.is_empty() {
        let piece;
        (piece, rest) = rest.split_at(rest.floor_char_boundary(PIECE_BYTES));
        // Reuse the command `stratavore send`, which types text into a runner.
        let args = send::SendArgs {
            runner: session.runner.clone(),
            text: vec![piece.into()],
            keys: Vec::new(),
            // Do not override another user who is attached to the runner and controls its keyboard.
            steal: false,
            request_id: Some(Uuid::now_v7()),
        };
        while let Err(failure) = Box::pin(send::send(app, args.clone())).await {
            if !is_transient(&failure) || began.elapsed() > RETRY_TIMEOUT {
                return Err(failure);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    Ok(())
}

/// Stops the session's runner. The conversation and the files are kept.
pub(crate) async fn stop(app: &App, session: &Session) -> Result<()> {
    if !session.live {
        return Ok(());
    }
    let kill_runner = async |channel, request_id| {
        let request =
            KillRunnersRequest { request_id, runners: vec![session.runner.clone()], ..Default::default() };
        client::runners(channel).kill_runners(request).await
    };
    match Box::pin(app.client()?.mutate(&format!("stop {}", session.name), None, kill_runner)).await {
        Err(failure) if failure.reason() != "runner_ended" => Err(failure),
        _ => Ok(()),
    }
}
