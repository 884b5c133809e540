//! Publishes messages to RabbitMQ and reports what became of each. This module declares a durable topic exchange and sends
//! persistent messages with the `mandatory` flag. It uses publisher confirms: the broker answers each message with a *confirm*.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions, ExchangeDeclareOptions};
use lapin::protocol::{AMQPErrorKind, AMQPHardError, AMQPSoftError};
use lapin::tcp::OwnedTLSConfig;
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::uri::{AMQPAuthority, AMQPQueryString, AMQPScheme, AMQPUri, AMQPUserInfo};
use lapin::{
    BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, ErrorKind, ExchangeKind,
};
use stratavore_model::Millis;

use crate::config::messaging::Rabbitmq;
use crate::gate::Permit;
use crate::history::crash_point::{self, CrashPoint};
use crate::history::endpoint;
use crate::history::envelope::{format_rfc3339, message_id};
use crate::history::error::HistoryError;
use crate::history::key_queues::Message;

/// The time limit for connecting, after which the broker counts as unavailable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The section of the configuration that error messages point to.
const SECTION: &str = "messaging.rabbitmq";

/// A confirm normally takes milliseconds. If none arrives for this long, the broker is reported as stuck.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Closing needs a time limit, because a broker that is short of memory or disk space never answers the close request.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Seconds between heartbeats: a broker that hangs is noticed within two of them.
const HEARTBEAT_SECONDS: u16 = 10;

/// The AMQP delivery mode for messages that durable queues keep on disk.
const PERSISTENT: u8 = 2;

/// An open channel in confirm mode.
pub(crate) struct Broker {
    connection: Connection,
    channel: Channel,
    exchange: ShortString,
    /// The cluster's id, with which every message id begins.
    cluster: String,
    /// The CloudEvents `source` attribute of every message.
    source: String,
    unconfirmed: Vec<Unconfirmed>,
    /// The ids of messages that the broker has returned as unroutable. Each id is removed when its message's confirm is processed.
    returned: BTreeSet<String>,
    /// When the wait for the next confirm began.
    waiting_since: Instant,
    /// If set, messages go only to this queue instead of the exchange.
    queue: Option<String>,
}

/// A message in flight, until the broker has confirmed it.
type Unconfirmed = Pin<Box<dyn Future<Output = Result<Confirmed, lapin::Error>> + Send>>;

/// A message with the broker's confirm, which may be an ack or a nack.
struct Confirmed {
    id: String,
    message: Message,
    confirmation: Confirmation,
}

/// A published message and its outcome.
#[derive(Debug)]
pub(crate) struct Settled {
    pub(crate) message: Message,
    pub(crate) outcome: PublishOutcome,
}

/// The broker's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PublishOutcome {
    /// Every matching queue has accepted the message.
    Routed,
    /// No queue is bound to the message's routing key.
    Unrouted,
    /// A queue has not accepted it (nack); others may have.
    Refused,
}

impl Broker {
    /// Connects, declares the exchange and enables publisher confirms.
    ///
    /// # Errors
    /// What is wrong with the settings or the broker.
    pub(crate) async fn connect(
        permit: Permit,
        settings: &Rabbitmq,
        cluster: String,
        source: String,
    ) -> Result<Self, HistoryError> {
        let with_confirms = true;
        let (connection, channel) = open(permit, settings, with_confirms).await?;
        let exchange = settings.exchange.as_str().into();
        let (unconfirmed, returned, waiting_since) = (Vec::new(), BTreeSet::new(), Instant::now());
        Ok(Self {
            connection,
            channel,
            exchange,
            cluster,
            source,
            unconfirmed,
            returned,
            waiting_since,
            queue: None,
        })
    }

    /// Makes all messages go to `queue` alone, through the default exchange. That exchange normally takes the queue's name
    /// from the routing key. Here the header `BCC` names the queue instead, so that messages keep their routing keys.
    pub(crate) fn for_queue(self, queue: &str) -> Self {
        Self { exchange: "".into(), queue: Some(queue.to_owned()), ..self }
    }

