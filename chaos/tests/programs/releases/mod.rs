//! Tests the current programs against the recorded interface and stored data of every release.

mod automation;
mod promises;
mod sessions;
mod stored;
mod team;
