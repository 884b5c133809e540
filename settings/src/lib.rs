//! Configuration code shared by the three programs: layered values with their origins, log output, the command line's context files,
//! locations on this machine, the wall clock, back-off, and the three-line failure message.
//!
//! A value comes from the first of: flag, environment variable `STRATAVORE_SECTION__KEY`, configuration file, default. This crate
//! depends on no other crate of the project: the type that the caller asks for defines what may be configured.

pub mod address;
pub mod agent;
pub mod amount;
pub mod backoff;
pub mod ca_bundle;
pub mod clock;
pub mod context;
pub mod dirs;
mod error;
pub mod failure;
pub mod file;
mod interpolate;
mod layers;
mod loaded;
pub mod log;
#[cfg(target_os = "linux")]
pub mod owner;
pub mod project;
pub mod quotas;
pub mod remove;
mod sections;
mod sources;
mod stderr;
pub mod subordinate;
pub mod threads;
pub mod tilde;
pub mod timer;
mod tree;
pub mod user_file;
pub mod write;
mod yaml;
pub mod yaml_lint;

pub use error::{ConfigError, format_error_chain};
pub use layers::load;
pub use loaded::{Loaded, Origin, Row};
pub use sections::SECTIONS;
pub use sources::{Environment, Flag, Sources};
