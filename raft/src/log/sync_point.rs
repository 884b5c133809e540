//! Test hooks around each sync, rename and write of the storage. They do nothing, except that a test's child process dies at the chosen
//! one (P19), and that a test can keep one node's log from being synced.

#[cfg(not(test))]
#[inline]
pub(crate) fn reached() {}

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

    static PASSED: AtomicU64 = AtomicU64::new(0);
    static FATAL: AtomicU64 = AtomicU64::new(u64::MAX);

    /// From now on, the process dies at the `n`th sync point it reaches, counted from 1.
    pub(crate) fn arm(n: u64) {
        PASSED.store(0, Ordering::SeqCst);
        FATAL.store(n, Ordering::SeqCst);
    }

    pub(crate) fn reached() {
        if PASSED.fetch_add(1, Ordering::SeqCst) + 1 == FATAL.load(Ordering::SeqCst) {
            // Like a kill: no destructor, no flush.
            std::process::abort();
        }
    }
}

#[cfg(test)]
mod stuck {
    use std::path::{Path, PathBuf};
    use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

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
