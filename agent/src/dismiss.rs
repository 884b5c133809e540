//! Tells the shim of an ended runner to exit, and waits until it has. A *shim* is the process that owns one runner's terminal and
//! outlives the agent.

use std::time::Duration;

use crate::runner::{Client, ClientError};

/// A shim exits within milliseconds, or within ten seconds if an attached client is still reading its output.
const EXIT_TIMEOUT: Duration = Duration::from_secs(12);

/// Succeeds when the shim has exited, also if it had exited before.
///
/// # Errors
/// As [`Client::reap`], and [`ClientError::Timeout`] when the shim agrees but does not exit.
pub(crate) async fn dismiss(client: Client) -> Result<(), ClientError> {
    let mut watch = client.watch();
    match client.reap().await {
        Ok(()) => {}
        Err(ClientError::Gone) => return Ok(()),
        Err(error) => return Err(error),
    }
    let exited = async { while watch.changed().await.is_ok() {} };
    tokio::time::timeout(EXIT_TIMEOUT, exited).await.map_err(|_| ClientError::Timeout)
}
