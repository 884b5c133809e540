//! Lets tests kill the node between any two steps of exporting an event to Postgres and RabbitMQ.

/// The step that has just been completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    /// The open Postgres transaction has advanced the record of the last exported event.
    CursorMoved,
    /// That transaction has also written the events and the rows derived from them.
    Projected,
    /// That transaction has committed.
    Committed,
    /// A message has been sent to RabbitMQ.
    Published,
    /// RabbitMQ has confirmed a message.
    Confirmed,
    /// The delivery has been recorded.
    Marked,
}

/// In a debug build, kills the process with SIGKILL if an environment variable names this step. Does nothing
/// in a release build.
pub(crate) fn reached(step: CrashPoint) {
    #[cfg(debug_assertions)]
    crash::at(step);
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

    /// With the value `Committed:3`, for example, the process is killed when it reaches that step for the
    /// third time.
    const VARIABLE: &str = "STRATAVORE_TEST_DIE_AT_STEP";

    static WANTED: LazyLock<Option<(String, u64)>> = LazyLock::new(|| {
        let text = std::env::var(VARIABLE).ok()?;
        let (step, times) = text.split_once(':')?;
        Some((step.to_owned(), times.parse().ok()?))
    });

    /// How often the wanted step has been reached.
    static REACHED: AtomicU64 = AtomicU64::new(0);

    pub(super) fn at(step: CrashPoint) {
        let Some((wanted, times)) = WANTED.as_ref() else { return };
        if format!("{step:?}") == *wanted && REACHED.fetch_add(1, Ordering::Relaxed) + 1 == *times {
            // Nothing can be done about a failure, and killing one's own process does not fail.
            kill_process(getpid(), Signal::KILL).ok();
        }
    }
}
