//! Detects a read of the state inside another read. A waiting writer has priority on the state's lock, so the node deadlocks if an entry
//! is applied between the two reads. That happens too rarely for tests to find it, so debug builds panic on every nested read.

use std::cell::Cell;

thread_local!(static READING: Cell<bool> = const { Cell::new(false) });

/// Marks this thread as holding the state's read lock until it is dropped.
pub(super) struct NestedReadGuard;

impl NestedReadGuard {
    pub(super) fn begin() -> Self {
        let is_nested = READING.replace(true);
        debug_assert!(!is_nested, "the state is read within a read of it, which can deadlock");
        Self
    }
}

impl Drop for NestedReadGuard {
    fn drop(&mut self) {
        READING.set(false);
    }
}
