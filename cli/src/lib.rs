//! The parts of the command line that need no terminal and no connection. They are in a library so that other crates can test
//! them.

pub mod clock_skew;
pub mod filter;
