//! `stratavored run`: runs a cluster node until a signal stops it or a fatal error occurs.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

use crate::exit::Failure;
use crate::server::{Options, Server};

/// Runs a node until SIGTERM or SIGINT.
pub async fn run(options: Options) -> Result<(), Failure> {
    raise_file_limit();
    let listen_for =
        |kind| signal(kind).map_err(|error| Failure::generic("cannot watch for signals", &error));
    let (mut terminate, mut interrupt) =
        (listen_for(SignalKind::terminate())?, listen_for(SignalKind::interrupt())?);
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
        failure = server.wait_for_failure() => return Err(failure),
    }
    // Shut down gracefully. The commands that the cluster runs on its hosts keep running.
    server.shut_down_gracefully().await;
    Ok(())
}

/// Raises the soft limit on open files to the hard limit, because each client connection and each database file needs a file
/// descriptor. The usual soft limit of 1024 exists only for programs that use the `select` system call, which cannot handle
/// higher descriptor numbers.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }).ok();
}
