//! The Prometheus metrics that cannot be read from the state at scrape time and must be recorded as things
//! happen: event counts, how long runners take to start, and the round trips of heartbeats. A heartbeat is an
//! agent's renewal of its host's lease.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use prometheus::{Histogram, HistogramOpts};
use stratavore_model::{EventKind, RecordedEvent, RunnerId};
use stratavore_raft::Handle;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;

use crate::health::family::float;

/// How many runners may be tracked between their placement on a host and their start. The starts of further
/// runners are not measured.
const STARTS_TRACKED_MAX: usize = 10_000;

/// Buckets in seconds. A start takes a few milliseconds on an idle host and seconds on one that swaps.
const START_BUCKETS: &[f64] = &[0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];

/// Buckets in seconds for the round trip of a lease renewal, which includes the leader's confirmation by a
/// majority.
const HEARTBEAT_BUCKETS: &[f64] = &[0.000_5, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 2.0];

/// The counters and histograms. Cheap to clone.
#[derive(Clone)]
pub(crate) struct EventMetrics {
    /// How many events of each kind this node has applied since it started.
    events: Arc<Mutex<BTreeMap<EventKind, u64>>>,
    /// The number of placed runners that stopped without an event for their start.
    pub(super) brief: Arc<AtomicU64>,
    /// The time from a runner's placement to its start.
    pub(super) starts: Histogram,
    /// The round trips of lease renewals.
    pub(super) heartbeats: Histogram,
}

impl EventMetrics {
    /// # Errors
    /// A name or bucket is not valid, which a test would show.
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let histogram = |name: &str, help: &str, buckets: &[f64]| {
            Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets.to_vec()))
        };
        Ok(Self {
            events: Arc::default(),
            brief: Arc::default(),
            starts: histogram(
                "stratavore_runner_start_seconds",
                "From the placement of a runner to the first committed report that it ran.",
                START_BUCKETS,
            )?,
            heartbeats: histogram(
                "stratavore_heartbeat_latency_seconds",
                "Round trip of lease renewals as agents measure it.",
                HEARTBEAT_BUCKETS,
            )?,
        })
    }

    /// Records the round trip of a lease renewal, as an agent has measured and reported it.
    pub(crate) fn heartbeat(&self, round_trip: Duration) {
        self.heartbeats.observe(round_trip.as_secs_f64());
    }

    /// Counts events as they are applied, until cancelled.
    pub(crate) async fn run(self, raft: Handle, stop: CancellationToken) -> Result<(), Infallible> {
        let mut changes = raft.changes();
        let mut placed_at: BTreeMap<RunnerId, Instant> = BTreeMap::new();
        loop {
            let batch = tokio::select! {
                () = stop.cancelled() => return Ok(()),
                batch = changes.recv() => batch,
            };
            match batch {
                Ok(batch) => batch.events.iter().for_each(|event| self.count(event, &mut placed_at)),
                // The receiver lagged and has missed events. Forget the placed runners, whose starts may be
                // among them.
                Err(RecvError::Lagged(_)) => placed_at.clear(),
                Err(RecvError::Closed) => return Ok(()),
            }
        }
    }

    fn count(&self, event: &RecordedEvent, placed_at: &mut BTreeMap<RunnerId, Instant>) {
        *self.events.lock().unwrap_or_else(PoisonError::into_inner).entry(event.kind).or_default() += 1;
        let Some(runner) = event.runner else { return };
        match event.kind {
            EventKind::RunnerPlaced if placed_at.len() < STARTS_TRACKED_MAX => {
                placed_at.insert(runner, Instant::now());
            }
            EventKind::RunnerStarted => {
                if let Some(since) = placed_at.remove(&runner) {
                    self.starts.observe(since.elapsed().as_secs_f64());
                }
            }
            // The run was so short that its end was its first report.
            EventKind::RunnerStopped => {
                if let Some(since) = placed_at.remove(&runner) {
                    self.brief.fetch_add(1, Ordering::Relaxed);
                    self.starts.observe(since.elapsed().as_secs_f64());
                }
            }
            EventKind::RunnerFailed => drop(placed_at.remove(&runner)),
            _ => {}
        }
    }

    /// The number of events of this kind, as the float that Prometheus needs.
    pub(super) fn of(&self, kind: EventKind) -> f64 {
        let events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        float(events.get(&kind).copied().unwrap_or(0))
    }
}
