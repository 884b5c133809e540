//! One agent per host: supervises runners through their shims, and applies the cluster's desired state. Knows the wire protocol
//! (`proto`) and nothing of the replicated state.
//!
//! Three parts: [`shim`] keeps one runner and outlives everything else; [`runner`] starts, adopts and talks to shims;
//! [`supervisor`] decides, without any I/O. The rest is a thin shell around the last two.

mod account;
mod adopt;
mod args;
mod clock;

mod control;
mod data_dir;
mod dir_pool;
mod disk;
mod dismiss;
pub mod epoch;
mod failure;
mod host;
mod host_memory;
mod join;
mod ledger;
mod link;
mod lock;
mod membership;
mod missing_intents;
mod program;
mod registry;
mod retention;
mod run;
pub mod runner;
pub mod sans_io;
pub mod sessions;
mod shell;
pub mod shim;
mod sockets;
mod stop;
mod streams;
pub mod supervisor;
mod systemd;
mod trust;
mod watermarks;

pub use config::{AgentConfig, AgentSection, ModelProxy};
pub use program::main;
use stratavore_settings::agent as config;
