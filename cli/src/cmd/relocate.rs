//! The `move` command, which continues a coding agent's session on another host. By default it waits until the current turn has
//! ended.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use stratavore_proto::SessionState;
use stratavore_proto::v1::tunnel_open::Purpose;
use stratavore_proto::v1::{MoveSessionRequest, ReadLogsRequest, RunnerState, Session};

use super::describe;
use crate::app::App;
use crate::errors::{Exit, Failure, OK, Result};
use crate::session::tunnel::{self, TunnelReceiver, TunnelSender};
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
    /// Move even if its host cannot store its newest work. The session goes on from its last checkpoint, and the model is told.
    #[arg(long)]
    accept_loss: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MoveOptions {
    pub(super) interrupt_turn: bool,
    pub(super) accept_loss: bool,
}

/// Moves the session, and returns when its coding agent runs on the new host.
pub(crate) async fn run(app: &App, args: MoveArgs) -> Result<ExitCode> {
    let options = MoveOptions { interrupt_turn: args.now, accept_loss: args.accept_loss };
    let moved = Box::pin(move_session(app, &args.session, &args.to, options, &view::print_message)).await?;
    view::session::print(app.output(), &[moved])?;
    OK
}

/// Moves a session to the host `target`. Calls `notify` with a progress message for each wait that exceeds
/// [`WAIT_MESSAGE_DELAY`].
pub(super) async fn move_session(
    app: &App,
    session: &str,
    target: &str,
    MoveOptions { interrupt_turn, accept_loss }: MoveOptions,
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
    let _hold = if !interrupt_turn && host.is_some_and(|host| host.name != session.host) {
        Box::pin(await_end_of_turn(app, &session, notify)).await?
    } else {
        None
    };
    let failure = Failure::new(Exit::Generic, format!("cannot move {}", session.name));
    let moved = Box::pin(request_and_wait(app, &session, target, accept_loss, notify)).await?;
    let report = session::latest_report(&moved);
    // The last checkpoint, which is taken after the stop, has failed.
    if waits_for_unsaved_work(&moved) {
        let back = Box::pin(request_and_wait(app, &session, &session.host, false, notify)).await;
        let outcome = if back.is_ok() {
            format!("it runs on {} again", session.host)
        } else {
            "it waits until that is stored".into()
        };
        return Err(Failure::new(Exit::Conflict, format!("cannot move {}", session.name))
            .cause(format!("{}; {outcome}", report.detail))
            .advise(
                "remove the cause and move it again; or add --accept-loss to move it without that work",
            ));
    }
    if host.is_none_or(|host| host.name != moved.host)
        || (!moved.live && moved.state() == SessionState::Failed)
    {
        let now = format!("it is {} on {}", moved.state, moved.host);
        let cause = match Box::pin(reason_of_failed_start(app, &moved, target)).await {
            Some(reason) => format!("it could not start on {target}: {reason}; {now}"),
            None => format!("{now}: {}", view::session::status_line(&moved)),
        };
        return Err(failure.cause(cause).advise(format!("stratavore logs {}", moved.runner)));
    }
    if !report.missing.is_empty() && report.missing != session::latest_report(&session).missing {
        notify(&format!("{}: {}; see `stratavore salvage list {0}`", moved.name, report.missing));
    }
    if !report.left_out.is_empty() && moved.host != session.host {
        notify(&format!("{}: left behind on {}: {}", moved.name, session.host, report.left_out.join(", ")));
    }
    if report.tree.starts_with("/workspace/") && moved.host != session.host {
        notify(&format!(
            "{}: its home directory, and what it has installed or stored outside the tree and its worktrees, stay on {}; any volumes of Docker are lost",
            moved.name, session.host
        ));
    }
    Ok(moved)
}

/// While this tunnel is open, the session's host begins no further turn.
type TurnHold = (TunnelSender, TunnelReceiver);

