//! The `metrics` section of the configuration: the HTTP port for Prometheus and health probes.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::config::Problem;
use crate::config::daemon::Daemon;

/// Section `metrics`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Metrics {
    pub prometheus: Prometheus,
}

/// Section `metrics.prometheus`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Prometheus {
    /// If false, the HTTP port is not opened, so the health probes are not served either.
    pub enabled: bool,
    /// The address to bind. The default is loopback, because the port has neither TLS nor authentication.
    pub listen: String,
    /// An alias of `daemon.metrics_port`.
    pub port: Option<u16>,
}

impl Default for Prometheus {
    fn default() -> Self {
        Self { enabled: true, listen: "127.0.0.1".to_owned(), port: None }
    }
}

impl Metrics {
    pub(crate) fn validate(&self, daemon: &Daemon) -> Vec<Problem> {
        let mut problems = Vec::new();
        if self.prometheus.listen.parse::<IpAddr>().is_err() {
            let message = format!("{:?} is not an IP address", self.prometheus.listen);
            problems.push(Problem::new("metrics.prometheus.listen", message));
        }
        if let (Some(port), Some(daemon_port)) = (self.prometheus.port, daemon.metrics_port)
            && port != daemon_port
        {
            let message =
                format!("{port} differs from daemon.metrics_port ({daemon_port}); set only one of the two");
            problems.push(Problem::new("metrics.prometheus.port", message));
        }
        problems
    }
}

/// Returns the port that `daemon.metrics_port` or `metrics.prometheus.port` sets, if either does.
pub(crate) fn configured_port(daemon: &Daemon, metrics: &Metrics) -> Option<u16> {
    daemon.metrics_port.or(metrics.prometheus.port)
}
