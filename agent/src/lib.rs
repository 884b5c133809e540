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

mod data_dir;
mod egress;
pub mod epoch;
mod event_loop;
pub mod isolation;
mod link;
mod machine;
mod program;
pub mod runner;
pub mod sans_io;
pub mod sessions;
pub mod shim;
mod streams;
pub mod supervisor;

pub use config::{AgentConfig, AgentSection, ModelProxy};
pub use program::main;
use stratavore_settings::agent as config;
