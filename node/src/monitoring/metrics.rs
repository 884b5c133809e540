//! Builds the node's Prometheus metrics at each scrape.
//!
//! To keep the number of series bounded, no label names an individual session or runner. The one exception is
//! `stratavore_tokens_used_total`, which has a series for each live runner.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use prometheus::core::Collector;
use prometheus::proto::{LabelPair, MetricFamily};
use prometheus::{Encoder, TextEncoder};
use stratavore_certs::Credentials;
use stratavore_model::{EventKind, HostState, ShownState, State};
use stratavore_raft::{Handle, Role};
use tokio::sync::watch;

use crate::backups::status::BackupStatus;
use crate::health::clock::{self, Clock};
use crate::health::metric_family::{
    bool_to_f64, counter_family, gauge_family, label_pairs, latency_histogram, single_gauge, u64_to_f64,
    usize_to_f64,
};
use crate::health::quarantine::Quarantine;
use crate::health::recorded_metrics::EventMetrics;
use crate::history::History;
use crate::hub::Hub;
use crate::identity::admission::Connections;
use crate::leader::placement::PlacementCounters;
use crate::notify::Notifier;

/// The parts of the node from which the metrics are read.
#[derive(Clone)]
pub(crate) struct MetricSources {
    pub(crate) raft: Handle,
    /// The connections of the host agents to this node.
    pub(crate) hub: Hub,
    /// All open connections of API clients and host agents.
    pub(crate) connections: Connections,
    /// The counters of the scheduler, which places runners on hosts.
    pub(crate) placement: PlacementCounters,
    /// The export of events to Postgres and RabbitMQ.
    pub(crate) event_export: History,
    pub(crate) backups: BackupStatus,
    /// Sends notifications to users.
    pub(crate) notifier: Notifier,
    /// This node's storage for session data.
    pub(crate) store: stratavore_store::Store,
    /// The metrics that are recorded as things happen, because they cannot be read from the replicated state.
    pub(crate) event_metrics: EventMetrics,
    /// Whether this node has stopped serving because its copy of the replicated state differs from the majority's.
    pub(crate) quarantine: Quarantine,
    /// How far this node's clock is from those of the other nodes.
    pub(crate) clock: Clock,
    pub(crate) started_at: Instant,
    /// This node's current certificate and key.
    pub(crate) credentials: watch::Receiver<Arc<Credentials>>,
}

impl MetricSources {
    /// Encodes all metrics in Prometheus's text format.
    ///
    /// # Errors
    /// Fails if a metric family is invalid, which would be a bug.
    pub(crate) fn encode_as_text(&self) -> Result<Vec<u8>, prometheus::Error> {
        let mut families = self.node_families();
        families.extend(self.raft_families());
        families.extend(self.raft.read(state_families));
        families.push(sessions_family(&self.raft));
        families.extend(super::outcomes::families(&self.raft, self.clock.now()));
        let store = self.store.status();
        families.extend([
            single_gauge(
                "stratavore_store_bytes",
                "Size of the session data that this node stores.",
                u64_to_f64(store.bytes),
            ),
            single_gauge(
                "stratavore_store_unarchived_bytes",
                "Bytes of session data that are not yet copied to the archive in S3.",
                u64_to_f64(store.unarchived_bytes),
            ),
        ]);
        families.extend(self.activity_families());
        families.extend(self.backups.metric_families(self.clock.now()));
        families.extend(self.raft.read(|state| self.notifier.metric_families(state)));
        families.extend(self.event_export.metric_families(&self.raft));
        families.extend(self.event_metrics.start_durations.collect());
        families.extend(self.event_metrics.heartbeat_round_trips.collect());
        // The encoder rejects a family without samples, such as the per-host gauge of a cluster without
        // hosts.
        families.retain(|family| !family.get_metric().is_empty());
        let mut text = Vec::new();
        TextEncoder::new().encode(&families, &mut text)?;
        Ok(text)
    }

    fn node_families(&self) -> Vec<MetricFamily> {
        let version = label_pairs(&[("version", env!("CARGO_PKG_VERSION"))]);
        vec![
            gauge_family("stratavore_build_info", "Always 1; the version is a label.", [(version, 1.0)]),
            single_gauge(
                "stratavore_daemon_uptime_seconds",
                "Seconds since this node started.",
                self.started_at.elapsed().as_secs_f64(),
            ),
            single_gauge(
                "stratavore_open_connections",
                "API clients and host agents connected to this node.",
                usize_to_f64(self.connections.len()),
            ),
            single_gauge(
                "stratavore_connected_hosts",
                "Host agents that are connected to this node.",
                usize_to_f64(self.hub.len()),
            ),
            single_gauge(
                "stratavore_cert_expiry_seconds",
                "Unix time at which this node's certificate expires.",
                u64_to_f64(
                    self.credentials.borrow().validity().map_or(0, |validity| validity.not_after_unix_s),
                ),
            ),
            single_gauge(
                "stratavore_quarantined",
                "1 while this node serves nothing because its state differs from the majority's.",
                bool_to_f64(self.quarantine.reason().is_some()),
            ),
            single_gauge(
                "stratavore_state_disputed",
                "1 while no majority of the nodes has the same state. Also 1 if a host has seen a Raft index beyond the end \
                 of the log, which means that the nodes were started from old copies of their data directories.",
                bool_to_f64(self.quarantine.alarm().is_some()),
            ),
            single_gauge(
                "stratavore_clock_off",
                "1 while this node's clock is more than 5 s from the median of the voters' clocks.",
                bool_to_f64(self.clock.ahead_ms().is_some_and(clock::exceeds_skew_tolerance)),
            ),
            counter_family(
                "stratavore_state_rebuilds_total",
                "How often this node replaced its state with a copy from another node.",
                [(Vec::new(), u64_to_f64(self.quarantine.rebuild_count()))],
            ),
        ]
    }

