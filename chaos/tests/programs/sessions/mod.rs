//! Agent sessions with the real programs, on hosts that share no files.

mod agents;
mod bad_input;
mod beside;
mod deaths;
mod laptop;
mod store;
mod ways_on;

use stratavore_chaos::farm::Lease;

/// Short, so that a dead host is noticed soon.
const LEASE: Lease = Lease { ttl_ms: 6_000, renew_ms: 1_000, kill_grace_ms: 3_000, hold_ms: 10_000 };
/// A plain command that stays, for what needs no agent.
const IDLE: [&str; 2] = ["sleep", "100000"];
