//! What the command line decides without a terminal and without a connection, apart from the program, so that others can try it.

pub mod clock_skew;
pub mod filter;
