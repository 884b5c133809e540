//! Test hooks around each file sync, rename and write in Raft's storage code. Outside tests they do nothing. Crash tests use them
//! to abort the process at a chosen point (rule P19 in docs/internals/protocol.md). Other tests use them to block the syncs of one node's
//! Raft log.

/// Marks a *sync point*: a place at which a crash test may abort the process.
#[cfg(not(test))]
#[inline]
pub(crate) fn reached() {}

/// Called before the Raft log at this path is synced. In tests, it blocks while a `StuckDisk` covers the path.
#[cfg(not(test))]
#[inline]
pub(crate) fn before_log_sync(_log: &std::path::Path) {}

#[cfg(test)]
pub(crate) use crash::{abort_at, reached};
#[cfg(test)]
pub(crate) use stuck::{StuckDisk, before_log_sync};

#[cfg(test)]
mod crash {
    use std::sync::atomic::{AtomicU64, Ordering};

    static POINTS_REACHED: AtomicU64 = AtomicU64::new(0);
    static ABORT_AT: AtomicU64 = AtomicU64::new(u64::MAX);

    /// Makes the process abort at the `n`th sync point that it reaches from now on. The count starts at 1.
    pub(crate) fn abort_at(n: u64) {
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
    static STUCK_DIRECTORIES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
    static CHANGED: Condvar = Condvar::new();

    fn lock_stuck_directories() -> MutexGuard<'static, Vec<PathBuf>> {
        STUCK_DIRECTORIES.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates a disk that hangs. While this value exists, every sync of a Raft log under its directory blocks before it
    /// begins.
    pub(crate) struct StuckDisk(PathBuf);

    impl StuckDisk {
        pub(crate) fn covering(directory: &Path) -> Self {
            lock_stuck_directories().push(directory.to_path_buf());
            Self(directory.to_path_buf())
        }
    }

    impl Drop for StuckDisk {
        fn drop(&mut self) {
            lock_stuck_directories().retain(|directory| *directory != self.0);
            CHANGED.notify_all();
        }
    }

    pub(crate) fn before_log_sync(log: &Path) {
        let is_stuck = |stuck: &mut Vec<PathBuf>| stuck.iter().any(|directory| log.starts_with(directory));
        drop(CHANGED.wait_while(lock_stuck_directories(), is_stuck).unwrap_or_else(PoisonError::into_inner));
    }
}
