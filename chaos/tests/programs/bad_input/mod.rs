//! Tests that bad input gets a clear error with a next step and the right exit code, and that no acknowledged data is
//! lost.

mod arguments;
mod capacity;
mod frames;
mod full_disk;
mod nodes;
mod restore;
mod start_up;
mod stored_data;