    /// Why messages do not get through although the connection is up.
    pub(crate) fn blocked_reason(&self) -> Option<HistoryError> {
        if self.connection.status().blocked() {
            return Some(HistoryError::needing_operator(
                "RabbitMQ blocks publishers: it is short of memory or disk space",
                "clear the alarms that `rabbitmq-diagnostics alarms` lists; messages wait until then",
            ));
        }
        (!self.is_idle() && self.waiting_since.elapsed() > CONFIRM_TIMEOUT).then(no_confirms_error)
    }

    /// Prepares a message for sending. [`Self::next_confirms`] sends it and returns its outcome.
    ///
    /// lapin, the AMQP client, completes a publish only after writing the message's bytes. Each message therefore gets its own
    /// future, so that messages do not wait for each other.
    pub(crate) fn publish(&mut self, message: Message) {
        if self.is_idle() {
            self.waiting_since = Instant::now();
        }
        let id = message_id(&self.cluster, message.id);
        let properties = self.properties(&message, &id);
        let (channel, exchange) = (self.channel.clone(), self.exchange.clone());
        self.unconfirmed.push(Box::pin(async move {
            let mandatory = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
            let key = message.routing_key.as_str().into();
            let body = message.payload.as_bytes();
            let confirm = channel.basic_publish(exchange, key, mandatory, body, properties).await?;
            // Tests can make the process crash here, between the publish and its confirm.
            crash_point::crash_if_requested(CrashPoint::Published);
            Ok(Confirmed { id, message, confirmation: confirm.await? })
        }));
    }

    /// Builds the properties of a CloudEvents 1.0 message in binary mode, which has the event's attributes in
    /// the headers.
    fn properties(&self, message: &Message, id: &str) -> BasicProperties {
        let mut headers = FieldTable::default();
        let time = format_rfc3339(Millis(message.occurred_at_ms));
        let attributes = [
            ("specversion", "1.0"),
            ("id", id),
            ("source", &self.source),
            ("type", &message.kind),
            ("subject", &message.subject),
            ("time", &time),
        ];
        for (name, value) in attributes {
            // Each header is sent in two spellings. The CloudEvents specification for AMQP prefers the underscore, because the
            // message filters of Java clients (JMS selectors) need it. Existing consumers expect the colon.
            for separator in ['_', ':'] {
                headers.insert(
                    format!("cloudEvents{separator}{name}").into(),
                    AMQPValue::LongString(value.into()),
                );
            }
        }
        if let Some(queue) = &self.queue {
            let queues = vec![AMQPValue::LongString(queue.as_str().into())];
            headers.insert("BCC".into(), AMQPValue::FieldArray(queues.into()));
        }
        BasicProperties::default()
            .with_content_type("application/json".into())
            .with_delivery_mode(PERSISTENT)
            .with_message_id(id.into())
            .with_timestamp(message.occurred_at_ms / 1000)
            .with_app_id("stratavored".into())
            .with_type(message.kind.as_str().into())
            .with_headers(headers)
    }

    /// Waits until the outcome of at least one message is known, and returns all such messages.
    ///
    /// # Errors
    /// The channel has failed. The outcome of all unconfirmed messages is then unknown.
    pub(crate) async fn next_confirms(&mut self) -> Result<Vec<Settled>, lapin::Error> {
        poll_fn(|context| self.poll_settled(context)).await
    }

