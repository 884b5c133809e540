//! A RabbitMQ consumer that records the events that nodes publish. It uses a durable queue and manual acknowledgements,
//! as a user's automation would.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use jiff::Timestamp;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::uri::AMQPUri;
use lapin::{Connection, ConnectionProperties, Consumer as Deliveries, ExchangeKind};
use tokio::sync::oneshot;

use crate::samples::Samples;
use crate::services::{PASSWORD, Vhost};

/// The delay between attempts to reconnect to the broker.
const RETRY: Duration = Duration::from_millis(200);

/// The exchange to which nodes publish events.
pub const EXCHANGE: &str = "stratavore.events";

/// One delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// `message_id`.
    pub id: String,
    /// The routing key.
    pub key: String,
    /// Headers that are text: the CloudEvents attributes.
    pub attributes: BTreeMap<String, String>,
    /// Whether the message survives a restart of the broker.
    pub persistent: bool,
    /// The body.
    pub body: String,
}

/// Reads a queue until it is dropped, reconnecting whenever the broker restarts.
#[derive(Debug)]
pub struct Consumer {
    seen: Arc<Mutex<Vec<(Seen, Timestamp)>>>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Consumer {
    /// Declares a durable queue bound to `pattern` and reads it. The queue exists when this returns.
    ///
    /// # Panics
    /// When the broker refuses.
    #[must_use]
    pub fn start(vhost: &Vhost, queue: &str, pattern: &str) -> Self {
        Self::with_password(vhost, PASSWORD, queue, pattern)
    }

    /// Like [`Self::start`], with a different password.
    ///
    /// # Panics
    /// When the broker refuses.
    #[must_use]
    pub fn with_password(vhost: &Vhost, password: &str, queue: &str, pattern: &str) -> Self {
        let uri: AMQPUri = vhost.uri(password).parse().expect("an AMQP address");
        let (queue, pattern) = (queue.to_owned(), pattern.to_owned());
        let seen: Arc<Mutex<Vec<(Seen, Timestamp)>>> = Arc::default();
        let (stop, stopped) = oneshot::channel();
        let (ready, is_ready) = std::sync::mpsc::sync_channel(1);
        let list = seen.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = read_for_ever(&uri, (&queue, &pattern), &list, ready) => {}
                }
            });
        });
        is_ready.recv_timeout(crate::eventually::SOON).expect("the queue to be declared");
        Self { seen, stop: Some(stop), thread: Some(thread) }
    }

    /// Returns all messages received so far, in the order of arrival, duplicates included.
    ///
    /// # Panics
    /// Never.
    #[must_use]
    pub fn seen(&self) -> Vec<Seen> {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.iter().map(|(seen, _)| seen.clone()).collect()
    }

    /// Returns the delay from each event's timestamp to its arrival here.
    ///
    /// # Panics
    /// When a message has no valid `cloudEvents:time` header.
    #[must_use]
    pub fn lateness(&self) -> Samples {
        let mut samples = Samples::default();
        for (seen, arrived) in self.seen.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            let happened: Timestamp = seen.attributes["cloudEvents:time"].parse().expect("a time");
            samples.push(arrived.duration_since(happened).unsigned_abs());
        }
        samples
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

async fn read_for_ever(
    uri: &AMQPUri,
    queue: (&str, &str),
    seen: &Mutex<Vec<(Seen, Timestamp)>>,
    ready: std::sync::mpsc::SyncSender<()>,
) {
    loop {
        if let Ok((connection, deliveries)) = open(uri, queue).await {
            ready.try_send(()).ok();
            read(deliveries, seen).await.ok();
            drop(connection);
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn open(uri: &AMQPUri, (queue, pattern): (&str, &str)) -> lapin::Result<(Connection, Deliveries)> {
    let connection = Connection::connect_uri(uri.clone(), ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    let none = FieldTable::default;
    let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
    channel.exchange_declare(EXCHANGE.into(), ExchangeKind::Topic, durable, none()).await?;
    let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    channel.queue_declare(queue.into(), durable, none()).await?;
    let binding = QueueBindOptions::default();
    channel.queue_bind(queue.into(), EXCHANGE.into(), pattern.into(), binding, none()).await?;
    let manual_ack = BasicConsumeOptions { no_ack: false, ..BasicConsumeOptions::default() };
    let deliveries = channel.basic_consume(queue.into(), "test".into(), manual_ack, none()).await?;
    Ok((connection, deliveries))
}

async fn read(mut deliveries: Deliveries, seen: &Mutex<Vec<(Seen, Timestamp)>>) -> lapin::Result<()> {
    while let Some(delivery) = futures::StreamExt::next(&mut deliveries).await {
        let delivery = delivery?;
        let properties = &delivery.properties;
        let headers = properties.headers().clone().unwrap_or_default();
        let attribute = |(name, value): (&lapin::types::ShortString, &AMQPValue)| match value {
            AMQPValue::LongString(text) => Some((name.to_string(), text.to_string())),
            _ => None,
        };
        let message = Seen {
            id: properties.message_id().as_ref().map(ToString::to_string).unwrap_or_default(),
            key: delivery.routing_key.to_string(),
            attributes: headers.inner().iter().filter_map(attribute).collect(),
            persistent: *properties.delivery_mode() == Some(2),
            body: String::from_utf8_lossy(&delivery.data).into_owned(),
        };
        seen.lock().unwrap_or_else(PoisonError::into_inner).push((message, Timestamp::now()));
        delivery.ack(BasicAckOptions::default()).await?;
    }
    Ok(())
}
