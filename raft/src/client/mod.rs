//! What callers ask of the cluster: proposals and confirmed reads, brought to whoever leads.

pub(crate) mod core;
pub(crate) mod crowd;
pub(crate) mod forward;
pub(crate) mod handle;
pub(crate) mod linearize;
pub(crate) mod pair;
pub(crate) mod propose;
pub(crate) mod read_rounds;
mod reading;
pub(crate) mod together;
