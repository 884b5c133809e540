//! The `move` command, which continues a session on another host. By default it waits until the current turn (the agent's work on
//! one message) has ended.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use stratavore_proto::v1::{MoveSessionRequest, Session};

use super::{OK, describe};
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::{client, complete, read, session, view};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A message is printed once a wait has lasted this long.
const WAIT_MESSAGE_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Args)]
pub(crate) struct MoveArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// The host to move to.
    #[arg(long, value_name = "HOST", add = complete::hosts())]
    to: String,
    /// Interrupt a turn instead of waiting for its end; the agent is told to continue.
    #[arg(long)]
    now: bool,
}

/// Moves the session, and returns when its program runs on the new host.
pub(crate) async fn run(app: &App, args: MoveArgs) -> Result<ExitCode> {
    let moved = Box::pin(move_session(app, &args.session, &args.to, args.now, &view::print_message)).await?;
    view::session::print(app.output(), &[moved])?;
    OK
}

/// Moves a session to the host `target`. Calls `notify` with a message whenever it has to wait for long.
pub(super) async fn move_session(
    app: &App,
    session: &str,
    target: &str,
    interrupt_turn: bool,
    notify: &dyn Fn(&str),
) -> Result<Session> {
    let session = session::get(app, session).await?;
    let (include_removed, allow_stale) = (false, false);
    let hosts = read::hosts(app, include_removed, allow_stale).await?.hosts;
    let host = hosts
        .iter()
        .find(|host| host.name == target)
        .or_else(|| hosts.iter().find(|host| host.id.starts_with(target)));
    // Do not wait if the host is unknown (the request below then fails at once), or if the session is already there.
    if !interrupt_turn && host.is_some_and(|host| host.name != session.host) {
        let between_turns = async |current: &Session| {
            // A session is closed once its program has ended and its host has finished saving it.
            let has_no_program = session::summary(current).closed;
            Ok(has_no_program
                || !matches!(
                    current.state.as_str(),
                    "starting" | "working" | "waiting" | "throttled" | "parked"
                ))
        };
        poll_until(app, &session, "the end of its turn (--now interrupts it)", notify, between_turns).await?;
    }
    let operation = format!("move {}", session.name);
    let call = async |channel, request_id| {
        client::sessions(channel)
            .move_session(MoveSessionRequest {
                request_id,
                session_id: session.id.clone(),
                host: target.into(),
            })
            .await
    };
    app.client()?.mutate(&operation, None, call).await?;
    // The wait also ends if the session has no runner any more (it is not `live`), or if its host has gone silent (`lost`).
    let is_move_over = async |current: &Session| {
        let runner = describe::get(app, &current.runner).await?.runner.unwrap_or_default();
        let runs_on_its_host =
            runner.state() == stratavore_proto::v1::RunnerState::Running && runner.host == current.host;
        Ok(!current.live
            || current.state == "lost"
            || (runs_on_its_host && !matches!(current.state.as_str(), "starting" | "pending")))
    };
    let moved =
        Box::pin(poll_until(app, &session, &format!("its start on {target}"), notify, is_move_over)).await?;
    if host.is_none_or(|host| host.name != moved.host) || (!moved.live && moved.state == "failed") {
        let cause =
            format!("it is {} on {}: {}", moved.state, moved.host, view::session::status_line(&moved));
        return Err(Failure::new(Exit::Generic, format!("cannot {operation}"))
            .cause(cause)
            .next(format!("stratavore logs {}", moved.runner)));
    }
    Ok(moved)
}

/// Reads the session repeatedly until `condition` holds, and returns it. `what` names the awaited event in messages.
async fn poll_until(
    app: &App,
    session: &Session,
    what: &str,
    notify: &dyn Fn(&str),
    condition: impl AsyncFn(&Session) -> Result<bool>,
) -> Result<Session> {
    let (began, mut notified) = (Instant::now(), false);
    loop {
        let current = session::get(app, &session.id).await?;
        if condition(&current).await? {
            return Ok(current);
        }
        if app.globals.timeout.is_some_and(|timeout| began.elapsed() > timeout) {
            let failure = Failure::new(Exit::Timeout, format!("timed out waiting for {what}"));
            return Err(failure
                .cause(format!("{} is {}", current.name, current.state))
                .next(format!("stratavore sessions show {}", current.name)));
        }
        if began.elapsed() > WAIT_MESSAGE_DELAY && !std::mem::replace(&mut notified, true) {
            notify(&format!("{}: waiting for {what}", current.name));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
