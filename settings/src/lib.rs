//! What the three programs share about being configured: layers of values with their origins, log output, context
//! files of the command line, where things lie on this machine, and the three lines of a failure.
//!
//! A value comes from the first of: flag, environment variable `STRATAVORE_SECTION__KEY`, configuration file, default.
//! This crate knows no other crate of the project: what may be configured is the type that the caller asks for.

pub mod context;
pub mod dirs;
mod error;
pub mod failure;
pub mod file;
mod loaded;
pub mod log;
mod sections;
mod sources;
mod stderr;
mod tree;
pub mod write;
mod yaml;

pub use error::{ConfigError, chain};
pub use loaded::{Loaded, Origin, Row, load};
pub use sections::SECTIONS;
pub use sources::{Environment, Flag, Sources};