    /// Collects the confirms that have arrived. An ack alone does not prove that a message was routed: the broker sends an
    /// unroutable message back, and then acks it too (rule P28 in docs/internals/protocol.md).
    ///
    /// One AMQP frame can confirm several messages, and lapin may attach a returned message to any of those confirms. Returned
    /// messages are therefore matched by id. The loop polls until it finds no new confirm, so that it has seen the whole frame
    /// before it decides any outcome.
    fn poll_settled(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<Settled>, lapin::Error>> {
        let mut confirms_seen = Vec::new();
        loop {
            let count_before = confirms_seen.len();
            let mut at = 0;
            while at < self.unconfirmed.len() {
                match self.unconfirmed[at].as_mut().poll(context) {
                    Poll::Pending => at += 1,
                    Poll::Ready(confirmed) => {
                        drop(self.unconfirmed.swap_remove(at));
                        confirms_seen.push(self.record_confirm(confirmed?));
                    }
                }
            }
            if confirms_seen.len() == count_before {
                break;
            }
            self.finish_frame();
        }
        if confirms_seen.is_empty() {
            return Poll::Pending;
        }
        self.waiting_since = Instant::now();
        let settled =
            confirms_seen.into_iter().map(|(id, message, nacked)| self.settle(&id, message, nacked));
        Poll::Ready(Ok(settled.collect()))
    }

    /// Blocks until lapin has processed all confirms of the current frame. lapin holds a lock while it processes a frame,
    /// and polling `wait_for_confirms` once takes the same lock.
    fn finish_frame(&self) {
        drop(self.channel.wait_for_confirms().now_or_never());
    }

    /// Records the id of any returned message that is attached to this confirm. Returns the confirmed message
    /// with its id, and whether it was a nack.
    fn record_confirm(&mut self, confirmed: Confirmed) -> (String, Message, bool) {
        let Confirmed { id, message, confirmation } = confirmed;
        let nacked = confirmation.is_nack();
        if let Some(returned) = confirmation.take_message() {
            let id = returned.delivery.properties.message_id();
            self.returned.extend(id.as_ref().map(ToString::to_string));
        }
        (id, message, nacked)
    }

    fn settle(&mut self, id: &str, message: Message, nacked: bool) -> Settled {
        let returned = self.returned.remove(id);
        let outcome = match (returned, nacked) {
            (true, _) => PublishOutcome::Unrouted,
            (false, true) => PublishOutcome::Refused,
            (false, false) => PublishOutcome::Routed,
        };
        Settled { message, outcome }
    }

    /// Whether nothing waits for a confirm.
    pub(crate) fn is_idle(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    /// Closes the connection.
    pub(crate) async fn close(self) {
        // Errors do not matter, since the connection is dropped anyway.
        tokio::time::timeout(CLOSE_TIMEOUT, self.connection.close(200, "done".into())).await.ok();
    }
}

/// Opens a connection and a channel, and declares the exchange. `confirms` enables publisher confirms. If TLS is on and the
/// configured port is AMQP's standard port (5672), this tries AMQP's standard TLS port (5671) first, and then the configured port.
///
/// # Errors
/// See [`to_history_error`].
pub(crate) async fn open(
    permit: Permit,
    settings: &Rabbitmq,
    confirms: bool,
) -> Result<(Connection, Channel), HistoryError> {
    endpoint::check_host(SECTION, settings.host.as_deref().unwrap_or_default())?;
    let ca = match &settings.ca_file {
        Some(file) => Some(endpoint::read_ca(SECTION, file).await?),
        None => None,
    };
    let ports = settings.ports();
    let timeout_per_port = CONNECT_TIMEOUT / ports.len() as u32;
    let mut first_error = None;
    for port in ports {
        let settings = &Rabbitmq { port, ..settings.clone() };
        let why = match tokio::time::timeout(
            timeout_per_port,
            Box::pin(open_port(permit, settings, ca.clone(), confirms)),
        )
        .await
        {
            Ok(Ok(opened)) => return Ok(opened),
            Ok(Err(error)) if is_unreachable(&error) => to_history_error(&error, settings),
            Ok(Err(error)) => return Err(to_history_error(&error, settings)),
            Err(_) => unreachable_error(settings, "it does not answer"),
        };
        first_error.get_or_insert(why);
    }
    Err(first_error.unwrap_or_else(|| unreachable_error(settings, "it does not answer")))
}

/// Whether nothing listens on the port. A failed TLS handshake is an I/O error too, but of the kind
/// `InvalidData`.
fn is_unreachable(error: &lapin::Error) -> bool {
    matches!(error.kind(), ErrorKind::IOError(error) if error.kind() != std::io::ErrorKind::InvalidData)
}

pub(crate) fn no_confirms_error() -> HistoryError {
    HistoryError::new(
        "RabbitMQ takes messages and does not confirm them",
        "see the broker's log and `rabbitmqctl list_queues name state`",
    )
}

/// Does the work of [`open`] for the one port in `settings`. `ca` holds the certificates to trust.
async fn open_port(
    _: Permit,
    settings: &Rabbitmq,
    ca: Option<String>,
    confirms: bool,
) -> Result<(Connection, Channel), lapin::Error> {
    let tls = OwnedTLSConfig { identity: None, cert_chain: ca };
    let runtime = lapin::runtime::default_runtime()?;
    let properties = ConnectionProperties::default().with_connection_name("stratavored".into());
    let connection = Connection::connect_uri_with_config(uri(settings), properties, tls, runtime).await?;
    let channel = connection.create_channel().await?;
    let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
    let exchange = settings.exchange.as_str().into();
    channel.exchange_declare(exchange, ExchangeKind::Topic, durable, FieldTable::default()).await?;
    if confirms {
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
    }
    Ok((connection, channel))
}

fn uri(settings: &Rabbitmq) -> AMQPUri {
    AMQPUri {
        scheme: if settings.uses_tls() { AMQPScheme::AMQPS } else { AMQPScheme::AMQP },
        authority: AMQPAuthority {
            userinfo: AMQPUserInfo {
                username: settings.user.clone(),
                password: settings.password.reveal().to_owned(),
            },
            host: settings.host.clone().unwrap_or_default(),
            port: settings.port,
        },
        vhost: settings.vhost.clone(),
        query: AMQPQueryString { heartbeat: Some(HEARTBEAT_SECONDS), ..AMQPQueryString::default() },
    }
}

fn host_port(settings: &Rabbitmq) -> String {
    format!("{}:{}", settings.host.as_deref().unwrap_or_default(), settings.port)
}

fn unreachable_error(settings: &Rabbitmq, why: &str) -> HistoryError {
    let next = if settings.tls.is_none() && settings.uses_tls() {
        "start it with TLS, which a broker on another machine needs unless messaging.rabbitmq.tls is false, or correct .host and \
         .port; messages wait until then"
    } else {
        "start it, or correct messaging.rabbitmq.host, .port and .tls; messages wait until then"
    };
    HistoryError::new(format!("no RabbitMQ broker at {}: {why}", host_port(settings)), next)
}

/// Turns an error from lapin or the broker into a message and a next step for the operator.
pub(crate) fn to_history_error(error: &lapin::Error, settings: &Rabbitmq) -> HistoryError {
    let server = format!("RabbitMQ at {}", host_port(settings));
    if let Some(problem) = endpoint::explain_certificate_error(SECTION, &server, &error.to_string()) {
        return problem;
    }
    let refusal = match error.kind() {
        ErrorKind::ProtocolError(refusal) => refusal,
        ErrorKind::IOError(error) => return unreachable_error(settings, &error.to_string()),
        _ => return unreachable_error(settings, &error.to_string()),
    };
    let reason = refusal.get_message();
    let (what, next) = match refusal.kind() {
        AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED)
            if reason.as_str().to_lowercase().contains("login") =>
        {
            (
                format!("RabbitMQ refuses user {:?} or the password", settings.user),
                "correct messaging.rabbitmq.user and .password; it usually comes from STRATAVORE_RABBITMQ_PASSWORD",
            )
        }
        AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED) => (
            format!("user {:?} lacks a permission: {reason}", settings.user),
            "rabbitmqctl set_permissions: configure and write on the exchange",
        ),
        AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED) => (
            format!("RabbitMQ does not let user {:?} into vhost {}: {reason}", settings.user, settings.vhost),
            "correct messaging.rabbitmq.vhost, or rabbitmqctl add_vhost and set_permissions",
        ),
        AMQPErrorKind::Soft(AMQPSoftError::PRECONDITIONFAILED) => (
            format!("exchange {} exists with different settings: {reason}", settings.exchange),
            "delete it, or set messaging.rabbitmq.exchange to a name that is free",
        ),
        _ => (
            format!("RabbitMQ ends the connection: {reason}"),
            "see the broker's log; messages wait until then",
        ),
    };
    HistoryError::new(what, next)
}
