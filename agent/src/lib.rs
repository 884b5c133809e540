//! The agent, `stratavore-agent`. One runs on each host, and starts and stops runners as the cluster requests. A runner is one
//! command on a host. The agent depends on the wire protocol (`proto`) and knows nothing of the replicated state.
//!
//! It has three main parts. A [`shim`] is a process that owns one runner's terminal and outlives the agent. [`runner`] starts shims,
//! reconnects to them and sends them requests. [`supervisor`] decides what to start and stop, without any I/O. The other modules
//! connect these three parts to the disk and the network, and [`sessions`] manages the files of coding-agent sessions.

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
