//! The `describe` command, which prints the details and recent events of one runner. Other commands use [`fetch_runner`] to
//! look up a runner.

use std::process::ExitCode;

use stratavore_proto::v1::{GetRunnerRequest, GetRunnerResponse, Runner, SessionStart};

use crate::app::App;
use crate::client;
use crate::complete;
use crate::errors::{Exit, OK, Result};
use crate::view;

// Shared by the commands whose only argument is a runner. This is not a doc comment, because clap would show a doc comment in
// place of each command's own help text.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct RunnerArg {
    /// Name, id or unique id prefix.
    #[arg(value_name = "RUNNER", add = complete::runners())]
    pub(crate) runner: String,
}

/// Prints everything about one runner.
///
/// # Errors
/// Fails when the runner is unknown, or when the cluster refuses the request.
pub(crate) async fn run(app: &App, args: RunnerArg) -> Result<ExitCode> {
    let answer = fetch_runner(app, &args.runner).await?;
    let runner = answer.runner.unwrap_or_default();
    let start = Box::pin(fetch_start(app, &runner)).await?;
    view::runner::print_detail(app.output(), &runner, start, &answer.events)?;
    OK
}

/// How the runner's newest run began. Its session knows that until another runner resumes it.
async fn fetch_start(app: &App, runner: &Runner) -> Result<Option<SessionStart>> {
    let spec = runner.spec.as_ref().and_then(|spec| spec.session.as_ref());
    let Some(spec) = spec.filter(|_| runner.epoch.is_some()) else { return Ok(None) };
    match crate::session::get(app, &spec.id).await {
        Ok(session) if session.runner == runner.id => Ok(session.summary.and_then(|summary| summary.start)),
        // Viewers see runners but no sessions, and a session can be deleted before its runner.
        Err(failure) if !matches!(failure.exit_status(), Exit::Permission | Exit::NotFound) => Err(failure),
        _ => Ok(None),
    }
}

/// Fetches one runner by name, id or unique id prefix.
///
/// # Errors
/// Fails in the same cases as [`run`].
pub(crate) async fn fetch_runner(app: &App, runner: &str) -> Result<GetRunnerResponse> {
    app.client()?
        .read(&format!("find runner {runner}"), async |channel| {
            let request = GetRunnerRequest { runner: runner.to_owned(), read: None };
            client::runners(channel).get_runner(request).await
        })
        .await
}
