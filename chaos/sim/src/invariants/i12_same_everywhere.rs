//! Checks that all nodes have the same state at the same log index (rules I12, P24 in docs/internals/protocol.md).

use stratavore_model::State;

/// Only every eighth index is checked: a digest costs more than an entry, and states that differ once keep
/// differing.
const DIGEST_EVERY: u64 = 8;

/// The digest that every node must have at this index; `None` if this index is not checked.
pub(crate) fn expected(index: u64, mirror: &mut State) -> Option<[u8; 32]> {
    index.is_multiple_of(DIGEST_EVERY).then(|| digest(mirror))
}

/// Whether the state has the expected digest.
pub(crate) fn holds(expected: Option<[u8; 32]>, state: &mut State) -> bool {
    expected.is_none_or(|expected| digest(state) == expected)
}

/// Flushes first, as nodes do after every batch; otherwise everything that ever changed is hashed again each
/// time.
fn digest(state: &mut State) -> [u8; 32] {
    state.flush_digest();
    state.digest()
}
