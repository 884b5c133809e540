//! How the host agent manages its runners. This module starts shims, *adopts* (takes over) the shims that an earlier agent
//! process started, sends requests to shims, and reads the runners' output logs.
//!
//! Each runner has a directory on disk, which is the source of truth about it. Everything that this module keeps in memory is
//! also in that directory or in the shim, so nothing is lost when the agent dies.

mod adopt;
mod attach; // Connects a client to a runner's terminal.
mod client; // Sends requests to a shim.
mod dead_shim;
mod environment;
mod freeze; // Suspends and resumes the processes of a runner.
mod home; // Finds the directory in which a running shim writes its files.
mod host; // Detects how this host can limit and kill the processes of a runner.
mod launch;
mod logs;
mod stray; // Finds running shims whose directory is missing.
mod sweep; // Kills the processes that a dead shim has left behind.
mod unresponsive; // Handles shims that are running but cannot be reached.
mod zygote; // Starts the helper process that forks new shims.

pub use adopt::{AdoptError, Adoption, remove_dir, store_exit_record};
pub use attach::Attachment;
pub use client::{Client, ClientError};
pub use dead_shim::DeadShim;
pub(crate) use environment::{base_environment, search_path};
pub(crate) use home::read_life;
pub use host::{FencePreference, HostCapabilities};
pub use launch::{Launcher, StartError, StartSpec};
pub use logs::read_logs;
