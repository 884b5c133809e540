//! `database`: the Postgres server that history is projected to. Without it the event log of the cluster serves.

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
    /// Name or address of the primary.
    pub host: Option<String>,
    pub port: u16,
    pub database: String,
    pub user: String,
    pub password: Secret,
    /// How far the connection is protected.
    pub tls: Tls,
    /// CA certificates to verify the server's against, with `tls: require` or `verify`, beside those of public authorities.
    pub ca_file: Option<String>,
}

/// What is asked of a server's TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tls {
    /// If the server has it and the handshake succeeds.
    #[default]
    Prefer,
    /// Never: for a server on the same machine.
    Off,
    /// Always; the issuer of its certificate is checked if `ca_file` is set.
    Require,
    /// Always, with a certificate that is checked.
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
    /// Whether history is projected.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.host.is_some()
    }

    pub(crate) fn validate(&self) -> Vec<Problem> {
        let Some(host) = &self.host else { return Vec::new() };
        let empty = |key, text: &str| text.is_empty().then(|| Problem::new(key, "it is empty"));
        let mut problems: Vec<Problem> = [
            empty("database.postgresql.host", host),
            empty("database.postgresql.database", &self.database),
            empty("database.postgresql.user", &self.user),
        ]
        .into_iter()
        .flatten()
        .collect();
        if self.port == 0 {
            problems.push(Problem::new("database.postgresql.port", "0 is no port"));
        }
        problems
    }
}
