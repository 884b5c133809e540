//! Reads large tables in pages. No entry is applied while the state's lock is held, so it is released between two pages.

use stratavore_model::{SessionRecord, State};
use stratavore_raft::Handle;

/// The most rows that are read under one lock.
pub(crate) const PAGE_ROWS: usize = 1024;

/// Visits each session once. A session that is added or removed meanwhile might be left out.
pub(crate) fn for_each_session(raft: &Handle, mut visit: impl FnMut(&SessionRecord, &State)) {
    let mut after = None;
    loop {
        after = raft.read(|state| {
            state.sessions_after(after).take(PAGE_ROWS).fold(None, |_, session| {
                visit(session, state);
                Some(session.id)
            })
        });
        if after.is_none() {
            return;
        }
    }
}
