//! `status`: the cluster at a glance. Answers without quorum too, labelled.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use stratavore_proto::v1::GetStatusResponse;

use super::OK;
use crate::app::App;
use crate::client;
use crate::errors::{Exit, Result};
use crate::read;
use crate::view;

/// A fresh answer is worth this long a wait before the node's own state must do.
const FRESH_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Args)]
pub(crate) struct StatusArgs {
    /// Answer from the node's own state, without asking the leader.
    #[arg(long)]
    pub(crate) stale: bool,
}

/// Prints the status.
///
/// # Errors
/// Exit 7 when no node replies.
pub(crate) async fn run(app: &App, args: StatusArgs) -> Result<ExitCode> {
    let status = get(app, args.stale).await?;
    view::cluster::print_status(app.output(), &status)?;
    OK
}

/// Asks for the status: a fresh one, else (or with `stale`) a node's own.
///
/// # Errors
/// As [`run`].
pub(crate) async fn get(app: &App, stale: bool) -> Result<GetStatusResponse> {
    let client = app.client()?;
    if !stale {
        match read::status(client, false, FRESH_WITHIN).await {
            Err(failure) if failure.exit() == Exit::Timeout => {}
            other => return other,
        }
    }
    read::status(client, true, client::READ_TIMEOUT).await
}