/// A chat with waiting messages goes from one turn straight to the next, so its host is asked to stop in between.
async fn await_end_of_turn(app: &App, session: &Session, notify: &dyn Fn(&str)) -> Result<Option<TurnHold>> {
    let is_between_turns = async |current: &Session| {
        // A session is closed once its coding agent has exited and the host has finished saving the session.
        let is_closed = session::latest_report(current).closed;
        Ok(is_closed || !(current.state() == SessionState::Starting || current.state().is_within_turn()))
    };
    let idle =
        poll_until(app, session, "the end of its turn (--now interrupts it)", notify, is_between_turns);
    tokio::select! {
        idle = Box::pin(idle) => idle.map(|_| None),
        Some(hold) = Box::pin(hold_after_turn(app, session)) => Ok(Some(hold)),
    }
}

/// `None` if the host does not hold the session. The move then waits until the session is idle.
async fn hold_after_turn(app: &App, session: &Session) -> Option<TurnHold> {
    let has_backlog =
        async |current: &Session| Ok(current.state().is_within_turn() && current.waiting_messages > 0);
    poll_until(app, session, "a message", &|_| {}, has_backlog).await.ok()?;
    let mut hold = tunnel::open(app, session, Purpose::HoldTurns(true)).await.ok()?;
    hold.1.next().await.ok()?.map(|_| hold)
}

/// Whether the session is placed on a new host, and waits there because its last one has given up storing its work.
fn waits_for_unsaved_work(session: &Session) -> bool {
    let report = session::latest_report(session);
    session.state() == SessionState::Starting
        && report.closed
        && !session.unsaved_on.is_empty()
        && session.unsaved_on != session.host
}

/// Asks for the move, and waits until the session runs again, has ended, is lost or waits for unsaved work.
async fn request_and_wait(
    app: &App,
    session: &Session,
    target: &str,
    accept_loss: bool,
    notify: &dyn Fn(&str),
) -> Result<Session> {
    let call = async |channel, request_id| {
        let request = MoveSessionRequest {
            request_id,
            session_id: session.id.clone(),
            host: target.into(),
            accept_loss,
        };
        client::sessions(channel).move_session(request).await
    };
    app.client()?.mutate(&format!("move {}", session.name), None, call).await?;
    let is_move_over = async |current: &Session| {
        let runner = describe::fetch_runner(app, &current.runner).await?.runner.unwrap_or_default();
        let runs_on_its_host = runner.state() == RunnerState::Running && runner.host == current.host;
        let has_started = !matches!(current.state(), SessionState::Starting | SessionState::Pending);
        Ok(!current.live
            || current.state() == SessionState::Lost
            || (runs_on_its_host && (has_started || waits_for_unsaved_work(current))))
    };
    Box::pin(poll_until(app, session, &format!("the session to start on {target}"), notify, is_move_over))
        .await
}

/// Why the runner's last start on `target` has failed, as its output says.
async fn reason_of_failed_start(app: &App, session: &Session, target: &str) -> Option<String> {
    let runner = describe::fetch_runner(app, &session.runner).await.ok()?.runner?;
    let start = runner.earlier_starts.iter().rfind(|start| start.host == target);
    let start = start.filter(|start| start.exit.as_ref().is_some_and(|exit| exit.reason != "restarted"));
    let epoch = if runner.host == target { runner.epoch } else { start?.epoch };
    let request =
        ReadLogsRequest { runner: runner.id.clone(), epoch, tail_lines: Some(20), ..Default::default() };
    let read = async |channel| {
        let (mut chunks, mut output) =
            (client::terminal(channel).read_logs(request.clone()).await?.into_inner(), Vec::new());
        while let Some(chunk) = chunks.message().await? {
            output.extend(chunk.data);
        }
        Ok(tonic::Response::new(output))
    };
    let output = view::session::sanitized(
        &app.client().ok()?.read("read the session's output", read).await.unwrap_or_default(),
    );
    let said = output
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("cause: "))
        .map(|cause| cause.trim().to_owned());
    said.or_else(|| Some(start?.exit.as_ref()?.reason.clone()))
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