    fn raft_families(&self) -> Vec<MetricFamily> {
        let raft_metrics = self.raft.metrics();
        let is_leader = raft_metrics.role == Role::Leader;
        vec![
            single_gauge("stratavore_raft_is_leader", "1 while this node leads.", bool_to_f64(is_leader)),
            single_gauge("stratavore_raft_term", "The raft term.", u64_to_f64(raft_metrics.term)),
            single_gauge(
                "stratavore_raft_last_log_index",
                "Index of the last entry in the log.",
                u64_to_f64(raft_metrics.last_log_index),
            ),
            single_gauge(
                "stratavore_raft_committed_index",
                "Index of the last committed entry.",
                u64_to_f64(raft_metrics.committed),
            ),
            single_gauge(
                "stratavore_raft_last_applied_index",
                "Index of the last applied entry.",
                u64_to_f64(raft_metrics.last_applied),
            ),
            single_gauge(
                "stratavore_raft_snapshot_index",
                "Index of this node's newest snapshot.",
                u64_to_f64(raft_metrics.snapshot_index),
            ),
            single_gauge(
                "stratavore_raft_purged_index",
                "Index up to which the log was purged.",
                u64_to_f64(raft_metrics.purged_index),
            ),
            counter_family(
                "stratavore_raft_snapshots_installed_total",
                "Snapshots that this node received from a leader and installed.",
                [(Vec::new(), u64_to_f64(raft_metrics.snapshots_installed))],
            ),
            latency_histogram(
                "stratavore_raft_commit_seconds",
                "Time from a proposal to its reply.",
                &raft_metrics.commit_latency,
            ),
            latency_histogram(
                "stratavore_raft_sync_seconds",
                "Duration of one sync of the raft log.",
                &raft_metrics.sync_latency,
            ),
            counter_family(
                "stratavore_raft_applied_entries_total",
                "Entries applied.",
                [(Vec::new(), u64_to_f64(raft_metrics.applied_entries))],
            ),
            counter_family(
                "stratavore_raft_apply_defects_total",
                "Commands that were refused because applying them panicked.",
                [(Vec::new(), u64_to_f64(raft_metrics.apply_panics))],
            ),
        ]
    }

    fn activity_families(&self) -> Vec<MetricFamily> {
        let placement = self.placement.read_totals();
        let result_label = |text: &str| label_pairs(&[("result", text)]);
        let event_count = |kind| self.event_metrics.event_count(kind);
        // A runner whose start and end came in the same report from its host has no `RunnerStarted` event. `brief_runs` counts
        // those runners.
        let started = event_count(EventKind::RunnerStarted)
            + u64_to_f64(self.event_metrics.brief_runs.load(Ordering::Relaxed));
        vec![
            counter_family(
                "stratavore_runner_starts_total",
                "Starts and failures of runners since this node started. Failures after a successful start count too.",
                [
                    (result_label("started"), started),
                    (result_label("failed"), event_count(EventKind::RunnerFailed)),
                ],
            ),
            counter_family(
                "stratavore_join_tokens_total",
                "Join tokens that were created, redeemed or revoked since this node started.",
                [
                    (result_label("created"), event_count(EventKind::TokenCreated)),
                    (result_label("redeemed"), event_count(EventKind::TokenRedeemed)),
                    (result_label("revoked"), event_count(EventKind::TokenRevoked)),
                ],
            ),
            counter_family(
                "stratavore_agent_reconnects_total",
                "Connections that host agents have opened to this node. First connections count as well as reconnections.",
                [(Vec::new(), u64_to_f64(self.hub.total_links_created()))],
            ),
            counter_family(
                "stratavore_placements_total",
                "Runner placements that this node proposed as leader.",
                [
                    (result_label("placed"), u64_to_f64(placement.placed)),
                    (result_label("refused"), u64_to_f64(placement.refused)),
                ],
            ),
            counter_family(
                "stratavore_placement_rounds_total",
                "Scheduling rounds that this node ran as leader.",
                [(Vec::new(), u64_to_f64(placement.rounds))],
            ),
            counter_family(
                "stratavore_placement_seconds_total",
                "Time that this node spent planning placements as leader.",
                [(Vec::new(), placement.planning_seconds)],
            ),
        ]
    }
}

