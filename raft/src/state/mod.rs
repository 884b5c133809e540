//! The replicated state in memory and on disk. These modules apply Raft log entries, store the result, take and install
//! snapshots, and compare the state between nodes.

pub(crate) mod db;
pub(crate) mod digests;
pub(crate) mod events;
pub(crate) mod machine;
pub(crate) mod rebuild;
pub(crate) mod refusals;
pub(crate) mod replies;
pub(crate) mod snapshot;
pub(crate) mod snapshot_stream;
pub(crate) mod store;
