//! A configuration that knows which layer each value came from.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use serde_json::Value;

use crate::tree;

/// Which layer a value came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    Default,
    File(PathBuf),
    Variable(String),
    Flag(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Variable(name) => write!(f, "environment {name}"),
            Self::Flag(name) => write!(f, "flag {name}"),
        }
    }
}

/// A configuration with the origin of each value.
#[derive(Debug, Clone)]
pub struct Loaded<T> {
    pub value: T,
    /// The files that were read, lowest priority first.
    pub files: Vec<PathBuf>,
    /// Warnings about values that are accepted, but probably unintended.
    pub warnings: BTreeSet<String>,
    pub(crate) tree: Value,
    pub(crate) origins: BTreeMap<String, Origin>,
}

/// One line of `config show`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The key's path, such as `daemon.grpc_port`.
    pub path: String,
    /// JSON; `"..."` for a secret.
    pub value: String,
    pub origin: Origin,
}

impl<T> Loaded<T> {
    /// Where the value at the dotted `path` came from.
    #[must_use]
    pub fn origin(&self, path: &str) -> &Origin {
        self.origins.get(path).unwrap_or(&Origin::Default)
    }

    /// Every value, by path. Secrets are masked: keys that end in `password`, `secret`, `token` or `key`.
    #[must_use]
    pub fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        tree::leaves(&self.tree, "", &mut |path, value| {
            let value = if is_hidden(path, value) { "\"...\"".to_owned() } else { value.to_string() };
            rows.push(Row { path: path.to_owned(), value, origin: self.origin(path).clone() });
        });
        rows.sort_by(|a, b| a.path.cmp(&b.path));
        rows
    }

    /// One line for each value, optionally followed by `# origin`.
    #[must_use]
    pub fn show(&self, with_source: bool) -> String {
        let rows = self.rows();
        let texts: Vec<_> = rows.iter().map(|row| format!("{} = {}", row.path, row.value)).collect();
        let width = texts.iter().map(String::len).max().unwrap_or(0);
        let line = |(text, row): (&String, &Row)| match with_source {
            true => format!("{text:width$}  # {}\n", row.origin),
            false => format!("{text}\n"),
        };
        texts.iter().zip(&rows).map(line).collect()
    }
}

/// Whether a value must not be printed: a secret that is set, or an address that contains `user:password@`.
pub(crate) fn is_hidden(path: &str, value: &Value) -> bool {
    let has_login = value.to_string().rsplit_once('@').is_some_and(|(login, _)| login.contains(':'));
    has_login || (is_secret(path) && !value.is_null() && *value != "")
}

pub(crate) fn is_secret(path: &str) -> bool {
    ["password", "secret", "token", "key"].iter().any(|end| path.ends_with(end))
}
