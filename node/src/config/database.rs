//! The `database` section of the configuration: the Postgres server to which the cluster copies its events.
//! If no server is configured, queries for past events read the event log that the cluster keeps itself.

use std::net::IpAddr;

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
    /// A file of CA certificates that are trusted in addition to the public CAs. It is used only where TLS is required.
    pub ca_file: Option<String>,
}

/// How the connection to Postgres uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tls {
    /// With a server on this machine, use TLS if it is offered and the handshake succeeds. With any other, as [`Self::Verify`].
    /// Earlier releases' example file has `prefer`, so that word is not taken as consent to plain text.
    #[default]
    #[serde(alias = "prefer")]
    Auto,
    /// Never use TLS.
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

    /// The mode for the configured host. It is [`Tls::Auto`] only for a server on this machine.
    pub(crate) fn tls_mode(&self) -> Tls {
        match self.tls {
            Tls::Auto if self.host.as_deref().is_some_and(is_other_machine) => Tls::Verify,
            mode => mode,
        }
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

/// Whether a connection to `host` may leave this machine. No name is resolved, since the answer could change or be forged.
pub(super) fn is_other_machine(host: &str) -> bool {
    let is_loopback = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let is_socket = host.starts_with('/');
    !(is_loopback || is_socket || host.eq_ignore_ascii_case("localhost"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_on_another_machine_is_verified_unless_the_operator_says_otherwise() {
        for (host, word, mode) in [
            ("db.example", None, Tls::Verify),
            ("10.0.0.1", Some("auto"), Tls::Verify),
            ("localhost.example", Some("prefer"), Tls::Verify),
            ("db.example", Some("off"), Tls::Off),
            ("db.example", Some("require"), Tls::Require),
            ("localhost", None, Tls::Auto),
            ("127.0.0.2", Some("prefer"), Tls::Auto),
            ("[::1]", None, Tls::Auto),
            ("/run/postgresql", None, Tls::Auto),
            ("localhost", Some("verify"), Tls::Verify),
        ] {
            let tls = word.map(|word| serde_json::from_value(word.into()).unwrap()).unwrap_or_default();
            let settings = Postgresql { host: Some(host.into()), tls, ..Postgresql::default() };
            assert_eq!(settings.tls_mode(), mode, "{host} with {word:?}");
        }
    }
}
