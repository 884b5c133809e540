//! The `cluster export` command, which prints one node's copy of the replicated state as JSON.

use std::io::Write;
use std::process::ExitCode;

use stratavore_proto::v1::ExportStateRequest;

use crate::app::App;
use crate::client;
use crate::errors::{Exit, Failure, OK, Result};

/// Names the operation in error messages.
const OPERATION: &str = "export the state of the cluster";

/// Prints the state. If `required_index` is given, the node must have applied the Raft log up to exactly that index.
///
/// # Errors
/// Fails when the cluster refuses the request. If the node's applied index differs from `required_index`, the exit code is 5.
pub(crate) async fn run(app: &App, required_index: Option<u64>) -> Result<ExitCode> {
    // This is a new stream, not the reopening of one that broke.
    let is_reopening = false;
    let mut stream = app
        .client()?
        .open_stream(OPERATION, is_reopening, async |channel| {
            // `at: 0` accepts any index.
            client::cluster(channel)
                .export_state(ExportStateRequest { at: required_index.unwrap_or_default() })
                .await
        })
        .await?;
    let mut stdout = std::io::stdout().lock();
    loop {
        match stream.message().await.map_err(|status| Failure::from_status(&status, OPERATION))? {
            Some(chunk) if !chunk.data.is_empty() => stdout.write_all(&chunk.data)?,
            // An empty chunk marks the end of a complete export.
            Some(_) => break,
            None => {
                return Err(Failure::new(Exit::Generic, format!("cannot {OPERATION}"))
                    .cause("the node ended the stream before the export was complete")
                    .advise("try again"));
            }
        }
    }
    stdout.flush()?;
    OK
}
