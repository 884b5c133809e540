//! The command line's logic that needs no terminal and no connection, separate from the program so that other crates can test it.

pub mod clock_skew;
pub mod filter;
