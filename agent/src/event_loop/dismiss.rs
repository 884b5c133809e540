//! Tells the shim of an ended runner to exit, and waits until it has.

use std::time::Duration;

use crate::runner::{Client, ClientError};

/// A shim exits within milliseconds, or within ten seconds if a user is still attached to the terminal and reading the output.
const EXIT_TIMEOUT: Duration = Duration::from_secs(12);

/// Tells the shim to exit, and waits until it has. Also succeeds if the shim has already exited.
///
/// # Errors
/// Fails if the request to exit fails, for example because the runner has not ended. Returns [`ClientError::Timeout`] if the
/// shim accepts the request but does not exit in time.
pub(crate) async fn dismiss(shim: Client) -> Result<(), ClientError> {
    let mut status = shim.watch();
    match shim.request_exit().await {
        Ok(()) => {}
        Err(ClientError::Gone) => return Ok(()),
        Err(error) => return Err(error),
    }
    // The status channel closes when the shim exits.
    let exited = async { while status.changed().await.is_ok() {} };
    tokio::time::timeout(EXIT_TIMEOUT, exited).await.map_err(|_| ClientError::Timeout)
}
