//! Code that several commands use, and that is itself built from parts of commands. What needs no command lives outside `cmd`.

pub(super) mod chat;
pub(super) mod next_start;
