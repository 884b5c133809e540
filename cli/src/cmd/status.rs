//! The `status` command, which prints an overview of the cluster. Without a quorum it shows one node's own state, and labels
//! that as stale, since it may be behind.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use stratavore_proto::v1::{GetBillRequest, GetStatusResponse};

use super::OK;
use crate::app::App;
use crate::client;
use crate::errors::{Exit, Result};
use crate::read;
use crate::view;

/// How long to wait for an answer that a quorum confirms, before falling back to the node's own state.
const QUORUM_READ_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Args)]
pub(crate) struct StatusArgs {
    /// Answer from the node's own state, without asking the leader.
    #[arg(long)]
    pub(crate) stale: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct OverviewArgs {
    #[command(flatten)]
    read: StatusArgs,
    /// Also show slots, uptime, how far nodes lag, and today's tokens and dollars.
    #[arg(long, conflicts_with = "stale")]
    metrics: bool,
}

/// Prints the status.
///
/// # Errors
/// Fails with exit code 7 when no node replies.
pub(crate) async fn run(app: &App, args: OverviewArgs) -> Result<ExitCode> {
    let status = get(app, args.read.stale).await?;
    let mut metrics = None;
    if args.metrics {
        let now = jiff::Timestamp::now().as_millisecond().unsigned_abs();
        // The bill is the record of spending. It counts whole days, so "since now" selects all of today (UTC).
        let request = GetBillRequest { by: vec!["day".into()], since_unix_ms: now, until_unix_ms: None };
        let call = async |channel| client::budgets(channel).get_bill(request.clone()).await;
        let bill = Box::pin(app.client()?.read("read the bill", call)).await?;
        metrics = Some(view::metrics::Metrics::of(&status, &bill.lines));
    }
    view::cluster::print_status(app.output(), &status, metrics)?;
    OK
}

/// Returns the status as a quorum confirms it. If that times out, or if `stale` is set, returns the answering node's own state.
///
/// # Errors
/// Fails in the same cases as [`run`].
pub(crate) async fn get(app: &App, stale: bool) -> Result<GetStatusResponse> {
    let client = app.client()?;
    if !stale {
        match read::status(client, stale, QUORUM_READ_TIMEOUT).await {
            Err(failure) if failure.exit() == Exit::Timeout => {}
            other => return other,
        }
    }
    let stale = true;
    read::status(client, stale, client::READ_TIMEOUT).await
}
