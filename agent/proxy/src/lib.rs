//! The model proxy, a process on each host. Runners send their requests for language models through it. The proxy holds the API
//! keys and counts what each runner spends. It delays a request while a budget is used up or the model provider's rate limit is
//! reached. See docs/concepts/budgets.md.
//!
//! The proxy and the host agent communicate only through the files below, so each survives a crash of the other.
//!
//! ```text
//! FILE             WRITTEN BY   PURPOSE
//! lock             host agent   locked while a proxy is running
//! port             host agent   the port on which the proxy listens
//! program          host agent   identifies the executable that the proxy should run
//! prices           host agent   the cluster's price list
//! routes/RUNNER/
//!     route        host agent   where the runner's requests go
//!     terms        host agent   the runner's grants
//!     ledger-ID    proxy        the ledger, a record of the runner's requests; one file for each proxy process
//!     waiting      proxy        the runner's oldest request that is being delayed
//!     limits       proxy        the rate limits that the provider last reported
//!     error        proxy        why the last request of the runner's conversation has failed
//! ```

mod admit;
mod aws_frames;
mod call;
mod confine;
mod diagnosis;
mod files;
mod ledger;
mod limits;
mod network;
mod price;
mod probe;
mod relay;
mod report;
mod respond;
mod route;
mod serve;
#[cfg(test)]
mod tests;
mod upstream;
mod usage;
pub mod watchdog;

use stratavore_settings::clock::unix_ms;

pub use confine::Confinement;
pub use files::{Dir, Waiting};
pub use probe::test_provider;
pub use report::{Reporter, record_estimated_usage};
pub use route::{
    Provider, Route, Variables, choose_pool_logins, drop_overridden_logins, is_credential_variable,
    selects_cloud, take_explicit_logins,
};

/// Whether the proxy forwards a runner's requests (rule S8 in docs/internals/protocol.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Life {
    /// Its requests are forwarded.
    Running,
    /// Its host has been out of contact with the cluster for too long, and has frozen it. Its requests wait.
    Frozen,
    /// It has ended, or must stop because its host has been out of contact for too long. Its requests are refused.
    Over,
}

/// A function that returns the [`Life`] of the named runner. [`Dir`] is the directory with the files listed above.
pub type ReadLife = fn(&Dir, &str) -> Life;

/// The parts of the proxy that admit requests and count their usage. They need no socket, and are exported so that the
/// simulation in `chaos/sim` can run them on a simulated clock.
pub mod sans_io {
    pub use crate::admit::{AdmitDecision, LedgerEntry, PendingRequest, RunnerContext};
    pub use crate::usage::{Counter, Tokens};
}

/// A host's clocks.
#[derive(Debug, Clone, Copy)]
pub struct Clocks {
    /// Milliseconds since the host booted.
    pub boot_ms: fn() -> u64,
    /// Milliseconds since 1970.
    pub unix_ms: fn() -> u64,
}

impl Clocks {
    const SYSTEM: Self = Self { boot_ms, unix_ms };
}

/// The error message for a request whose runner has ended. It says "session" because that is what users call a runner that runs
/// a coding agent.
const RUNNER_ENDED_MESSAGE: &str = "the session has ended on this host";

/// Reads `CLOCK_BOOTTIME` in milliseconds. That clock is the same for all processes of a host, and cannot be set.
fn boot_ms() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    now.tv_sec.unsigned_abs() * 1000 + now.tv_nsec.unsigned_abs() / 1_000_000
}

fn random_bytes<const N: usize>() -> std::io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| std::io::Error::other(error.to_string()))?;
    Ok(bytes)
}

/// Shortens a name, such as that of a model, so that it fits into a 512-byte record of the ledger. Also replaces control
/// characters with spaces.
fn sanitize_name(text: &str) -> String {
    text[..text.floor_char_boundary(128)].replace(char::is_control, " ")
}
