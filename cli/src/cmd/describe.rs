//! The `describe` command, which prints the details and recent events of one runner. Other commands use [`fetch_runner`] to
//! look up a runner.

use std::process::ExitCode;

use stratavore_proto::v1::{GetRunnerRequest, GetRunnerResponse};

use crate::app::App;
use crate::client;
use crate::complete;
use crate::errors::{OK, Result};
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
    view::runner::print_detail(app.output(), &answer.runner.unwrap_or_default(), &answer.events)?;
    OK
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
