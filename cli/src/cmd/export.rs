//! The `cluster export` command, which prints one node's copy of the replicated state as JSON.

use std::io::Write;
use std::process::ExitCode;

use stratavore_proto::v1::ExportStateRequest;

use super::OK;
use crate::app::App;
use crate::client;
use crate::errors::{Exit, Failure, Result};

/// Names the operation in error messages.
const OPERATION: &str = "export the state of the cluster";

/// Prints the state. If `at` is given, the node must have applied the Raft log up to exactly that index.
///
/// # Errors
/// Fails when the cluster refuses the request. The exit code is 5 if the reason is that the node is at another index.
pub(crate) async fn run(app: &App, at: Option<u64>) -> Result<ExitCode> {
    let is_reopened = false;
    let mut stream = app
        .client()?
        .open(OPERATION, is_reopened, async |channel| {
            client::cluster(channel).export_state(ExportStateRequest { at: at.unwrap_or_default() }).await
        })
        .await?;
    let mut stdout = std::io::stdout().lock();
    loop {
        match stream.message().await.map_err(|status| Failure::from_status(&status, OPERATION))? {
            Some(piece) if !piece.data.is_empty() => stdout.write_all(&piece.data)?,
            // An empty piece marks the end of a complete export.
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
