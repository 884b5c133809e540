//! The `database` section of the configuration: the Postgres server to which the cluster copies its events.
//! If no server is configured, queries for past events read the event log that the cluster keeps itself.

use serde::{Deserialize, Serialize};

use crate::config::Problem;
use crate::config::secret::Secret;

/// Section `database`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Database {
    pub postgresql: Postgresql,
}

/// Section `database.postgresql`. It is in use when `host` is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Postgresql {
    /// Name or address of the primary server; a read-only replica does not work.
    pub host: Option<String>,
    pub port: u16,
    pub database: String,
    pub user: String,
    pub password: Secret,
    /// Whether and how TLS is used.
    pub tls: Tls,
    /// A file of CA certificates that are trusted in addition to the public CAs. It is used only if `tls` is `require` or
    /// `verify`.
    pub ca_file: Option<String>,
}

/// How the connection to Postgres uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tls {
    /// Use TLS if the server offers it and the handshake succeeds.
    #[default]
    Prefer,
    /// Never use TLS. This is meant for a server on the same machine.
    Off,
    /// Always use TLS. The issuer of the server's certificate is checked only if `ca_file` is set.
    Require,
    /// Always use TLS. Both the issuer and the host name of the server's certificate are checked.
    Verify,
}

impl Default for Postgresql {
    fn default() -> Self {
        Self {
            host: None,
            port: 5432,
            database: "stratavore_state".to_owned(),
            user: "stratavore".to_owned(),
            password: Secret::default(),
            tls: Tls::default(),
            ca_file: None,
        }
    }
}

impl Postgresql {
    /// Whether a Postgres server is configured.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.host.is_some()
    }

    pub(crate) fn validate(&self) -> Vec<Problem> {
        let Some(host) = &self.host else { return Vec::new() };
        let if_empty = |key, text: &str| text.is_empty().then(|| Problem::new(key, "it is empty"));
        let mut problems: Vec<Problem> = [
            if_empty("database.postgresql.host", host),
            if_empty("database.postgresql.database", &self.database),
            if_empty("database.postgresql.user", &self.user),
        ]
        .into_iter()
        .flatten()
        .collect();
        if self.port == 0 {
            problems.push(Problem::new("database.postgresql.port", "0 is not a valid port"));
        }
        problems
    }
}