fn sessions_family(raft: &Handle) -> MetricFamily {
    let mut counts =
        BTreeMap::from(stratavore_model::session::SessionState::ALL.map(|state| (state.as_str(), 0)));
    crate::paged::for_each_session(raft, |session, state| {
        if !session.deleted {
            *counts.entry(session.shown_state(state).as_str()).or_default() += 1;
        }
    });
    let samples = counts.into_iter().map(|(name, n)| (label_pairs(&[("state", name)]), usize_to_f64(n)));
    gauge_family("stratavore_sessions", "Sessions by state.", samples)
}

/// The metrics that are read from the replicated state. They are the same on every node.
fn state_families(state: &State) -> Vec<MetricFamily> {
    // A `ShownState` is a runner's state as users see it.
    let by_state = ShownState::ALL.into_iter().map(|runner_state| {
        (label_pairs(&[("state", runner_state.as_str())]), f64::from(state.runner_count_in(runner_state)))
    });
    let by_project = state.projects().map(|project| {
        (
            label_pairs(&[("project", project.name.as_str())]),
            usize_to_f64(state.live_runner_count_of(&project.name)),
        )
    });
    let current_hosts = || state.hosts().filter(|host| host.state != HostState::Removed);
    let host_up = current_hosts().map(|host| {
        let ready = f64::from(u8::from(host.state == HostState::Ready));
        (label_pairs(&[("host", host.name.as_str())]), ready)
    });
    // The scope of a total is "global", "project" or "runner". The name is that of the project or runner.
    let tokens = crate::spending::bill::token_totals(state).into_iter();
    let tokens =
        tokens.map(|((scope, name), n)| (label_pairs(&[("name", name), ("scope", scope)]), u64_to_f64(n)));
    let events = state.event_totals();
    let open_questions = state.pending_questions().filter(|question| question.is_open()).count();
    vec![
        gauge_family("stratavore_runners", "Runners by state.", by_state),
        gauge_family("stratavore_runners_by_project", "Live runners by project.", by_project),
        single_gauge(
            "stratavore_questions_open",
            "Questions from coding agents that wait for an answer.",
            usize_to_f64(open_questions),
        ),
        counter_family(
            "stratavore_tokens_used_total",
            "Tokens of model input and output that were charged to sessions.",
            tokens,
        ),
        gauge_family("stratavore_host_up", "1 while the host is ready.", host_up),
        gauge_family(
            "stratavore_host_capacity",
            "Total capacity of all hosts, and the part that runners use.",
            capacity_samples(state),
        ),
        single_gauge(
            "stratavore_queue_length",
            "Runners that wait for a host.",
            usize_to_f64(state.queue().len()),
        ),
        single_gauge(
            "stratavore_events_kept",
            "Events in the replicated event log.",
            u64_to_f64(events.count),
        ),
        single_gauge(
            "stratavore_events_bytes",
            "Encoded size of the replicated event log.",
            u64_to_f64(events.bytes),
        ),
    ]
}

/// The total and the used amount of each resource, summed over all hosts.
fn capacity_samples(state: &State) -> Vec<(Vec<LabelPair>, f64)> {
    let mut sums = BTreeMap::new();
    for host in state.hosts().filter(|host| host.state != HostState::Removed) {
        let load = state.host_load(host.id);
        let mut add =
            |resource, kind, value: u64| *sums.entry((resource, kind)).or_insert(0.0) += u64_to_f64(value);
        add("slots", "total", u64::from(host.slots));
        add("slots", "used", u64::from(load.slots));
        add("cpu_milli", "total", host.cpu_milli);
        add("cpu_milli", "used", load.cpu_milli);
        add("memory_bytes", "total", host.memory_bytes);
        add("memory_bytes", "used", load.memory_bytes);
    }
    let sample = |((resource, kind), value)| (label_pairs(&[("kind", kind), ("resource", resource)]), value);
    sums.into_iter().map(sample).collect()
}

#[cfg(test)]
mod tests {
    use stratavore_raft::{LATENCY_BUCKETS_US, LatencySnapshot};

    use super::*;

    fn encode(families: &[MetricFamily]) -> String {
        let mut text = Vec::new();
        TextEncoder::new().encode(families, &mut text).unwrap();
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn an_empty_state_has_every_runner_state_at_zero() {
        let text = encode(
            &state_families(&State::new())
                .into_iter()
                .filter(|family| !family.get_metric().is_empty())
                .collect::<Vec<_>>(),
        );
        for state in ShownState::ALL {
            assert!(
                text.contains(&format!("stratavore_runners{{state=\"{}\"}} 0", state.as_str())),
                "{text}"
            );
        }
    }

    #[test]
    fn latencies_are_encoded_as_a_cumulative_histogram() {
        let mut snapshot = LatencySnapshot { count: 3, sum_us: 5_000_300, ..Default::default() };
        snapshot.buckets = [2; LATENCY_BUCKETS_US.len()];
        let text = encode(&[latency_histogram("x_seconds", "Help.", &snapshot)]);
        assert!(text.contains("x_seconds_bucket{le=\"0.0001\"} 2"), "{text}");
        assert!(text.contains("x_seconds_bucket{le=\"+Inf\"} 3"), "{text}");
        assert!(text.contains("x_seconds_sum 5.0003"), "{text}");
    }
}
