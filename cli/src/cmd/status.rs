//! The `status` command, which prints an overview of the cluster. Without a quorum, it shows the state of the node that answers.
//! That state might be out of date, so the output marks it as stale.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use stratavore_proto::v1::{GetBillRequest, GetStatusResponse};

use crate::app::App;
use crate::client;
use crate::cluster_reads;
use crate::errors::{Exit, OK, Result};
use crate::view;

/// How long to wait for an answer that a quorum confirms, before falling back to the node's own state.
const QUORUM_READ_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct StaleReadArgs {
    /// Answer from the node's own state, without asking the leader.
    #[arg(long)]
    pub(crate) stale: bool,
}

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct StatusCommandArgs {
    #[command(flatten)]
    stale_read: StaleReadArgs,
    /// Also show the hosts' used and total capacity, uptime, how far nodes lag, and today's model usage in tokens and dollars.
    #[arg(long, conflicts_with = "stale")]
    metrics: bool,
}

/// Prints the status.
///
/// # Errors
/// Fails with exit code 7 when no node replies.
pub(crate) async fn run(app: &App, args: StatusCommandArgs) -> Result<ExitCode> {
    let status = fetch(app, args.stale_read.stale).await?;
    let mut metrics = None;
    if args.metrics {
        let now = stratavore_settings::clock::unix_ms();
        // The bill counts whole days, so a range that starts at `now` includes all of today (UTC).
        let request = GetBillRequest { by: vec!["day".into()], since_unix_ms: now, until_unix_ms: None };
        let call = async |channel| client::budgets(channel).get_bill(request.clone()).await;
        let bill = Box::pin(app.client()?.read("read the bill", call)).await?;
        metrics = Some(view::metrics::Metrics::compute(&status, &bill.lines));
    }
    view::cluster::print_status(app.output(), &status, metrics)?;
    OK
}

/// Returns the cluster's status, confirmed by a quorum. If the confirmation times out, or if `stale` is set, returns the
/// answering node's own state.
///
/// # Errors
/// Fails with exit code 7 when no node replies.
pub(crate) async fn fetch(app: &App, stale: bool) -> Result<GetStatusResponse> {
    let client = app.client()?;
    if !stale {
        match cluster_reads::fetch_status(client, stale, QUORUM_READ_TIMEOUT).await {
            Err(failure) if failure.exit_status() == Exit::Timeout => {}
            other => return other,
        }
    }
    let stale = true;
    cluster_reads::fetch_status(client, stale, client::READ_TIMEOUT).await
}
