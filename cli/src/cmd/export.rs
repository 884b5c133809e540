//! The `cluster export` command, which prints one node's copy of the replicated state as JSON.

use std::io::Write;
use std::process::ExitCode;

use stratavore_proto::v1::ExportStateRequest;

use super::OK;
use crate::app::App;
use crate::client;
use crate::errors::{Exit, Failure, Result};

const OPERATION: &str = "export the state of the cluster";

/// Prints the state. If `at` is given, the node must have applied the Raft log up to exactly that index.
///
/// # Errors
/// Fails with exit code 5 when the node is at another index, and when the cluster refuses the request.
pub(crate) async fn run(app: &App, at: Option<u64>) -> Result<ExitCode> {
    let mut stream = app
        .client()?
        .open(OPERATION, false, async |channel| {
            client::cluster(channel).export_state(ExportStateRequest { at: at.unwrap_or_default() }).await
        })
        .await?;
    let mut stdout = std::io::stdout().lock();
    loop {
        match stream.message().await.map_err(|status| Failure::from_status(&status, OPERATION))? {
            Some(piece) if !piece.data.is_empty() => stdout.write_all(&piece.data)?,
            Some(_) => break,
            None => {
                return Err(Failure::new(Exit::Generic, format!("cannot {OPERATION}"))
                    .cause("the node ended the stream before the export was complete")
                    .next("try again"));
            }
        }
    }
    stdout.flush()?;
    OK
}
