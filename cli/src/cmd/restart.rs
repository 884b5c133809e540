//! The `restart` command, which starts a runner again under the same id, whether or not it has ended.

use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::RestartRunnerRequest;
use uuid::Uuid;

use crate::app::App;
use crate::client;
use crate::complete;
use crate::errors::{OK, Result};
use crate::view;

#[derive(Debug, Clone, Args)]
pub(crate) struct RestartArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "RUNNER", add = complete::runners())]
    pub(crate) runner: String,
    /// Idempotency key: repeating the command with the same key does not restart the runner again.
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<Uuid>,
}

/// Requests the restart, and returns when the cluster has committed the request.
pub(crate) async fn run(app: &App, args: RestartArgs) -> Result<ExitCode> {
    let operation = format!("restart {}", args.runner);
    let answer = app
        .client()?
        .mutate(&operation, args.request_id, async |channel, request_id| {
            let request = RestartRunnerRequest { request_id, runner: args.runner.clone() };
            client::runners(channel).restart_runner(request).await
        })
        .await?;
    let verbose = false;
    view::runner::print(app.output(), &answer.runner.into_iter().collect::<Vec<_>>(), verbose)?;
    OK
}
