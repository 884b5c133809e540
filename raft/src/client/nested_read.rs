//! Detects when a thread takes the read lock on the replicated state while it already holds that lock.
//!
//! A waiting writer has priority over new readers. If a writer starts to wait between the two reads, in order to apply a Raft log
//! entry, the thread and the writer deadlock. That happens too rarely for tests to find it, so debug builds panic on every nested
//! read.

use std::cell::Cell;

thread_local!(static IS_READING: Cell<bool> = const { Cell::new(false) });

/// While this guard exists, the thread is marked as holding the read lock.
pub(super) struct NestedReadGuard;

impl NestedReadGuard {
    pub(super) fn begin() -> Self {
        let is_nested = IS_READING.replace(true);
        debug_assert!(
            !is_nested,
            "this thread already holds the state's read lock; taking it again can deadlock"
        );
        Self
    }
}

impl Drop for NestedReadGuard {
    fn drop(&mut self) {
        IS_READING.set(false);
    }
}
