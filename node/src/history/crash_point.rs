//! Lets tests kill the node between any two steps of exporting an event to Postgres and RabbitMQ.

/// The step that has just been completed. Tests refer to the steps by these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    /// The open Postgres transaction has advanced the cursor, the row that names the last exported event.
    CursorMoved,
    /// That transaction has also written the *projection*: the events and the rows derived from them.
    Projected,
    /// That transaction has committed.
    Committed,
    /// A message has been sent to RabbitMQ.
    Published,
    /// RabbitMQ has confirmed a message.
    Confirmed,
    /// The node has recorded, in Postgres or in the replicated state, that the confirmed message was delivered.
    Marked,
}

/// In a debug build, kills the process with SIGKILL if `STRATAVORE_TEST_DIE_AT_STEP` names this step. Does nothing in a release
/// build.
pub(crate) fn crash_if_requested(step: CrashPoint) {
    #[cfg(debug_assertions)]
    crash::kill_if_requested(step);
    #[cfg(not(debug_assertions))]
    let _ = step;
}

/// Not part of a release build.
#[cfg(debug_assertions)]
mod crash {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    use rustix::process::{Signal, getpid, kill_process};

    use super::CrashPoint;

    /// Names a step and a count. With `Committed:3`, the process is killed when it reaches `Committed` for the third time.
    const ENV_VAR: &str = "STRATAVORE_TEST_DIE_AT_STEP";

    /// The step name and the count from [`ENV_VAR`].
    static REQUESTED_CRASH: LazyLock<Option<(String, u64)>> = LazyLock::new(|| {
        let text = std::env::var(ENV_VAR).ok()?;
        let (step, times) = text.split_once(':')?;
        Some((step.to_owned(), times.parse().ok()?))
    });

    /// How often the requested step has been reached.
    static TIMES_REACHED: AtomicU64 = AtomicU64::new(0);

    pub(super) fn kill_if_requested(step: CrashPoint) {
        let Some((requested_step, times)) = REQUESTED_CRASH.as_ref() else { return };
        if format!("{step:?}") == *requested_step
            && TIMES_REACHED.fetch_add(1, Ordering::Relaxed) + 1 == *times
        {
            // The result is ignored, since a process is always allowed to kill itself.
            kill_process(getpid(), Signal::KILL).ok();
        }
    }
}
