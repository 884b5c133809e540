//! Durable storage for the Raft log and the node's vote.

pub(crate) mod group_commit;
pub(crate) mod size_limit;
// The high-water mark: a file that records how far the log has been synced to disk.
pub(crate) mod mark;
pub(crate) mod store;
// Hooks at which tests can abort the process or delay a sync to disk.
pub(crate) mod sync_point;
// What is kept in memory: the ids of the last committed, purged and stored entries, the log's size, and its newest entries.
pub(crate) mod tail;
