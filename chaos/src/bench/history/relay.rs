//! Benchmarks the relay, which publishes events from the outbox table in Postgres to RabbitMQ, against a minimal
//! publisher.

use std::time::Instant;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::{BasicProperties, Connection, ConnectionProperties};
use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::services::consumer::EXCHANGE;
use stratavore_chaos::services::{Consumer, PASSWORD, Postgres, Rabbitmq, USER};

use super::load;
use crate::bench::sides::runtime;
use crate::bench::{Effort, Figure};

/// The number of messages in a short run. Each launched runner produces two.
const MESSAGES: u64 = 50_000;

/// The most unconfirmed messages that the minimal publisher has at a time.
const IN_FLIGHT: usize = 1_000;

/// Bytes of a message about a launch.
const BODY_BYTES: usize = 230;

/// The event rate during the latency measurement.
const EVENTS_PER_SECOND: u32 = 1_000;

const CONFIRMED: &str = "stratavore_outbox_published_total{result=\"confirmed\"}";
const PROJECTED: &str = "stratavore_projected_events_total";

/// Declares a durable queue that receives every message and has no consumer.
fn queue(broker: &Rabbitmq) {
    drop(Consumer::start(broker, "everything", "#"));
}

/// Measures how fast the messages that accumulated during a broker outage are published afterwards.
pub(super) fn rate(effort: Effort) -> Vec<Figure> {
    let runtime = runtime();
    let (postgres, mut broker) = (Postgres::start(), Rabbitmq::start());
    queue(&broker);
    let (farm, channel) = load::farm(&runtime, &[postgres.configuration(), broker.configuration()]);
    eventually_true("the first confirm", SOON, || load::metric(&farm, CONFIRMED) > 0.0);
    broker.stop();
    let messages = u32::try_from(effort.seconds(MESSAGES)).unwrap_or(u32::MAX);
    let before = load::metric(&farm, PROJECTED);
    load::make_events(&runtime, &channel, messages);
    eventually_true("the outbox to be filled", SOON, || {
        load::metric(&farm, PROJECTED) >= before + f64::from(messages)
    });
    broker.run();
    let ours = load::rate_of(&farm, CONFIRMED, messages);
    drop(farm);
    let bare = runtime.block_on(bare(&broker, messages)).expect("publish");
    vec![
        Figure::new("relay_rate", ours, "1/s", ""),
        Figure::new("peer_rabbitmq_publisher_rate", bare, "1/s", ""),
        Figure::new("relay_rate_vs_bare", ours / bare, "ratio", ">= 0.7x"),
    ]
}

/// The minimal publisher: sends persistent messages with confirms, [`IN_FLIGHT`] at a time, and returns the rate.
async fn bare(broker: &Rabbitmq, messages: u32) -> lapin::Result<f64> {
    let uri = format!("amqp://{USER}:{PASSWORD}@127.0.0.1:{}/%2f", broker.port);
    let connection = Connection::connect(&uri, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    let body = vec![b'x'; BODY_BYTES];
    let mandatory = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
    let mut unconfirmed = FuturesUnordered::new();
    let began = Instant::now();
    for n in 0..messages {
        let properties =
            BasicProperties::default().with_delivery_mode(2).with_message_id(n.to_string().into());
        let key = "runner.launched.bench".into();
        unconfirmed.push(channel.basic_publish(EXCHANGE.into(), key, mandatory, &body, properties).await?);
        if unconfirmed.len() >= IN_FLIGHT {
            unconfirmed.next().await.transpose()?;
        }
    }
    while unconfirmed.next().await.transpose()?.is_some() {}
    Ok(f64::from(messages) / began.elapsed().as_secs_f64())
}

/// Measures the time from an event's timestamp until the broker confirms it, and until a consumer receives it.
pub(super) fn lateness(effort: Effort) -> Vec<Figure> {
    let runtime = runtime();
    let (postgres, broker) = (Postgres::start(), Rabbitmq::start());
    let consumer = Consumer::start(&broker, "everything", "#");
    let (farm, channel) = load::farm(&runtime, &[postgres.configuration(), broker.configuration()]);
    eventually_true("the first confirm", SOON, || load::metric(&farm, CONFIRMED) > 0.0);
    let seconds = effort.seconds(8);
    load::events_at_rate(&runtime, &channel, EVENTS_PER_SECOND, seconds);
    let expected = f64::from(EVENTS_PER_SECOND) * seconds as f64 * 0.9;
    eventually_true("the messages to be confirmed", SOON, || load::metric(&farm, CONFIRMED) >= expected);
    let lateness = consumer.lateness();
    vec![
        Figure::new("event_to_confirm_p99", confirm_p99(&farm), "ms", "<= 50 ms at 1,000 events/s"),
        Figure::new("event_to_consumer_p50", lateness.p50(), "ms", "< 30 ms"),
        Figure::new("event_to_consumer_p99", lateness.p99(), "ms", ""),
    ]
}

/// Estimates the 99th percentile in milliseconds from the node's histogram, interpolating linearly within a bucket.
fn confirm_p99(farm: &stratavore_chaos::farm::LocalFarm) -> f64 {
    const BOUNDS: [&str; 9] = ["0.005", "0.01", "0.025", "0.05", "0.1", "0.25", "0.5", "1", "5"];
    let name = "stratavore_outbox_confirm_seconds";
    let wanted = 0.99 * load::metric(farm, &format!("{name}_count"));
    let (mut low, mut below) = (0.0, 0.0);
    for bound in BOUNDS {
        let high: f64 = bound.parse().expect("a number");
        let upto = load::metric(farm, &format!("{name}_bucket{{le=\"{bound}\"}}"));
        if upto >= wanted {
            return 1000.0 * (low + (high - low) * (wanted - below) / (upto - below).max(1.0));
        }
        (low, below) = (high, upto);
    }
    f64::INFINITY
}
