//! The model proxy of a host: it holds the API keys, counts what sessions spend, and makes requests wait for budgets and for
//! the limits of providers. See docs/budgets.md.
//!
//! The agent and the proxy share only files, so either may die at any time. A grant is a part of a budget that the host may spend
//! without asking the cluster.
//!
//! ```text
//! lock, port, program        the listening socket, and the binary to run     written by the agent
//! prices                     the cluster's price list                        the agent
//! routes/RUNNER/route        where its requests go                           the agent
//!               terms        its grants                                      the agent
//!               ledger-ID    its requests, a file for each proxy process     the proxy
//!               waiting      its oldest request that waits                   the proxy
//!               limits       the rate limits that the provider last reported the proxy
//! ```

mod admit;
mod files;
mod ledger;
mod limits;
mod relay;
mod report;
mod route;
mod serve;
#[cfg(test)]
mod tests;
mod upstream;
mod usage;
pub mod watchdog;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use files::{Dir, Waiting};
pub use report::{Reporter, estimate};
pub use route::{Provider, Route, Variables, choose_accounts, is_login, set_aside};

/// Tells whether the runner of this name has ended, or has reached the deadline by which it must stop without contact to the
/// cluster. No request is sent for it after that (rule S8 in docs/protocol.md).
pub type IsOver = fn(&Dir, &str) -> bool;

/// The logic that admits, counts and reports requests without a socket, for callers that run it on a clock other than the machine's: the
/// simulation in `chaos/sim`.
pub mod sans_io {
    pub use crate::admit::{AdmitDecision, Entry, Runner, Ticket};
    pub use crate::usage::{Counter, Tokens};
}

/// A host's clocks.
#[derive(Debug, Clone, Copy)]
pub struct Clocks {
    pub boot_ms: fn() -> u64,
    pub unix_ms: fn() -> u64,
}

impl Clocks {
    const SYSTEM: Self = Self { boot_ms, unix_ms };
}

/// Why a request fails when [`IsOver`] says so.
const ENDED: &str = "the session has ended on this host";

/// CLOCK_BOOTTIME, which all processes of a host share and nobody sets.
fn boot_ms() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    now.tv_sec.unsigned_abs() * 1000 + now.tv_nsec.unsigned_abs() / 1_000_000
}

fn unix_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

fn random<const N: usize>() -> std::io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| std::io::Error::other(error.to_string()))?;
    Ok(bytes)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Shortens a name so that it fits a 512-byte record of the ledger, and replaces control characters.
fn name(text: &str) -> String {
    text[..text.floor_char_boundary(128)].replace(char::is_control, " ")
}
