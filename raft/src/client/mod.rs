//! The path of proposals and linearizable reads from a caller on any node to the leader.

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
