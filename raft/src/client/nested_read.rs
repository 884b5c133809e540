//! Detects when a thread takes the read lock on the replicated state while it already holds that lock.
//!
//! Such a nested read can deadlock, because a waiting writer has priority over new readers. Suppose that the writer, which
//! applies Raft log entries, asks for the lock between the two reads. The writer then waits for the first read to end, and the
//! second read waits for the writer. That happens too rarely for tests to find it, so debug builds panic on every nested read.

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
