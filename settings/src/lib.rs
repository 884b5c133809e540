//! What the three programs share about being configured: layers of values with their origins, log output, context
//! files of the command line, where things lie on this machine, and the three lines of a failure.
//!
//! A value comes from the first of: flag, environment variable `STRATAVORE_SECTION__KEY`, configuration file, default.
//! This crate knows no other crate of the project: what may be configured is the type that the caller asks for.

pub mod agent;
pub mod amount;
pub mod context;
pub mod dirs;
mod error;
pub mod failure;
pub mod file;
mod interpolate;
mod layers;
mod loaded;
pub mod log;
pub mod owner;
pub mod project;
pub mod quotas;
mod sections;
mod sources;
mod stderr;
pub mod threads;
pub mod tilde;
mod tree;
pub mod write;
mod yaml;

pub use error::{ConfigError, chain};
pub use layers::load;
pub use loaded::{Loaded, Origin, Row};
pub use sections::SECTIONS;
pub use sources::{Environment, Flag, Sources};
