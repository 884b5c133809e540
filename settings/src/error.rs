//! Configuration errors, and how an error is formatted. Values of secrets are never echoed.

use std::error::Error;
use std::path::PathBuf;

/// An error and its causes on one line, without repeating any text.
#[must_use]
pub fn format_error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}

/// Each message names the file, variable or flag to change.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file given with `--config` does not exist.
    #[error("there is no configuration file {}; check --config", path.display())]
    Missing { path: PathBuf },
    #[error("cannot read the configuration file {}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("the configuration file {} has more than {limit} bytes", path.display())]
    TooLarge { path: PathBuf, limit: u64 },
    /// Not YAML, an unknown key, a value of the wrong type, a missing variable. `message` has the location and, for an unknown key, the
    /// known keys.
    #[error("{}:{line}:{column}: {message}", path.display())]
    File { path: PathBuf, line: u64, column: u64, message: String },
    #[error("the environment variable {name} is wrong: {message}")]
    Variable { name: String, message: String },
    #[error("{name} is wrong: {message}")]
    Flag { name: String, message: String },
    /// The configuration type does not round-trip through JSON. This is a bug, not a user error.
    #[error("the configuration cannot be put together: {0}")]
    Shape(#[from] serde_json::Error),
}
