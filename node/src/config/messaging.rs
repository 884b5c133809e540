//! The `messaging` section of the configuration: the RabbitMQ broker to which events are published.

use serde::{Deserialize, Serialize};

use crate::config::Problem;
use crate::config::secret::Secret;

/// AMQP 0-9-1 carries names of at most this many bytes.
const SHORT_TEXT_BYTES_MAX: usize = 255;

const AMQP_PORT: u16 = 5672;
const AMQPS_PORT: u16 = 5671;

/// Section `messaging`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Messaging {
    pub rabbitmq: Rabbitmq,
}

/// Section `messaging.rabbitmq`. It is in use when `host` is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rabbitmq {
    /// Name or address of the broker.
    pub host: Option<String>,
    pub port: u16,
    pub vhost: String,
    pub user: String,
    pub password: Secret,
    /// The name of the durable topic exchange that receives the events. It is declared if it is missing.
    pub exchange: String,
    /// Whether the connection is TLS.
    pub tls: bool,
    /// A file of CA certificates that are trusted in addition to the public ones.
    pub ca_file: Option<String>,
    /// Whether the broker confirms each message. Without that a message could be lost, so only `true` is accepted.
    pub publisher_confirms: bool,
    /// Whether to publish a message `runner.heartbeat.RUNNER` for each runner whenever its host reports its
    /// load. These messages are neither confirmed nor persistent, so they suit only dashboards.
    pub heartbeats: bool,
}

impl Default for Rabbitmq {
    fn default() -> Self {
        Self {
            host: None,
            port: AMQP_PORT,
            vhost: "/".to_owned(),
            user: "stratavore".to_owned(),
            password: Secret::default(),
            exchange: "stratavore.events".to_owned(),
            tls: false,
            ca_file: None,
            publisher_confirms: true,
            heartbeats: false,
        }
    }
}

impl Rabbitmq {
    /// Whether events are published.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.host.is_some()
    }

    /// The ports to try, in order. With TLS and the default port, the standard TLS port is tried first. The
    /// default port follows, because this program's first release used that port for TLS too.
    pub(crate) fn ports(&self) -> Vec<u16> {
        if self.tls && self.port == AMQP_PORT { vec![AMQPS_PORT, AMQP_PORT] } else { vec![self.port] }
    }

    pub(crate) fn validate(&self) -> Vec<Problem> {
        let Some(host) = &self.host else { return Vec::new() };
        let mut problems = Vec::new();
        let mut check = |key, is_valid: bool, message: &str| {
            if !is_valid {
                problems.push(Problem::new(key, message));
            }
        };
        check("messaging.rabbitmq.host", !host.is_empty(), "it is empty");
        check("messaging.rabbitmq.port", self.port != 0, "0 is not a valid port");
        check("messaging.rabbitmq.user", !self.user.is_empty(), "it is empty");
        check(
            "messaging.rabbitmq.ca_file",
            self.tls || self.ca_file.is_none(),
            "it has no effect without `tls: true`",
        );
        let exchange = &self.exchange;
        check(
            "messaging.rabbitmq.exchange",
            !exchange.is_empty() && exchange.len() <= SHORT_TEXT_BYTES_MAX && !exchange.starts_with("amq."),
            "it must have 1 to 255 bytes and not begin with amq., which is the broker's own",
        );
        check(
            "messaging.rabbitmq.publisher_confirms",
            self.publisher_confirms,
            "without confirms messages could be lost; remove this line",
        );
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_goes_to_its_usual_port_unless_another_is_named() {
        let tls = Rabbitmq { tls: true, ..Rabbitmq::default() };
        assert_eq!(Rabbitmq::default().ports(), [5672]);
        assert_eq!(tls.ports(), [5671, 5672]);
        assert_eq!(Rabbitmq { port: 443, ..tls }.ports(), [443]);
    }
}
