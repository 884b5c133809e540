//! Detects nested reads of the state. They deadlock the node if an apply comes between them, since a waiting writer goes first. That is
//! rare, so debug builds refuse every nested read.

use std::cell::Cell;

thread_local!(static READING: Cell<bool> = const { Cell::new(false) });

/// This thread holds the state's lock.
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
