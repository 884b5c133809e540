//! The parts of the `stratavore` command-line program that need no terminal and no connection to a cluster. They are in a library
//! so that other crates can test them.

pub mod clock_skew;
pub mod destination;
pub mod filter;
pub mod task_file;
