//! I12, P24: at equal index every node has the same state.

use stratavore_model::State;

/// A digest costs more than an entry, and states that differ once differ from then on.
const DIGEST_EVERY: u64 = 8;

/// The digest that every node must have at this index; none where no node is checked.
pub(crate) fn expected(index: u64, mirror: &mut State) -> Option<[u8; 32]> {
    index.is_multiple_of(DIGEST_EVERY).then(|| digest(mirror))
}

/// Whether a node that has applied up to there has it.
pub(crate) fn holds(expected: Option<[u8; 32]>, state: &mut State) -> bool {
    expected.is_none_or(|expected| digest(state) == expected)
}

/// Settled, as nodes do after every batch; otherwise everything that ever changed is hashed again each time.
fn digest(state: &mut State) -> [u8; 32] {
    state.flush_digest();
    state.digest()
}
