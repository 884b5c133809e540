//! `move`: continues a session on another host, normally between two turns.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use stratavore_proto::v1::{MoveSessionRequest, Session};

use super::{OK, describe};
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::{client, complete, read, session, view};

const LOOK: Duration = Duration::from_millis(100);
/// A wait is mentioned after so long.
const QUIET: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Args)]
pub(crate) struct MoveArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// The host.
    #[arg(long, value_name = "HOST", add = complete::hosts())]
    to: String,
    /// Interrupt a turn instead of waiting for its end; the agent is told to continue.
    #[arg(long)]
    now: bool,
}

/// Returns when its program runs there.
pub(crate) async fn run(app: &App, args: MoveArgs) -> Result<ExitCode> {
    let moved = Box::pin(to(app, &args.session, &args.to, args.now, &view::tell)).await?;
    view::session::print(app.output(), &[moved])?;
    OK
}

/// Moves a session, and tells what it waits for meanwhile.
pub(super) async fn to(
    app: &App,
    session: &str,
    target: &str,
    at_once: bool,
    tell: &dyn Fn(&str),
) -> Result<Session> {
    let session = session::get(app, session).await?;
    let hosts = read::hosts(app, false, false).await?.hosts;
    let host = hosts
        .iter()
        .find(|host| host.name == target)
        .or_else(|| hosts.iter().find(|host| host.id.starts_with(target)));
    // A name that is not a host is refused immediately, below.
    if !at_once && host.is_some_and(|host| host.name != session.host) {
        let between_turns = async |now: &Session| {
            let has_no_program = session::summary(now).closed;
            Ok(has_no_program
                || !matches!(now.state.as_str(), "starting" | "working" | "waiting" | "throttled" | "parked"))
        };
        until(app, &session, "the end of its turn (--now interrupts it)", tell, between_turns).await?;
    }
    let doing = format!("move {}", session.name);
    let call = async |channel, request_id| {
        client::sessions(channel)
            .move_session(MoveSessionRequest {
                request_id,
                session_id: session.id.clone(),
                host: target.into(),
            })
            .await
    };
    app.client()?.mutate(&doing, None, call).await?;
    let has_arrived = async |now: &Session| {
        let runner = describe::get(app, &now.runner).await?.runner.unwrap_or_default();
        let runs = runner.state() == stratavore_proto::v1::RunnerState::Running && runner.host == now.host;
        Ok(!now.live
            || now.state == "lost"
            || (runs && !matches!(now.state.as_str(), "starting" | "pending")))
    };
    let moved = Box::pin(until(app, &session, &format!("its start on {target}"), tell, has_arrived)).await?;
    if host.is_none_or(|host| host.name != moved.host) || (!moved.live && moved.state == "failed") {
        let cause = format!("it is {} on {}: {}", moved.state, moved.host, view::session::last(&moved));
        return Err(Failure::new(Exit::Generic, format!("cannot {doing}"))
            .cause(cause)
            .next(format!("stratavore logs {}", moved.runner)));
    }
    Ok(moved)
}

async fn until(
    app: &App,
    session: &Session,
    what: &str,
    tell: &dyn Fn(&str),
    is_so: impl AsyncFn(&Session) -> Result<bool>,
) -> Result<Session> {
    let (began, mut told) = (Instant::now(), false);
    loop {
        let now = session::get(app, &session.id).await?;
        if is_so(&now).await? {
            return Ok(now);
        }
        if app.globals.timeout.is_some_and(|timeout| began.elapsed() > timeout) {
            let failure = Failure::new(Exit::Timeout, format!("timed out waiting for {what}"));
            return Err(failure
                .cause(format!("{} is {}", now.name, now.state))
                .next(format!("stratavore sessions show {}", now.name)));
        }
        if began.elapsed() > QUIET && !std::mem::replace(&mut told, true) {
            tell(&format!("{}: waiting for {what}", now.name));
        }
        tokio::time::sleep(LOOK).await;
    }
}
