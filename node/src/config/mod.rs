//! The configuration of a node. Each section has its own struct, with defaults and a `validate` method that
//! returns all problems at once. The configuration is read at startup and never reloaded.

pub mod backup;
pub mod daemon;
pub mod database;
pub mod embeddings;
pub mod history;
pub mod lease;
pub mod messaging;
pub mod metrics;
pub mod notifications;
pub(crate) mod preview_domain;
pub mod quotas;
pub mod raft;
pub mod secret;
pub mod sessions;
pub mod sign_on;
pub mod web;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use stratavore_settings::agent::AgentConfig;
use stratavore_settings::log::LogOptions;
use stratavore_settings::{Loaded, Sources, format_error_chain};

pub use backup::Backup;
pub use daemon::Daemon;
pub use database::Database;
pub use embeddings::Embeddings;
pub use history::History;
pub use lease::Lease;
pub use messaging::Messaging;
pub use metrics::Metrics;
pub use notifications::Notifications;
pub use quotas::Quotas;
pub use raft::Raft;
pub use sessions::Sessions;
pub(crate) use sessions::TaskHold;
pub use sign_on::SignOn;
pub use web::Web;

use crate::exit::{Code, Failure};

/// The whole configuration of a node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub backup: Backup,
    pub daemon: Daemon,
    pub database: Database,
    pub embeddings: Embeddings,
    pub history: History,
    pub lease: Lease,
    pub log: LogOptions,
    pub messaging: Messaging,
    pub metrics: Metrics,
    pub notifications: Notifications,
    pub quotas: Quotas,
    pub raft: Raft,
    pub sessions: Sessions,
    pub sign_on: SignOn,
    pub web: Web,
}

/// A configuration key with an invalid value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The key with its section, such as `log.level`.
    pub key: &'static str,
    pub message: String,
}

impl Problem {
    pub(crate) fn new(key: &'static str, message: impl Into<String>) -> Self {
        Self { key, message: message.into() }
    }
}

impl Config {
    /// What the links to previews begin with, if a preview domain is configured.
    #[must_use]
    pub fn preview_links(&self) -> Option<String> {
        self.web.preview_domain().ok().flatten()?;
        Some(format!("{}/preview", self.web.origin()?))
    }

    /// Returns all problems of the configuration.
    #[must_use]
    pub fn validate(&self) -> Vec<Problem> {
        let mut problems = self.daemon.validate();
        problems.extend(self.backup.validate(&self.sessions));
        problems.extend(self.database.postgresql.validate());
        problems.extend(self.embeddings.validate(&self.database.postgresql));
        problems.extend(self.history.validate());
        problems.extend(self.lease.validate());
        problems.extend(self.log.filter().err().map(|error| Problem::new("log.level", error.to_string())));
        problems.extend(self.messaging.rabbitmq.validate());
        problems.extend(self.metrics.validate(&self.daemon));
        problems.extend(self.notifications.validate());
        problems.extend(self.quotas.validate());
        problems.extend(self.raft.validate());
        problems.extend(self.sessions.validate());
        problems.extend(self.sign_on.validate(&self.web));
        problems.extend(self.web.validate());
        problems
    }

    /// Loads the configuration from the command-line flags, the environment and the files, and validates it.
    ///
    /// # Errors
    /// Fails with [`Code::Usage`]. The error lists every invalid value or, if a file cannot be parsed, gives the file, line and
    /// column.
    pub fn load(sources: Sources) -> Result<Loaded<Self>, Failure> {
        let mut loaded: Loaded<Self> = stratavore_settings::load(sources)
            .map_err(|error| invalid_config_error(&format_error_chain(&error)))?;
        loaded.value.sessions.is_hold_configured =
            *loaded.origin("sessions.hold") != stratavore_settings::Origin::Default;
        let problems = loaded.value.validate();
        if problems.is_empty() {
            return Ok(loaded);
        }
        let lines: Vec<String> = problems.iter().map(|p| format!("{}: {}", p.key, p.message)).collect();
        Err(invalid_config_error(&lines.join("; ")))
    }
}

/// The configuration files can also have sections for the host agent (the daemon on a host), which [`Config::load`] skips. This
/// function checks those sections, and returns the warnings about them.
///
/// # Errors
/// Fails in the same way as [`Config::load`].
pub(crate) fn check_host_agent_config(sources: Sources) -> Result<BTreeSet<String>, Failure> {
    let loaded = stratavore_settings::load::<AgentConfig>(Sources { flags: Vec::new(), ..sources });
    loaded.map(|loaded| loaded.warnings).map_err(|error| invalid_config_error(&format_error_chain(&error)))
}

fn invalid_config_error(cause: &str) -> Failure {
    Failure::new(Code::Usage, "the configuration is not valid", cause, CHECK_HINT)
}

const CHECK_HINT: &str = "correct it, then run `stratavored --config-check`; run \
    `stratavored config show --source` to see where each value comes from";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid() {
        assert_eq!(Config::default().validate(), []);
    }

    #[test]
    fn debug_output_hides_passwords() {
        let mut config = Config::default();
        config.database.postgresql.password = "hunter2".into();
        config.messaging.rabbitmq.password = "hunter2".into();
        assert!(!format!("{config:?}").contains("hunter2"));
    }

    #[test]
    fn all_problems_are_listed_at_once() {
        let mut config = Config::default();
        config.daemon.grpc_port = Some(7000);
        config.daemon.raft_port = Some(7000);
        config.lease.renew_ms = config.lease.ttl_ms;
        config.daemon.reconcile_interval_seconds = 0;
        config.raft.heartbeat_ms = 1;
        config.raft.kept_log_entries = 999;
        config.history.keep_events = 5;
        config.log.level = "chatty".to_owned();
        config.messaging.rabbitmq.host = Some("".into());
        let keys: Vec<_> = config.validate().iter().map(|problem| problem.key).collect();
        for key in [
            "daemon.raft_port",
            "lease.renew_ms",
            "daemon.reconcile_interval_seconds",
            "raft.heartbeat_ms",
            "raft.kept_log_entries",
            "history.keep_events",
            "log.level",
            "messaging.rabbitmq.host",
        ] {
            assert!(keys.contains(&key), "{key} is missing in {keys:?}");
        }
    }
}
