//! A programmatic interface to sessions, for `mcp` and `acp`: chats without a terminal, whose messages are never taken as the answer to
//! a question. Nothing here prints to stdout.

mod turn;

use std::time::{Duration, Instant};

use clap::{Args, FromArgMatches};
use stratavore_adapter::{Kind, Order, recognise};
use stratavore_proto::v1::{KillRunnersRequest, Session};
use uuid::Uuid;

pub(super) use self::turn::{Turn, is_busy};
use super::launch::{self, LaunchArgs};
use super::{resume, send};
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::{client, read, session};

/// The longest message that a launch carries.
pub(super) const FIRST_MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// Size of one call that sends input.
const PIECE_BYTES: usize = 64 * 1024;
/// For an election, and for the host to find another node.
const TYPING_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY: Duration = Duration::from_millis(500);

/// Whether the same call may well succeed later.
pub(super) fn is_passing(failure: &Failure) -> bool {
    matches!(failure.exit(), Exit::Unreachable | Exit::Timeout)
}

/// These front ends act for programs, which must not exceed quotas and budgets.
pub(super) fn refuse_god(app: &App) -> Result<()> {
    match app.globals.god {
        None => Ok(()),
        Some(_) => Err(Failure::usage("--god does not go with this command")
            .cause("it would free every session that is started through it from quotas and budgets")
            .next("leave it out")),
    }
}

/// What `launch PROJECT --chat --no-tty --detach` would have with these further options.
pub(super) fn launch_args(project: &str, options: &[String]) -> Result<LaunchArgs> {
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
        let usual = Kind::parse(&project.agent).unwrap_or_else(|| recognise(&project.command));
        args.session.agent = (usual == Kind::Command).then_some(Kind::Claude);
    }
    let mut request = Box::pin(launch::request(app, &args)).await?;
    if let Some(wanted) = request.spec.as_mut().and_then(|spec| spec.session.as_mut()) {
        wanted.message = message.into();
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
            Err(failure) if is_passing(&failure) && began.elapsed() < TYPING_TIMEOUT => {
                tokio::time::sleep(RETRY).await;
            }
            result => return result,
        }
    }
}

/// Begins a turn of a session that is not busy. One that rests is resumed; `no_queue` refuses what would have to wait.
pub(super) async fn tell(app: &App, session: &Session, message: &str, no_queue: bool) -> Result<Turn> {
    if session::kind(session) == Kind::Command {
        return Err(Failure::usage(format!("{} takes no messages", session.name))
            .cause("it is a plain command")
            .next("start a session of an agent"));
    }
    if session.live {
        order(app, session, &Order::Say(message.into())).await?;
    } else {
        Box::pin(resume::as_chat(app, &session.id, Some(message), no_queue)).await?;
    }
    Ok(Turn::after(session, message))
}

/// Sends a command to a live chat, once.
pub(super) async fn order(app: &App, session: &Session, order: &Order) -> Result<()> {
    let line = order.line();
    let is_chat = session::spec(session).chat || session::kind(session) == Kind::Acp;
    if !is_chat {
        return Err(Failure::new(Exit::Conflict, format!("{} cannot take this message", session.name))
            .cause("it runs as a task, or on its own screen")
            .next("stop it and send the message again: it then goes on as a chat"));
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
            if !is_passing(&failure) || began.elapsed() > TYPING_TIMEOUT {
                return Err(failure);
            }
            tokio::time::sleep(RETRY).await;
        }
    }
    Ok(())
}

/// Asks for the end of its runner. Conversation and files stay.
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
