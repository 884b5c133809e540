//! Test hooks around each sync, rename and write of the storage. Outside tests they do nothing. Crash tests use them to abort the process
//! at a chosen point (rule P19 in docs/protocol.md), and other tests to block the syncs of one node's log.

/// Marks a *sync point*: a place at which a crash test may abort the process.
#[cfg(not(test))]
#[inline]
pub(crate) fn reached() {}

/// Called before the log at this path is synced. In tests, it blocks while that disk is set to be stuck.
#[cfg(not(test))]
#[inline]
pub(crate) fn before_log_sync(_log: &std::path::Path) {}

#[cfg(test)]
pub(crate) use armed::{arm, reached};
#[cfg(test)]
pub(crate) use stuck::{StuckDisk, before_log_sync};

#[cfg(test)]
mod armed {
    use std::sync::atomic::{AtomicU64, Ordering};

    static POINTS_REACHED: AtomicU64 = AtomicU64::new(0);
    static ABORT_AT: AtomicU64 = AtomicU64::new(u64::MAX);

    /// From now on, the process dies at the `n`th sync point it reaches, counted from 1.
    pub(crate) fn arm(n: u64) {
        POINTS_REACHED.store(0, Ordering::SeqCst);
        ABORT_AT.store(n, Ordering::SeqCst);
    }

    pub(crate) fn reached() {
        if POINTS_REACHED.fetch_add(1, Ordering::SeqCst) + 1 == ABORT_AT.load(Ordering::SeqCst) {
            // Like SIGKILL, this runs no destructors and flushes nothing.
            std::process::abort();
        }
    }
}

#[cfg(test)]
mod stuck {
    use std::path::{Path, PathBuf};
    use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

    /// The directories in which syncs are blocked.
    static STUCK: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
    static CHANGED: Condvar = Condvar::new();

    fn stuck() -> MutexGuard<'static, Vec<PathBuf>> {
        STUCK.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// While this exists, no sync of a log under its directory begins.
    pub(crate) struct StuckDisk(PathBuf);

    impl StuckDisk {
        pub(crate) fn below(directory: &Path) -> Self {
            stuck().push(directory.to_path_buf());
            Self(directory.to_path_buf())
        }
    }

    impl Drop for StuckDisk {
        fn drop(&mut self) {
            stuck().retain(|directory| *directory != self.0);
            CHANGED.notify_all();
        }
    }

    pub(crate) fn before_log_sync(log: &Path) {
        let is_stuck = |stuck: &mut Vec<PathBuf>| stuck.iter().any(|directory| log.starts_with(directory));
        drop(CHANGED.wait_while(stuck(), is_stuck).unwrap_or_else(PoisonError::into_inner));
    }
}
