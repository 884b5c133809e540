//! Lets a caller on any node propose changes to the Raft log, and make linearizable reads. Both need the leader, so the other
//! nodes forward their requests to it.

pub(crate) mod batcher;
pub(crate) mod concurrency;
pub(crate) mod core;
pub(crate) mod forward;
pub(crate) mod handle;
pub(crate) mod linearize;
mod nested_read;
pub(crate) mod propose;
pub(crate) mod read_rounds;
pub(crate) mod speculative;
