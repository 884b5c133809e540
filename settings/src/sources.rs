//! The inputs of a configuration: files, environment variables and command-line flags.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;
use serde_json::Value;

use crate::dirs;

/// The system-wide configuration file.
const SYSTEM_FILE: &str = "/etc/stratavore/stratavore.yaml";

/// Everything that [`crate::load`] looks at.
#[derive(Debug, Clone)]
pub struct Sources {
    /// `--config FILE`: read instead of the files in `search`. It must exist.
    pub config: Option<PathBuf>,
    /// The files to read when `config` is `None`, highest priority first; missing ones are skipped.
    pub search: Vec<PathBuf>,
    /// Command-line flags, which override all other sources.
    pub flags: Vec<Flag>,
    /// Overrides and the values of `${NAME}` in files.
    pub environment: Environment,
}

impl Sources {
    /// The default sources: the user's file, which overrides the system's file, the process environment, and no flags.
    #[must_use]
    pub fn new(config: Option<PathBuf>) -> Self {
        // Without a home (a service, say) there is no user file.
        let user = dirs::config_dir().ok().map(|dir| dir.join("stratavore.yaml"));
        let search = user.into_iter().chain([PathBuf::from(SYSTEM_FILE)]).collect();
        Self { config, search, flags: Vec::new(), environment: Environment::process() }
    }

    /// Adds a flag, if it was given.
    #[must_use]
    pub fn flag(mut self, name: &'static str, path: &'static str, value: Option<impl Serialize>) -> Self {
        self.flags.extend(value.map(|value| Flag::new(name, path, value)));
        self
    }
}

/// A value given on the command line.
#[derive(Debug, Clone)]
pub struct Flag {
    pub(crate) name: &'static str,
    pub(crate) path: &'static str,
    /// `Err`: the message for a value that cannot be written as JSON.
    pub(crate) value: Result<Value, String>,
}

impl Flag {
    /// `name` as typed (`--grpc-port`), `path` as in the file (`daemon.grpc_port`).
    #[must_use]
    pub fn new(name: &'static str, path: &'static str, value: impl Serialize) -> Self {
        Self { name, path, value: serde_json::to_value(value).map_err(|error| error.to_string()) }
    }
}

/// A copy of environment variables, so that tests need not change those of the process.
#[derive(Clone, Default)]
pub struct Environment(BTreeMap<String, String>);

/// Environment variables with short names, and the key that each one sets.
const SHORT: [(&str, &str); 3] = [
    ("STRATAVORE_LOG_LEVEL", "log.level"),
    ("STRATAVORE_DB_PASSWORD", "database.postgresql.password"),
    ("STRATAVORE_RABBITMQ_PASSWORD", "messaging.rabbitmq.password"),
];

const PREFIX: &str = "STRATAVORE_";

impl Environment {
    /// The environment of this process. Variables that are not UTF-8 are skipped.
    #[must_use]
    pub fn process() -> Self {
        let utf8 = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        Self(std::env::vars_os().filter_map(utf8).collect())
    }

    /// An environment with exactly these variables.
    #[must_use]
    pub fn of<const N: usize>(variables: [(&str, &str); N]) -> Self {
        Self(variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into())
    }

    pub(crate) fn variables(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter()
    }

    /// An empty variable counts as unset: that is how compose files and systemd units pass unset ones.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The variable that sets the key at `path`.
    pub(crate) fn name_of(path: &str) -> String {
        format!("{PREFIX}{}", path.to_ascii_uppercase().replace('.', "__"))
    }

    /// Variables that set a key, lowest priority first: the [`SHORT`] ones, and those with `__` between section and key. Every other
    /// `STRATAVORE_` variable is for `${NAME}` or for the command line, so it is not an error here.
    pub(crate) fn overrides(&self) -> impl Iterator<Item = (&str, String, &str)> {
        let short = SHORT.into_iter().map(|(name, path)| (name, path.to_owned()));
        let long = self.0.keys().filter_map(|name| {
            let rest = name.strip_prefix(PREFIX).filter(|rest| rest.contains("__"))?;
            Some((name.as_str(), rest.to_ascii_lowercase().replace("__", ".")))
        });
        short.chain(long).filter_map(|(name, path)| Some((name, path, self.get(name)?)))
    }
}

impl std::fmt::Debug for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Values may be secrets.
        f.debug_list().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_with_two_underscores_and_legacy_ones_set_keys() {
        let environment = Environment::of([
            ("STRATAVORE_DAEMON__GRPC_PORT", "1"),
            ("STRATAVORE_DB_PASSWORD", "secret"),
            ("STRATAVORE_CLUSTER", "a:1"),
            ("STRATAVORE_LOG_LEVEL", "debug"),
            ("OTHER__KEY", "2"),
        ]);
        let found: Vec<_> = environment.overrides().map(|(_, path, value)| (path, value)).collect();
        assert_eq!(
            found,
            [("log.level", "debug"), ("database.postgresql.password", "secret"), ("daemon.grpc_port", "1")]
                .map(|(path, value)| (path.to_owned(), value))
        );
        assert!(!format!("{environment:?}").contains("secret\""));
    }
}
