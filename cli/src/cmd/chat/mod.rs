//! Lets `stratavore mcp` and `stratavore acp` start sessions, send them messages and stop them. These sessions run as chats: the agent
//! program has no screen, and takes its messages as lines on its input. A message from here is never interpreted as the answer to one of
//! the agent's questions.
//!
//! Nothing here prints to stdout, which both commands need for their protocols.

mod turn;

use std::time::{Duration, Instant};

use clap::{Args, FromArgMatches};
use stratavore_adapter::{ChatCommand, Kind, recognise};
use stratavore_proto::v1::{KillRunnersRequest, Session};
use uuid::Uuid;

pub(super) use self::turn::{Turn, is_busy};
use super::launch::{self, LaunchArgs};
use super::{resume, send};
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::{client, read, session};

/// The maximum size of the first message, which is part of the launch request.
pub(super) const FIRST_MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// A message is sent in calls of at most this size.
const PIECE_BYTES: usize = 64 * 1024;
/// How long calls are retried: long enough for an election, and for the host to reconnect to another node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Whether the failure is temporary, so that the same call may succeed later.
pub(super) fn is_transient(failure: &Failure) -> bool {
    matches!(failure.exit(), Exit::Unreachable | Exit::Timeout)
}

/// Refuses `--god`, which lifts quotas and budgets. These commands act for programs, and programs must stay within those limits.
pub(super) fn refuse_god(app: &App) -> Result<()> {
    match app.globals.god {
        None => Ok(()),
        Some(_) => Err(Failure::usage("--god cannot be used with this command")
            .cause("it would exempt every session that this command starts from quotas and budgets")
            .next("leave it out")),
    }
}

/// Parses the arguments of `launch PROJECT --chat --no-tty --detach` with these additional options.
pub(super) fn launch_args(project: &str, options: &[String]) -> Result<LaunchArgs> {
    // "-" is a placeholder for the project, which is filled in after parsing.
    let words = ["launch", "-", "--chat", "--no-tty", "--detach"]
        .into_iter()
        .chain(options.iter().map(String::as_str));
    let parsed = LaunchArgs::augment_args(clap::Command::new("launch"))
        .try_get_matches_from(words)
        .and_then(|matches| LaunchArgs::from_arg_matches(&matches));
    let args = parsed.map_err(|error| {
        let text = error.to_string();
        let cause = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
        Failure::usage("cannot start a session").cause(cause).next("correct that value")
    })?;
    Ok(LaunchArgs { project: project.into(), ..args })
}

/// Launches a chat, by default with the project's agent or else Claude Code. `message` may be empty.
pub(super) async fn start(app: &App, mut args: LaunchArgs, message: &str) -> Result<Session> {
    if args.session.agent.is_none() && args.command.is_empty() {
        let project = read::project_for_launch(app, &args.project).await?.unwrap_or_default();
        let project_agent = Kind::parse(&project.agent).unwrap_or_else(|| recognise(&project.command));
        // `Kind::Command` means that the project runs no agent. `None` leaves the choice to the project.
        args.session.agent = (project_agent == Kind::Command).then_some(Kind::Claude);
    }
    let mut request = Box::pin(launch::request(app, &args)).await?;
    if let Some(session) = request.spec.as_mut().and_then(|spec| spec.session.as_mut()) {
        session.message = message.into();
    }
    let launched =
        Box::pin(launch::send(app, &format!("launch in {}", args.project), None, &request)).await?;
    Box::pin(get_with_retries(app, launched.runners.first().map_or("", |runner| &runner.id))).await
}

/// Reads a session right after a launch or a message. It retries through a fail-over, because a caller that got an error now would
/// assume that nothing had happened, and would launch or send again.
pub(super) async fn get_with_retries(app: &App, name: &str) -> Result<Session> {
    let began = Instant::now();
    loop {
        match session::get(app, name).await {
            Err(failure) if is_transient(&failure) && began.elapsed() < RETRY_TIMEOUT => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Sends a message to a session that is not busy. This begins a *turn*: the agent's work on one message. A session that is not `live` has
/// no runner, and is resumed first. With `no_queue` the resume is refused if it would have to wait in the queue.
pub(super) async fn send_message(
    app: &App,
    session: &Session,
    message: &str,
    no_queue: bool,
) -> Result<Turn> {
    if session::kind(session) == Kind::Command {
        return Err(Failure::usage(format!("{} takes no messages", session.name))
            .cause("it is a plain command")
            .next("start a session of an agent"));
    }
    if session.live {
        send_order(app, session, &ChatCommand::Say(message.into())).await?;
    } else {
        Box::pin(resume::as_chat(app, &session.id, Some(message), no_queue)).await?;
    }
    Ok(Turn::after(session, message))
}

/// Writes a message or a cancellation to the input of a running chat. Retries reuse the request id, so the input arrives only once.
pub(super) async fn send_order(app: &App, session: &Session, order: &ChatCommand) -> Result<()> {
    let line = order.line();
    // An agent that speaks the Agent Client Protocol (ACP) always takes messages in this way.
    let is_chat = session::spec(session).chat || session::kind(session) == Kind::Acp;
    if !is_chat {
        return Err(Failure::new(Exit::Conflict, format!("{} cannot take this message", session.name))
            .cause("it runs as a task, or on its own screen")
            .next("stop it and send the message again: it then resumes as a chat"));
    }
    let (mut rest, began) = (line.as_str(), Instant::now());
    while !rest.is_empty() {
        let piece;
        (piece, rest) = rest.split_at(rest.floor_char_boundary(PIECE_BYTES));
        let args = send::SendArgs {
            runner: session.runner.clone(),
            text: vec![piece.into()],
            keys: Vec::new(),
            steal: false,
            request_id: Some(Uuid::now_v7()),
        };
        while let Err(failure) = Box::pin(send::run(app, args.clone())).await {
            if !is_transient(&failure) || began.elapsed() > RETRY_TIMEOUT {
                return Err(failure);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    Ok(())
}

/// Stops the session's runner. The conversation and the files are kept.
pub(super) async fn stop(app: &App, session: &Session) -> Result<()> {
    if !session.live {
        return Ok(());
    }
    let call = async |channel, request_id| {
        let request =
            KillRunnersRequest { request_id, runners: vec![session.runner.clone()], ..Default::default() };
        client::runners(channel).kill_runners(request).await
    };
    match Box::pin(app.client()?.mutate(&format!("stop {}", session.name), None, call)).await {
        Err(failure) if failure.reason() != "runner_ended" => Err(failure),
        _ => Ok(()),
    }
}
