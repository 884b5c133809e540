//! End-to-end tests of agent sessions with the real programs, on hosts that share no files.

mod access;
mod agents;
mod bad_input;
mod broken_hosts;
mod checks;
mod continuing;
pub(crate) mod corrections;
mod deaths;
mod delivery;
mod demanding;
pub(crate) mod habits;
mod images;
mod laptop;
pub(crate) mod like;
mod merges;
mod messages;
mod profiles;
mod results;
pub(crate) mod store;
mod unsaved;
mod workflows;

use stratavore_chaos::farm::Lease;

/// The lease is short, so that a dead host is noticed soon.
const LEASE: Lease = Lease { ttl_ms: 6_000, renew_ms: 1_000, kill_grace_ms: 3_000, hold_ms: 10_000 };
/// A command that keeps running, for tests that need no coding agent.
const IDLE: [&str; 2] = ["sleep", "100000"];
