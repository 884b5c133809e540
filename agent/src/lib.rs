//! The host agent, `stratavore-agent`. This daemon runs on each host, where it starts and stops runners at the cluster's request.
//! This crate depends on the wire protocol (`stratavore_proto`), but knows nothing of the cluster's replicated state.
//!
//! The crate has three main modules:
//!
//! - [`shim`] implements the shim process.
//! - [`runner`] starts shims, reconnects to them and sends them requests.
//! - [`supervisor`] decides what to start and stop, without any I/O.
//!
//! [`sessions`] manages the files of coding-agent sessions. The remaining modules connect the main modules to the disk and the
//! network.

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
mod event_loop;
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
