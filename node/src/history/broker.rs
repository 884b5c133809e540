//! The connection to RabbitMQ: a durable topic exchange, persistent messages, publisher confirms, `mandatory`.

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
use crate::history::crash_point::{self, CrashPoint};
use crate::history::endpoint;
use crate::history::envelope::{message_id, rfc3339};
use crate::history::error::HistoryError;
use crate::history::key_queues::Message;

/// A broker on the network answers within this time or counts as unavailable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const SECTION: &str = "messaging.rabbitmq";

/// A confirm takes milliseconds; this long without any is reported.
const CONFIRM_WITHIN: Duration = Duration::from_secs(30);

/// A blocked connection never answers a close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Seconds between heartbeats: a broker that hangs is noticed within two of them.
const HEARTBEAT_SECONDS: u16 = 10;

/// AMQP: kept on disk by durable queues.
const PERSISTENT: u8 = 2;

/// An open channel in confirm mode.
pub(crate) struct Broker {
    connection: Connection,
    channel: Channel,
    exchange: ShortString,
    cluster: String,
    source: String,
    unconfirmed: Vec<Unconfirmed>,
    /// Ids of messages that came back and whose confirm has not been seen yet.
    returned: BTreeSet<String>,
    /// Since when the next confirm has been awaited.
    awaited: Instant,
    /// The one queue that gets the messages, instead of the exchange.
    queue: Option<String>,
}

/// A message in flight, until the broker has confirmed it.
type Unconfirmed = Pin<Box<dyn Future<Output = Result<Confirmed, lapin::Error>> + Send>>;

struct Confirmed {
    id: String,
    message: Message,
    confirmation: Confirmation,
}

/// The outcome of a message.
#[derive(Debug)]
pub(crate) struct Settled {
    pub(crate) message: Message,
    pub(crate) fate: PublishOutcome,
}

/// The broker's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PublishOutcome {
    /// Every queue that wants it has it.
    Routed,
    /// No queue wants it.
    Unrouted,
    /// A queue has not accepted it (nack); others may have.
    Refused,
}

impl Broker {
    /// Connects, declares the exchange and asks for confirms.
    ///
    /// # Errors
    /// What is wrong with the settings or the broker.
    pub(crate) async fn connect(
        settings: &Rabbitmq,
        cluster: String,
        source: String,
    ) -> Result<Self, HistoryError> {
        let (connection, channel) = open(settings, true).await?;
        let exchange = settings.exchange.as_str().into();
        let (unconfirmed, returned, awaited) = (Vec::new(), BTreeSet::new(), Instant::now());
        Ok(Self {
            connection,
            channel,
            exchange,
            cluster,
            source,
            unconfirmed,
            returned,
            awaited,
            queue: None,
        })
    }

    /// Sends to this queue alone. The default exchange finds it by the header `BCC`, so messages keep their routing keys.
    pub(crate) fn only_for(self, queue: &str) -> Self {
        Self { exchange: "".into(), queue: Some(queue.to_owned()), ..self }
    }

    /// Why messages do not get through although the connection is up.
    pub(crate) fn blocked_reason(&self) -> Option<HistoryError> {
        if self.connection.status().blocked() {
            return Some(HistoryError::stalled(
                "RabbitMQ blocks publishers: it is short of memory or disk space",
                "free what `rabbitmq-diagnostics alarms` names; messages wait until then",
            ));
        }
        (!self.is_idle() && self.awaited.elapsed() > CONFIRM_WITHIN).then(no_confirms_error)
    }

