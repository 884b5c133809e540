//! What the host agent knows of its machine: facts and load, memory, disk space and clocks.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod facts;
pub(crate) mod memory;
pub(crate) mod user;
