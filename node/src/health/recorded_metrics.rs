//! The Prometheus metrics that cannot be read from the replicated state at scrape time, and must be recorded as things happen:
//!
//! - the number of events of each kind,
//! - how long runners take to start, and
//! - the round-trip times of heartbeats. A heartbeat, also called a lease renewal, is the message by which a host's agent tells
//!   the leader that the host is alive.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus::{Histogram, HistogramOpts};
use stratavore_model::{EventKind, RecordedEvent, RunnerId};
use stratavore_raft::Handle;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;

use crate::health::metric_family::u64_to_f64;

/// The maximum number of runners that are tracked between their placement on a host and their start. For further runners, the
/// duration of the start is not measured.
const STARTS_TRACKED_MAX: usize = 10_000;

/// Buckets in seconds. A start takes a few milliseconds on an idle host and seconds on a host that is swapping.
const START_BUCKETS: &[f64] = &[0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];

/// Buckets in seconds for the round trip of a heartbeat. The round trip includes the time that the leader takes to confirm with
/// a majority of nodes that it still leads.
const HEARTBEAT_BUCKETS: &[f64] = &[0.000_5, 0.001, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 2.0];

/// The counters and histograms. Cheap to clone.
#[derive(Clone)]
pub(crate) struct EventMetrics {
    /// How many events of each kind this node has applied since it started.
    events: Arc<Mutex<BTreeMap<EventKind, u64>>>,
    /// The number of runners that ran so briefly that they got a `RunnerStopped` event but no `RunnerStarted` event.
    pub(crate) brief_runs: Arc<AtomicU64>,
    /// The time from a runner's placement to its start.
    pub(crate) start_durations: Histogram,
    pub(crate) heartbeat_round_trips: Histogram,
}

impl EventMetrics {
    /// # Errors
    /// Fails if a metric's name or buckets are invalid. They are constants, so that would be a bug.
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let histogram = |name: &str, help: &str, buckets: &[f64]| {
            Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets.to_vec()))
        };
        Ok(Self {
            events: Arc::default(),
            brief_runs: Arc::default(),
            start_durations: histogram(
                "stratavore_runner_start_seconds",
                "From the placement of a runner to the first committed report that it ran.",
                START_BUCKETS,
            )?,
            heartbeat_round_trips: histogram(
                "stratavore_heartbeat_latency_seconds",
                "Round trip of lease renewals as agents measure it.",
                HEARTBEAT_BUCKETS,
            )?,
        })
    }

    /// Records a heartbeat's round-trip time, which the host's agent has measured and reported.
    pub(crate) fn record_heartbeat(&self, round_trip: Duration) {
        self.heartbeat_round_trips.observe(round_trip.as_secs_f64());
    }

    /// Counts events as they are applied, until cancelled.
    pub(crate) async fn run(self, raft: Handle, stop: CancellationToken) -> Result<(), Infallible> {
        let mut changes = raft.subscribe_to_changes();
        let mut placed_at: BTreeMap<RunnerId, Instant> = BTreeMap::new();
        loop {
            let batch = tokio::select! {
                () = stop.cancelled() => return Ok(()),
                batch = changes.recv() => batch,
            };
            match batch {
                Ok(batch) => batch.events.iter().for_each(|event| self.record_event(event, &mut placed_at)),
                // The receiver lagged and has missed events, possibly the start events of the runners in `placed_at`. Stop
                // tracking those runners.
                Err(RecvError::Lagged(_)) => placed_at.clear(),
                Err(RecvError::Closed) => return Ok(()),
            }
        }
    }

    fn record_event(&self, event: &RecordedEvent, placed_at: &mut BTreeMap<RunnerId, Instant>) {
        *self.events.lock().entry(event.kind).or_default() += 1;
        let Some(runner) = event.runner else { return };
        match event.kind {
            EventKind::RunnerPlaced if placed_at.len() < STARTS_TRACKED_MAX => {
                placed_at.insert(runner, Instant::now());
            }
            EventKind::RunnerStarted => {
                if let Some(placement_time) = placed_at.remove(&runner) {
                    self.start_durations.observe(placement_time.elapsed().as_secs_f64());
                }
            }
            // If the runner is still in `placed_at`, it ran so briefly that its host reported only its end, and not its start.
            EventKind::RunnerStopped => {
                if let Some(placement_time) = placed_at.remove(&runner) {
                    self.brief_runs.fetch_add(1, Ordering::Relaxed);
                    self.start_durations.observe(placement_time.elapsed().as_secs_f64());
                }
            }
            EventKind::RunnerFailed => drop(placed_at.remove(&runner)),
            _ => {}
        }
    }

    /// The number of events of this kind, as the float that Prometheus needs.
    pub(crate) fn event_count(&self, kind: EventKind) -> f64 {
        let events = self.events.lock();
        u64_to_f64(events.get(&kind).copied().unwrap_or(0))
    }
}
