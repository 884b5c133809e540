//! Checks at start-up that the process may create enough threads. Otherwise tokio or RocksDB would panic or abort without saying why.

use std::sync::RwLock;
use std::thread;

use crate::failure::{Code, Failure};

/// The advice shown when the limit of threads is reached.
pub const LIMIT_ADVICE: &str =
    "end some processes, or raise the limit (ulimit -u, TasksMax=, kernel.pid_max)";

/// Checks that `count` more threads can run at once, by starting them and blocking each on a lock until all have started.
///
/// # Errors
/// A failure with the generic exit code, after which systemd restarts the service.
pub fn check_can_spawn<C: Code>(count: usize) -> Result<(), Failure<C>> {
    let gate = RwLock::new(());
    thread::scope(|scope| {
        let _closed = gate.write();
        let start = || thread::Builder::new().stack_size(64 * 1024).spawn_scoped(scope, || drop(gate.read()));
        (0..count).try_for_each(|_| start().map(drop))
    })
    .map_err(|error| {
        Failure::new(
            C::GENERIC,
            "cannot start",
            format!("the limit of processes and threads is reached: {error}"),
            LIMIT_ADVICE,
        )
    })
}
