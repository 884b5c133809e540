//! Detects a full process table before a runtime or a database does: those panic or abort without saying why.

use std::sync::RwLock;
use std::thread;

use crate::failure::{Code, Failure};

/// What to do about it.
pub const NEXT: &str = "end some processes, or raise the limit (ulimit -u, TasksMax=, kernel.pid_max)";

/// Whether `count` more threads can run concurrently.
///
/// # Errors
/// If they cannot, with an exit code on which a service is restarted.
pub fn check_room<C: Code>(count: usize) -> Result<(), Failure<C>> {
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
            NEXT,
        )
    })
}
