//! The `messaging` section of the configuration: the RabbitMQ broker to which events are published.

use serde::{Deserialize, Serialize};

use crate::config::Problem;
use crate::config::database::is_other_machine;
use crate::config::secret::Secret;

/// The longest exchange name that AMQP 0-9-1 allows.
const EXCHANGE_NAME_BYTES_MAX: usize = 255;

const AMQP_PORT: u16 = 5672;
const AMQPS_PORT: u16 = 5671;

/// Section `messaging`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Messaging {
    pub rabbitmq: Rabbitmq,
}

/// Section `messaging.rabbitmq`. Events are published only if `host` is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rabbitmq {
    /// Name or address of the broker.
    pub host: Option<String>,
    pub port: u16,
    pub vhost: String,
    pub user: String,
    pub password: Secret,
    /// The name of the durable topic exchange that receives the events. The node creates the exchange if it is missing.
    pub exchange: String,
    /// Whether the connection uses TLS, which always verifies the broker. `None` means only with a broker on another machine.
    pub tls: Option<bool>,
    /// A file of CA certificates that are trusted in addition to the public ones.
    pub ca_file: Option<String>,
    /// Whether the broker confirms each event. Without confirmations an event could be lost, so only `true` is accepted.
    pub publisher_confirms: bool,
    /// Whether to publish heartbeats for runners, the programs that the cluster runs. Whenever a host reports its load, one
    /// message with the routing key `runner.heartbeat.RUNNER` is published for each runner on that host. Unlike events,
    /// heartbeats are neither confirmed nor persistent, so they are suitable only for dashboards.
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
            tls: None,
            ca_file: None,
            publisher_confirms: true,
            heartbeats: false,
        }
    }
}

impl Rabbitmq {
    /// Whether a broker is configured, so that events are published.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.host.is_some()
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.tls.unwrap_or_else(|| self.host.as_deref().is_some_and(is_other_machine))
    }

    /// The ports to try, in order. If TLS is on and `port` has its default value (5672), the standard TLS port (5671) is tried
    /// first. Port 5672 is tried next, because a broker may offer TLS there.
    pub(crate) fn ports(&self) -> Vec<u16> {
        if self.uses_tls() && self.port == AMQP_PORT { vec![AMQPS_PORT, AMQP_PORT] } else { vec![self.port] }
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
            self.uses_tls() || self.ca_file.is_none(),
            "it has no effect without `tls: true`",
        );
        let exchange = &self.exchange;
        check(
            "messaging.rabbitmq.exchange",
            !exchange.is_empty()
                && exchange.len() <= EXCHANGE_NAME_BYTES_MAX
                && !exchange.starts_with("amq."),
            "it must have 1 to 255 bytes and must not begin with `amq.`, a prefix that the broker reserves",
        );
        check(
            "messaging.rabbitmq.publisher_confirms",
            self.publisher_confirms,
            "messages could be lost without confirms; remove this line",
        );
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_on_another_machine_gets_tls_unless_the_operator_says_otherwise() {
        for (host, tls, uses_tls) in [
            ("mq.example", None, true),
            ("10.0.0.1", None, true),
            ("mq.example", Some(false), false),
            ("localhost", None, false),
            ("127.0.0.1", None, false),
            ("127.0.0.1", Some(true), true),
        ] {
            let settings = Rabbitmq { host: Some(host.into()), tls, ..Rabbitmq::default() };
            assert_eq!(settings.uses_tls(), uses_tls, "{host} with {tls:?}");
        }
    }

    #[test]
    fn tls_tries_the_standard_tls_port_first_unless_another_port_is_configured() {
        let tls = Rabbitmq { tls: Some(true), ..Rabbitmq::default() };
        assert_eq!(Rabbitmq::default().ports(), [5672]);
        assert_eq!(tls.ports(), [5671, 5672]);
        assert_eq!(Rabbitmq { port: 443, ..tls }.ports(), [443]);
    }
}
