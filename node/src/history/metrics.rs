//! The Prometheus metrics of the *projector*, which copies events to Postgres, and of the *relay*, which
//! publishes them to RabbitMQ. Only the leader exports them, and only for the servers that are configured.
//! The *outbox* holds the messages that the broker, RabbitMQ, has not confirmed yet.

use std::sync::atomic::{AtomicU64, Ordering};

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, HistogramOpts};
use stratavore_model::{EventId, Millis};
use stratavore_raft::Handle;

use crate::convert::id;
use crate::health::family::{counter, labels, single_gauge};
use crate::history::History;
use crate::history::key_queues::Message;
use crate::history::progress_notes::Destination;

/// Seconds from the event to the broker's confirm: milliseconds while everything is up, hours after an outage.
const CONFIRM_BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 300.0, 3600.0];

/// The counters and the histogram that the projector and the relay update as they work.
pub(crate) struct HistoryCounters {
    /// Events written to Postgres.
    events: AtomicU64,
    /// Messages that the broker confirmed.
    delivered: AtomicU64,
    /// Messages that the broker refused.
    refused: AtomicU64,
    /// Messages that matched no queue.
    unrouted: AtomicU64,
    /// The seconds from an event to the confirmation of its message.
    confirms: Histogram,
}

impl HistoryCounters {
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let confirms = Histogram::with_opts(
            HistogramOpts::new(
                "stratavore_outbox_confirm_seconds",
                "From an event to the broker's confirm of its message.",
            )
            .buckets(CONFIRM_BUCKETS.to_vec()),
        )?;
        Ok(Self {
            events: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            unrouted: AtomicU64::new(0),
            confirms,
        })
    }

    pub(crate) fn projected(&self, events: usize) {
        self.events.fetch_add(events as u64, Ordering::Relaxed);
    }

    pub(crate) fn delivered(&self, message: &Message) {
        self.delivered.fetch_add(1, Ordering::Relaxed);
        let took_ms = id::now().since(Millis(message.occurred_at_ms));
        self.confirms.observe(took_ms as f64 / 1000.0);
    }

    pub(crate) fn unrouted(&self) {
        self.unrouted.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }
}

impl History {
    /// Builds the metric families for one scrape.
    pub(crate) fn families(&self, raft: &Handle) -> Vec<MetricFamily> {
        let progress = self.shared.now();
        if !progress.leads || self.destination() == Destination::Nowhere {
            return Vec::new();
        }
        let backlog = raft.read(stratavore_model::State::backlog);
        let mut families = vec![
            single_gauge(
                "stratavore_history_backlog_bytes",
                "Bytes of the event log that Postgres, or without it the broker, does not have, as last noted.",
                backlog.bytes as f64,
            ),
            single_gauge(
                "stratavore_history_backlog_bytes_max",
                "Bound of that backlog; launches are refused from three quarters on.",
                backlog.bytes_max as f64,
            ),
        ];
        if self.is_projected() {
            families.extend(self.projector_families(raft));
        }
        if self.settings.rabbitmq.is_configured() {
            families.extend(self.relay_families());
        }
        families
    }

    fn projector_families(&self, raft: &Handle) -> Vec<MetricFamily> {
        let progress = self.shared.now();
        let counters = self.shared.counted();
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        let newest = raft.newest_event().ok().flatten();
        let last_copied = progress.projected.map(|projected| projected.upto);
        let behind = newest != last_copied;
        let lag = newest.map_or(0, |newest| index_of(newest).saturating_sub(last_copied.map_or(0, index_of)));
        let age_ms =
            progress.projected.map_or(0, |projected| raft.read(|state| state.now()).since(projected.at));
        let lag_seconds = if behind { age_ms as f64 / 1000.0 } else { 0.0 };
        vec![
            single_gauge(
                "stratavore_projection_lag_index",
                "Log entries whose events are not in Postgres yet.",
                lag as f64,
            ),
            single_gauge(
                "stratavore_projection_lag_seconds",
                "Age of the newest event in Postgres while others wait.",
                lag_seconds,
            ),
            single_gauge(
                "stratavore_projection_held",
                "1 while projection into Postgres waits for something; health says for what.",
                f64::from(u8::from(progress.projector.is_some())),
            ),
            counter(
                "stratavore_projected_events_total",
                "Events that this node wrote to Postgres.",
                [(Vec::new(), read(&counters.events))],
            ),
        ]
    }

    fn relay_families(&self) -> Vec<MetricFamily> {
        let progress = self.shared.now();
        let counters = self.shared.counted();
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        let mut families = vec![
            single_gauge(
                "stratavore_outbox_depth",
                "Messages that the broker has not confirmed.",
                progress.outbox.depth as f64,
            ),
            single_gauge(
                "stratavore_outbox_parked",
                "Messages that were given up for a queue that keeps refusing them.",
                progress.parked as f64,
            ),
            single_gauge(
                "stratavore_outbox_oldest_seconds",
                "Age of the oldest message that the broker has not confirmed.",
                progress.outbox.oldest_ms as f64 / 1000.0,
            ),
            single_gauge(
                "stratavore_relay_held",
                "1 while the relay to RabbitMQ waits for something; health says for what.",
                f64::from(u8::from(progress.relay.is_some())),
            ),
            counter(
                "stratavore_outbox_published_total",
                "Messages that the broker confirmed, and refusals and returns.",
                [
                    (labels(&[("result", "confirmed")]), read(&counters.delivered)),
                    (labels(&[("result", "refused")]), read(&counters.refused)),
                    (labels(&[("result", "unrouted")]), read(&counters.unrouted)),
                ],
            ),
        ];
        families.extend(counters.confirms.collect());
        families
    }
}

fn index_of(id: EventId) -> u64 {
    id.index
}
