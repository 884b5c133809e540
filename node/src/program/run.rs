//! `stratavored run`: runs until a signal asks it to stop, or it cannot continue.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use crate::program::exit::Failure;
use crate::server::{Options, Server};

/// Runs a node until SIGTERM or SIGINT.
///
/// # Errors
/// The node could not start, or had to stop on its own.
pub async fn run(options: Options) -> Result<(), Failure> {
    raise_file_limit();
    let watch = |kind| signal(kind).map_err(|error| Failure::generic("cannot watch for signals", &error));
    let (mut terminate, mut interrupt) = (watch(SignalKind::terminate())?, watch(SignalKind::interrupt())?);
    let mut server = tokio::select! {
        started = Server::start(options) => started?,
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    tokio::select! {
        _ = terminate.recv() => tracing::info!("SIGTERM: stopping"),
        _ = interrupt.recv() => tracing::info!("SIGINT: stopping"),
        // Exit without a graceful shutdown, which may need the storage that has just failed. The node is
        // designed to survive a crash.
        failure = server.failed() => return Err(failure),
    }
    // Shut down gracefully. Runners keep running.
    server.drain().await;
    Ok(())
}

/// Raises the limit on open files to the maximum. Each client connection and database file takes one, and the
/// usual soft limit of 1024 exists only for programs that use `select`.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }).ok();
}