    /// Sends a message as soon as [`Self::settled`] is awaited, which also returns its outcome. Messages do not wait for each other: the
    /// client finishes one only when its bytes are written.
    pub(crate) fn publish(&mut self, message: Message) {
        if self.is_idle() {
            self.awaited = Instant::now();
        }
        let id = message_id(&self.cluster, message.id);
        let properties = self.properties(&message, &id);
        let (channel, exchange) = (self.channel.clone(), self.exchange.clone());
        self.unconfirmed.push(Box::pin(async move {
            let mandatory = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
            let key = message.routing_key.as_str().into();
            let body = message.payload.as_bytes();
            let confirm = channel.basic_publish(exchange, key, mandatory, body, properties).await?;
            crash_point::reached(CrashPoint::Published);
            Ok(Confirmed { id, message, confirmation: confirm.await? })
        }));
    }

    /// CloudEvents 1.0, binary mode: attributes as headers, the event as JSON in the body.
    fn properties(&self, message: &Message, id: &str) -> BasicProperties {
        let mut headers = FieldTable::default();
        let time = rfc3339(Millis(message.occurred_at_ms));
        let attributes = [
            ("specversion", "1.0"),
            ("id", id),
            ("source", &self.source),
            ("type", &message.kind),
            ("subject", &message.subject),
            ("time", &time),
        ];
        for (name, value) in attributes {
            // The binding prefers the underscore, which JMS selectors need; consumers of the first release read the colon.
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

    /// Waits for messages whose outcome is known.
    ///
    /// # Errors
    /// The channel is gone, and with it everything that is unconfirmed.
    pub(crate) async fn settled(&mut self) -> Result<Vec<Settled>, lapin::Error> {
        poll_fn(|context| self.poll_settled(context)).await
    }

    /// P28: the broker also confirms a message that it has returned. The client attaches a returned message to an arbitrary confirm of
    /// the same frame, so it is matched by its id here, and only once the frame is fully processed and has brought nothing new.
    fn poll_settled(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<Settled>, lapin::Error>> {
        let mut known = Vec::new();
        loop {
            let before = known.len();
            let mut at = 0;
            while at < self.unconfirmed.len() {
                match self.unconfirmed[at].as_mut().poll(context) {
                    Poll::Pending => at += 1,
                    Poll::Ready(confirmed) => {
                        drop(self.unconfirmed.swap_remove(at));
                        known.push(self.note(confirmed?));
                    }
                }
            }
            if known.len() == before {
                break;
            }
            self.finish_frame();
        }
        if known.is_empty() {
            return Poll::Pending;
        }
        self.awaited = Instant::now();
        let settled = known.into_iter().map(|(id, message, nacked)| self.judge(&id, message, nacked));
        Poll::Ready(Ok(settled.collect()))
    }

    /// Waits until the client has processed the confirms of one frame: it holds a lock meanwhile, which the first poll of this call
    /// takes too.
    fn finish_frame(&self) {
        drop(self.channel.wait_for_confirms().now_or_never());
    }

    /// Records which message was returned with this confirmation, and whether it was a refusal.
    fn note(&mut self, confirmed: Confirmed) -> (String, Message, bool) {
        let Confirmed { id, message, confirmation } = confirmed;
        let refused = confirmation.is_nack();
        if let Some(returned) = confirmation.take_message() {
            let id = returned.delivery.properties.message_id();
            self.returned.extend(id.as_ref().map(ToString::to_string));
        }
        (id, message, refused)
    }

    fn judge(&mut self, id: &str, message: Message, nacked: bool) -> Settled {
        let returned = self.returned.remove(id);
        let fate = match (returned, nacked) {
            (true, _) => PublishOutcome::Unrouted,
            (false, true) => PublishOutcome::Refused,
            (false, false) => PublishOutcome::Routed,
        };
        Settled { message, fate }
    }

    /// Whether nothing waits for a confirm.
    pub(crate) fn is_idle(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    /// Says goodbye.
    pub(crate) async fn close(self) {
        // It is going anyway.
        tokio::time::timeout(CLOSE_TIMEOUT, self.connection.close(200, "done".into())).await.ok();
    }
}

/// A connection and a channel to the exchange, which is declared.
///
/// # Errors
/// See [`explain`].
pub(crate) async fn open(settings: &Rabbitmq, confirms: bool) -> Result<(Connection, Channel), HistoryError> {
    endpoint::check_host(SECTION, settings.host.as_deref().unwrap_or_default())?;
    let ca = match &settings.ca_file {
        Some(file) => Some(endpoint::read_ca(SECTION, file).await?),
        None => None,
    };
    let ports = settings.ports();
    let within = CONNECT_TIMEOUT / ports.len() as u32;
    let mut absent = None;
    for port in ports {
        let settings = &Rabbitmq { port, ..settings.clone() };
        let why = match tokio::time::timeout(within, Box::pin(declare(settings, ca.clone(), confirms))).await
        {
            Ok(Ok(opened)) => return Ok(opened),
            Ok(Err(error)) if is_absence(&error) => explain(&error, settings),
            Ok(Err(error)) => return Err(explain(&error, settings)),
            Err(_) => away(settings, "it does not answer"),
        };
        absent.get_or_insert(why);
    }
    Err(absent.unwrap_or_else(|| away(settings, "it does not answer")))
}

/// Nothing listens there; a failed handshake shows as invalid data.
fn is_absence(error: &lapin::Error) -> bool {
    matches!(error.kind(), ErrorKind::IOError(error) if error.kind() != std::io::ErrorKind::InvalidData)
}

pub(crate) fn no_confirms_error() -> HistoryError {
    HistoryError::new(
        "RabbitMQ takes messages and does not confirm them",
        "see the broker's log and `rabbitmqctl list_queues name state`",
    )
}

async fn declare(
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
        scheme: if settings.tls { AMQPScheme::AMQPS } else { AMQPScheme::AMQP },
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

fn place(settings: &Rabbitmq) -> String {
    format!("{}:{}", settings.host.as_deref().unwrap_or_default(), settings.port)
}

fn away(settings: &Rabbitmq, why: &str) -> HistoryError {
    HistoryError::new(
        format!("no RabbitMQ broker at {}: {why}", place(settings)),
        "start it, or correct messaging.rabbitmq.host, .port and .tls; messages wait until then",
    )
}

/// What an error of the driver or the broker means here.
pub(crate) fn explain(error: &lapin::Error, settings: &Rabbitmq) -> HistoryError {
    let server = format!("RabbitMQ at {}", place(settings));
    if let Some(problem) = endpoint::bad_certificate(SECTION, &server, &error.to_string()) {
        return problem;
    }
    let refusal = match error.kind() {
        ErrorKind::ProtocolError(refusal) => refusal,
        ErrorKind::IOError(error) => return away(settings, &error.to_string()),
        _ => return away(settings, &error.to_string()),
    };
    let said = refusal.get_message();
    let (what, next) = match refusal.kind() {
        AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED)
            if said.as_str().to_lowercase().contains("login") =>
        {
            (
                format!("RabbitMQ refuses user {:?} or the password", settings.user),
                "correct messaging.rabbitmq.user and .password; it usually comes from STRATAVORE_RABBITMQ_PASSWORD",
            )
        }
        AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED) => (
            format!("user {:?} lacks a permission: {said}", settings.user),
            "rabbitmqctl set_permissions: configure and write on the exchange",
        ),
        AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED) => (
            format!("RabbitMQ does not let user {:?} into vhost {}: {said}", settings.user, settings.vhost),
            "correct messaging.rabbitmq.vhost, or rabbitmqctl add_vhost and set_permissions",
        ),
        AMQPErrorKind::Soft(AMQPSoftError::PRECONDITIONFAILED) => (
            format!("exchange {} is of another kind: {said}", settings.exchange),
            "delete it, or set messaging.rabbitmq.exchange to a name that is free",
        ),
        _ => (
            format!("RabbitMQ ends the connection: {said}"),
            "see the broker's log; messages wait until then",
        ),
    };
    HistoryError::new(what, next)
}
