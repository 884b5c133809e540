//! Durable storage for the Raft log and the node's vote.

pub(crate) mod bound;
pub(crate) mod group_commit;
pub(crate) mod mark;
pub(crate) mod store;
pub(crate) mod sync_point;
pub(crate) mod tail;
