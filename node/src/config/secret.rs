//! A wrapper for passwords in the configuration that keeps them out of debug output.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A string whose `Debug` output is masked. Serialization does not mask it. The `config show` command therefore does its own
/// masking, and recognises secrets by the names of their settings.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Returns the plain text. Use it only to authenticate to a server.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Whether no value was set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(not shown)")
    }
}
