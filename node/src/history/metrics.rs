//! The Prometheus metrics of the projector and the relay.
//!
//! Only the leader exports these metrics. The projector's metrics appear only if Postgres is configured, and the relay's only if
//! RabbitMQ is configured.

use std::sync::atomic::{AtomicU64, Ordering};

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, HistogramOpts};
use stratavore_model::{EventId, Millis};
use stratavore_raft::Handle;

use crate::convert::id;
use crate::health::metric_family::{counter_family, label_pairs, single_gauge};
use crate::history::History;
use crate::history::key_queues::Message;
use crate::history::progress_notes::Destination;

/// The histogram buckets, in seconds, for the delay from an event until the broker confirms its message. The delay is
/// milliseconds normally, and can be hours after an outage.
const CONFIRM_BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 300.0, 3600.0];

/// The counters and the histogram that the projector and the relay update as they work.
pub(crate) struct HistoryCounters {
    /// Events written to Postgres.
    projected_events: AtomicU64,
    /// Messages that the broker confirmed.
    confirmed: AtomicU64,
    /// Messages that the broker refused.
    refused: AtomicU64,
    /// Messages that matched no queue.
    unrouted: AtomicU64,
    /// The seconds from an event to the confirmation of its message.
    confirm_seconds: Histogram,
}

impl HistoryCounters {
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let confirm_seconds = Histogram::with_opts(
            HistogramOpts::new(
                "stratavore_outbox_confirm_seconds",
                "Time from an event until the broker confirms its message.",
            )
            .buckets(CONFIRM_BUCKETS.to_vec()),
        )?;
        Ok(Self {
            projected_events: AtomicU64::new(0),
            confirmed: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            unrouted: AtomicU64::new(0),
            confirm_seconds,
        })
    }

    pub(crate) fn count_projected(&self, event_count: usize) {
        self.projected_events.fetch_add(event_count as u64, Ordering::Relaxed);
    }

    pub(crate) fn count_confirmed(&self, message: &Message) {
        self.confirmed.fetch_add(1, Ordering::Relaxed);
        let wall_clock_time = id::now();
        let took_ms = wall_clock_time.since(Millis(message.occurred_at_ms));
        self.confirm_seconds.observe(took_ms as f64 / 1000.0);
    }

    pub(crate) fn count_unrouted(&self) {
        self.unrouted.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }
}

impl History {
    /// Builds the metric families for one scrape.
    pub(crate) fn metric_families(&self, raft: &Handle) -> Vec<MetricFamily> {
        let progress = self.export_status.progress();
        // The destination is `Nowhere` if neither Postgres nor RabbitMQ is configured.
        if !progress.is_leader || self.destination() == Destination::Nowhere {
            return Vec::new();
        }
        let backlog = raft.read(stratavore_model::State::backlog);
        let mut families = vec![
            single_gauge(
                "stratavore_history_backlog_bytes",
                "Bytes of events not yet recorded as copied to Postgres (or to RabbitMQ, if Postgres is not configured).",
                backlog.bytes as f64,
            ),
            single_gauge(
                "stratavore_history_backlog_bytes_max",
                "Limit of the backlog in bytes. Launches are refused once the backlog reaches three quarters of it.",
                backlog.bytes_max as f64,
            ),
        ];
        if self.has_postgres() {
            families.extend(self.projector_families(raft));
        }
        if self.settings.rabbitmq.is_configured() {
            families.extend(self.relay_families());
        }
        families
    }

    fn projector_families(&self, raft: &Handle) -> Vec<MetricFamily> {
        let progress = self.export_status.progress();
        let counters = self.export_status.counters();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        let newest = raft.newest_event().ok().flatten();
        let last_copied = progress.projected.map(|projected| projected.last_event);
        let is_behind = newest != last_copied;
        let lag_entries = newest
            .map_or(0, |newest| raft_index_of(newest).saturating_sub(last_copied.map_or(0, raft_index_of)));
        let age_ms =
            progress.projected.map_or(0, |projected| raft.read(|state| state.now()).since(projected.at));
        let lag_seconds = if is_behind { age_ms as f64 / 1000.0 } else { 0.0 };
        let is_blocked = progress.projector_problem.is_some();
        vec![
            single_gauge(
                "stratavore_projection_lag_index",
                "Raft log entries whose events are not in Postgres yet.",
                lag_entries as f64,
            ),
            single_gauge(
                "stratavore_projection_lag_seconds",
                "Age of the newest event in Postgres, or 0 if no newer event waits to be copied.",
                lag_seconds,
            ),
            single_gauge(
                "stratavore_projection_held",
                "1 while a problem blocks the copying of events to Postgres. Run `stratavore health` to see the problem.",
                f64::from(u8::from(is_blocked)),
            ),
            counter_family(
                "stratavore_projected_events_total",
                "Events that this node wrote to Postgres.",
                [(Vec::new(), load(&counters.projected_events))],
            ),
        ]
    }

    fn relay_families(&self) -> Vec<MetricFamily> {
        let progress = self.export_status.progress();
        let counters = self.export_status.counters();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        let is_blocked = progress.relay_problem.is_some();
        let mut families = vec![
            single_gauge(
                "stratavore_outbox_depth",
                "Messages that the broker has not confirmed.",
                progress.outbox.message_count as f64,
            ),
            single_gauge(
                "stratavore_outbox_parked",
                "Messages that the relay has stopped retrying (parked) because a queue keeps refusing them.",
                progress.parked_count as f64,
            ),
            single_gauge(
                "stratavore_outbox_oldest_seconds",
                "Age of the oldest message that the broker has not confirmed.",
                progress.outbox.oldest_age_ms as f64 / 1000.0,
            ),
            single_gauge(
                "stratavore_relay_held",
                "1 while a problem blocks the relay to RabbitMQ. Run `stratavore health` to see the problem.",
                f64::from(u8::from(is_blocked)),
            ),
            counter_family(
                "stratavore_outbox_published_total",
                "Attempts to publish a message, by result: confirmed, refused, or unrouted (it matched no queue).",
                [
                    (label_pairs(&[("result", "confirmed")]), load(&counters.confirmed)),
                    (label_pairs(&[("result", "refused")]), load(&counters.refused)),
                    (label_pairs(&[("result", "unrouted")]), load(&counters.unrouted)),
                ],
            ),
        ];
        families.extend(counters.confirm_seconds.collect());
        families
    }
}

fn raft_index_of(id: EventId) -> u64 {
    id.index
}
