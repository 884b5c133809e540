//! The commands `pause` and `unpause`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use stratavore_proto::v1::{Runner, RunnerFilter, RunnerState, SetRunnerPauseRequest};
use uuid::Uuid;

use super::watch::RunnerChanges;
use crate::app::App;
use crate::errors::{Exit, Failure, OK, Result};
use crate::{client, complete, view};

/// How long the host has to confirm, without `--timeout`.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Args)]
pub(crate) struct PauseArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "RUNNER", add = complete::runners())]
    runner: String,
    /// Idempotency key.
    #[arg(long, value_name = "UUID")]
    request_id: Option<Uuid>,
}

/// Returns when the host has confirmed the new state.
pub(crate) async fn run(app: &App, args: PauseArgs, paused: bool) -> Result<ExitCode> {
    let runner = set_paused(app, &args.runner, paused, args.request_id).await?;
    let verbose = false;
    view::runner::print(app.output(), &[runner], verbose)?;
    OK
}

pub(super) async fn set_paused(
    app: &App,
    name: &str,
    paused: bool,
    request_id: Option<Uuid>,
) -> Result<Runner> {
    let verb = if paused { "pause" } else { "unpause" };
    let call = async |channel, request_id| {
        let request = SetRunnerPauseRequest { request_id, runner: name.into(), paused };
        client::runners(channel).set_runner_pause(request).await
    };
    let mut runner =
        app.client()?.mutate(&format!("{verb} {name}"), request_id, call).await?.runner.unwrap_or_default();
    let max_wait = app.globals.timeout.unwrap_or(CONFIRMATION_TIMEOUT);
    let waited = tokio::time::timeout(max_wait, Box::pin(await_host(app, &mut runner, paused))).await;
    let (name, host) = (&runner.name, &runner.host);
    let unconfirmed =
        |exit| Failure::new(exit, format!("host {host} has not confirmed the {verb} of {name}"));
    match (waited, runner.state()) {
        (Ok(Err(failure)), _) => Err(failure),
        (_, RunnerState::Lost) => Err(unconfirmed(Exit::Unreachable)
            .cause("the host does not answer; the request stays, and is carried out when it is back")
            .advise("stratavore hosts")),
        (Err(_), _) => Err(unconfirmed(Exit::Timeout)
            .cause("the request stays, but the host is slow, or the runner was started by an agent of an earlier release, which cannot pause")
            .advise(format!("stratavore describe {name}"))),
        _ if paused && view::runner::is_ended(&runner) => Err(Failure::new(Exit::Conflict, format!("cannot pause {name}"))
            .cause("it has ended meanwhile")
            .advise(format!("stratavore logs {name}"))),
        _ => Ok(runner),
    }
}

/// Keeps `runner` up to date for as long as its host still has to act.
async fn await_host(app: &App, runner: &mut Runner, paused: bool) -> Result<()> {
    let filter = RunnerFilter { runners: vec![runner.id.clone()], include_ended: true, ..Default::default() };
    let mut changes = RunnerChanges::new(app, filter);
    let is_awaited = |state| match state {
        RunnerState::Starting | RunnerState::Running => paused,
        RunnerState::Paused => !paused,
        _ => false,
    };
    while is_awaited(runner.state()) {
        if let Some(changed) =
            changes.next().await?.runners.into_iter().find(|changed| changed.id == runner.id)
        {
            *runner = changed;
        }
    }
    Ok(())
}
