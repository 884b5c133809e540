//! Shuffles a log and changes some of its actors, to test that the state machine survives any order of
//! entries.

use stratavore_model::{Actor, Entry, NodeId};

pub(crate) fn shuffle(entries: &mut [Entry], seed: u64) {
    let mut random = seed | 1;
    for at in (1..entries.len()).rev() {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let other = (random % (at as u64 + 1)) as usize;
        entries.swap(at, other);
    }
    // Every 17th entry is attributed to a node.
    for entry in entries.iter_mut().step_by(17) {
        entry.actor = Actor::Node(NodeId(1));
    }
}
