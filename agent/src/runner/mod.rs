//! The agent's side of its shims: starts them, adopts them, talks to them, reads their logs.
//!
//! A runner's directory is the source of truth about it. All state here is also in a directory or behind a socket, so an agent that dies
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

pub use adopt::{AdoptError, Adoption, forget, settle};
pub use attach::Attachment;
pub use client::{Client, ClientError};
pub use dead_shim::DeadShim;
pub(crate) use environment::{base_environment, search_path};
pub(crate) use home::lives_elsewhere;
pub use host::{FencePreference, Host};
pub use launch::{Launcher, StartError, StartSpec};
pub use logs::read_logs;
