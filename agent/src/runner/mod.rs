//! The agent's side of its shims. A *shim* is the process that owns one runner's terminal and outlives the agent. This module starts
//! shims, *adopts* (takes over) those of an earlier agent process, sends them requests, and reads their logs.
//!
//! A runner's directory is the source of truth about the runner. All state here is also in that directory or in the shim, so an agent that dies
//! loses nothing.

mod adopt;
mod attach;
mod client;
mod dead_shim;
mod environment;
mod freeze;
mod home;
mod host;
mod launch;
mod logs;
mod stray;
mod sweep;
mod unresponsive;
mod zygote;

pub use adopt::{AdoptError, Adoption, remove_dir, store_exit_record};
pub use attach::Attachment;
pub use client::{Client, ClientError};
pub use dead_shim::DeadShim;
pub(crate) use environment::{base_environment, search_path};
pub(crate) use home::lives_elsewhere;
pub use host::{FencePreference, Host};
pub use launch::{Launcher, StartError, StartSpec};
pub use logs::read_logs;
