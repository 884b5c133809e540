//! The `move` command, which continues a coding agent's session on another host. By default it waits until the current turn (the
//! coding agent's work on one message) has ended. A session's *runner* is the program that the cluster runs for it.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use stratavore_proto::v1::{MoveSessionRequest, Session};

use super::{OK, describe};
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::{client, cluster_reads, complete, session, view};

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
    /// Interrupt a turn instead of waiting for its end; after the move, the coding agent is told to continue.
    #[arg(long)]
    now: bool,
}

/// Moves the session, and returns when its coding agent runs on the new host.
pub(crate) async fn run(app: &App, args: MoveArgs) -> Result<ExitCode> {
    let moved = Box::pin(move_session(app, &args.session, &args.to, args.now, &view::print_message)).await?;
    view::session::print(app.output(), &[moved])?;
    OK
}

/// Moves a session to the host `target`. Calls `notify` with a progress message for each wait that exceeds
/// [`WAIT_MESSAGE_DELAY`].
pub(super) async fn move_session(
    app: &App,
    session: &str,
    target: &str,
    interrupt_turn: bool,
    notify: &dyn Fn(&str),
) -> Result<Session> {
    let session = session::get(app, session).await?;
    let (include_removed, allow_stale) = (false, false);
    let hosts = cluster_reads::fetch_hosts(app, include_removed, allow_stale).await?.hosts;
    let host = hosts
        .iter()
        .find(|host| host.name == target)
        .or_else(|| hosts.iter().find(|host| host.id.starts_with(target)));
    // Wait for the turn to end. Skip the wait if the session is already on the target host, or if that host is unknown. For an
    // unknown host, the request below fails at once.
    if !interrupt_turn && host.is_some_and(|host| host.name != session.host) {
        let is_between_turns = async |current: &Session| {
            // A session is closed once its coding agent has exited and the host has finished saving the session.
            let is_closed = session::latest_report(current).closed;
            // The states below mean that a turn is under way or about to begin. A "waiting" session waits for a person, a
            // "throttled" one for a rate limit to pass, and a "parked" one for spending budget or for room on a host.
            Ok(is_closed
                || !matches!(
                    current.state.as_str(),
                    "starting" | "working" | "waiting" | "throttled" | "parked"
                ))
        };
        poll_until(app, &session, "the end of its turn (--now interrupts it)", notify, is_between_turns)
            .await?;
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
    // Now wait until the session is running again. Stop waiting early if the session no longer has a runner (`live` is false), or
    // if its host has gone silent (the state is "lost").
    let is_move_over = async |current: &Session| {
        let runner = describe::fetch_runner(app, &current.runner).await?.runner.unwrap_or_default();
        let runs_on_its_host =
            runner.state() == stratavore_proto::v1::RunnerState::Running && runner.host == current.host;
        Ok(!current.live
            || current.state == "lost"
            || (runs_on_its_host && !matches!(current.state.as_str(), "starting" | "pending")))
    };
    let moved = Box::pin(poll_until(
        app,
        &session,
        &format!("the session to start on {target}"),
        notify,
        is_move_over,
    ))
    .await?;
    // The move has failed if the session is not on the target host, or if it has ended with a failure.
    if host.is_none_or(|host| host.name != moved.host) || (!moved.live && moved.state == "failed") {
        let cause =
            format!("it is {} on {}: {}", moved.state, moved.host, view::session::status_line(&moved));
        return Err(Failure::new(Exit::Generic, format!("cannot {operation}"))
            .cause(cause)
            .advise(format!("stratavore logs {}", moved.runner)));
    }
    Ok(moved)
}

/// Reads the session repeatedly until `condition` holds, and returns the session. `awaited_event` describes the condition to the
/// user: the progress and timeout messages say "waiting for {awaited_event}".
async fn poll_until(
    app: &App,
    session: &Session,
    awaited_event: &str,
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
            let failure = Failure::new(Exit::Timeout, format!("timed out waiting for {awaited_event}"));
            return Err(failure
                .cause(format!("{} is {}", current.name, current.state))
                .advise(format!("stratavore sessions show {}", current.name)));
        }
        if began.elapsed() > WAIT_MESSAGE_DELAY && !std::mem::replace(&mut notified, true) {
            notify(&format!("{}: waiting for {awaited_event}", current.name));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
