//! Black-box tests of the shim. Every test starts the real binary and observes it from another process.
#![allow(clippy::unwrap_used, reason = "clippy's exemption for tests does not see their helpers")]

mod adoption;
mod attach;
mod deadlines;
mod ends;
mod full_disk;
mod pause;
mod support;
mod terminal;
mod tree;
mod typed;
mod zygote;
