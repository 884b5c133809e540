//! Configures and manipulates one RabbitMQ vhost on this machine, to which a test's nodes publish events.

use lapin::options::{ExchangeDeleteOptions, QueueBindOptions, QueueDeclareOptions, QueueDeleteOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Connection, ConnectionProperties};

use crate::services::consumer::EXCHANGE;
use crate::services::{PASSWORD, USER};

/// One vhost, with all rights for the nodes' user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vhost {
    /// The broker's port on 127.0.0.1.
    pub port: u16,
    /// Its name.
    pub name: String,
}

impl Vhost {
    /// The section of a node's configuration that names it.
    #[must_use]
    pub fn configuration(&self) -> String {
        let Self { port, name } = self;
        format!(
            "messaging:\n  rabbitmq:\n    host: 127.0.0.1\n    port: {port}\n    vhost: {name}\n    user: {USER}\n    password: {PASSWORD}\n"
        )
    }

    /// Declares a queue that holds one message and rejects further ones, and binds it to all routing keys.
    ///
    /// # Panics
    /// When the broker refuses.
    #[track_caller]
    pub fn bind_tiny_queue(&self, name: &str) {
        let mut limits = FieldTable::default();
        limits.insert("x-max-length".into(), AMQPValue::LongInt(1));
        limits.insert("x-overflow".into(), AMQPValue::LongString("reject-publish".into()));
        let bound = crate::api::runtime().block_on(async {
            let connection = self.connection().await?;
            let channel = connection.create_channel().await?;
            let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
            channel.queue_declare(name.into(), durable, limits).await?;
            channel
                .queue_bind(
                    name.into(),
                    EXCHANGE.into(),
                    "#".into(),
                    QueueBindOptions::default(),
                    FieldTable::default(),
                )
                .await
        });
        bound.expect("bind a queue");
    }

    /// Deletes a queue and its messages, as a broker's administrator might.
    ///
    /// # Panics
    /// When the broker refuses.
    #[track_caller]
    pub fn delete_queue(&self, name: &str) {
        let deleted = crate::api::runtime().block_on(async {
            let connection = self.connection().await?;
            let channel = connection.create_channel().await?;
            channel.queue_delete(name.into(), QueueDeleteOptions::default()).await
        });
        deleted.expect("delete a queue");
    }

    /// Deletes the exchange that nodes publish events to.
    ///
    /// # Panics
    /// When the broker refuses.
    #[track_caller]
    pub fn delete_exchange(&self) {
        let deleted = crate::api::runtime().block_on(async {
            let connection = self.connection().await?;
            let channel = connection.create_channel().await?;
            channel.exchange_delete(EXCHANGE.into(), ExchangeDeleteOptions::default()).await
        });
        deleted.expect("delete the exchange");
    }

    async fn connection(&self) -> lapin::Result<Connection> {
        Connection::connect(&self.uri(PASSWORD), ConnectionProperties::default()).await
    }

    pub(super) fn uri(&self, password: &str) -> String {
        format!("amqp://{USER}:{password}@127.0.0.1:{}/{}", self.port, self.name.replace('/', "%2f"))
    }
}
