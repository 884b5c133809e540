//! Builds the node's Prometheus metrics at each scrape. To keep the number of series bounded, labels name only
//! states, projects and hosts. The one exception is the counter of model tokens, which also names live runners.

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

use crate::health::clock::{self, Clock};
use crate::health::counted::EventMetrics;
use crate::health::family::{count, counter, flag, float, gauge, labels, latency, single_gauge};
use crate::health::quarantine::Quarantine;
use crate::history::History;
use crate::identity::admission::Connections;
use crate::leader::placement::PlacementCounters;
use crate::link::hub::Hub;
use crate::notify::Notifier;

/// Where the values come from.
#[derive(Clone)]
pub(crate) struct Metrics {
    pub(crate) raft: Handle,
    /// The connections of the host agents to this node.
    pub(crate) hub: Hub,
    pub(crate) connections: Connections,
    pub(crate) placement: PlacementCounters,
    /// The export of events to Postgres and RabbitMQ.
    pub(crate) history: History,
    pub(crate) notifier: Notifier,
    /// This node's storage for session data.
    pub(crate) store: stratavore_store::Store,
    /// The metrics that are recorded as things happen, because they cannot be read from the state.
    pub(crate) counted: EventMetrics,
    /// Whether this node has stopped serving because its state differs from the majority's.
    pub(crate) quarantine: Quarantine,
    /// How far this node's clock is from those of the other nodes.
    pub(crate) clock: Clock,
    pub(crate) started: Instant,
    /// This node's certificate, as it is now.
    pub(crate) own: watch::Receiver<Arc<Credentials>>,
}

impl Metrics {
    /// Encodes all metrics in Prometheus's text format.
    ///
    /// # Errors
    /// A metric family is invalid, which is a bug.
    pub(crate) fn text(&self) -> Result<Vec<u8>, prometheus::Error> {
        let mut families = self.node_families();
        families.extend(self.raft_families());
        families.extend(self.raft.read(state_families));
        let store = self.store.status();
        families.extend([
            single_gauge(
                "stratavore_store_bytes",
                "Size of this node's store of sessions.",
                float(store.bytes),
            ),
            single_gauge(
                "stratavore_store_unarchived_bytes",
                "What the archive of sessions still lacks.",
                float(store.unarchived_bytes),
            ),
        ]);
        families.extend(self.activity_families());
        families.extend(self.raft.read(|state| self.notifier.families(state)));
        families.extend(self.history.families(&self.raft));
        families.extend(self.counted.starts.collect());
        families.extend(self.counted.heartbeats.collect());
        // The encoder rejects a family without samples, such as the per-host gauge of a cluster without
        // hosts.
        families.retain(|family| !family.get_metric().is_empty());
        let mut text = Vec::new();
        TextEncoder::new().encode(&families, &mut text)?;
        Ok(text)
    }

    fn node_families(&self) -> Vec<MetricFamily> {
        let version = labels(&[("version", env!("CARGO_PKG_VERSION"))]);
        vec![
            gauge("stratavore_build_info", "Always 1; the version is a label.", [(version, 1.0)]),
            single_gauge(
                "stratavore_daemon_uptime_seconds",
                "Seconds since this node started.",
                self.started.elapsed().as_secs_f64(),
            ),
            single_gauge(
                "stratavore_open_connections",
                "API clients and agents connected to this node.",
                count(self.connections.len()),
            ),
            single_gauge(
                "stratavore_connected_hosts",
                "Agents whose gateway is this node.",
                count(self.hub.len()),
            ),
            single_gauge(
                "stratavore_cert_expiry_seconds",
                "Unix time at which this node's certificate ends.",
                float(self.own.borrow().validity().map_or(0, |validity| validity.not_after_unix_s)),
            ),
            single_gauge(
                "stratavore_quarantined",
                "1 while this node serves nothing because its state is not the majority's.",
                flag(self.quarantine.why().is_some()),
            ),
            single_gauge(
                "stratavore_state_disputed",
                "1 while states differ and no majority agrees.",
                flag(self.quarantine.dispute().is_some()),
            ),
            single_gauge(
                "stratavore_clock_off",
                "1 while this node's clock is more than 5 s off the voters' median.",
                flag(self.clock.ahead_ms().is_some_and(clock::is_off)),
            ),
            counter(
                "stratavore_state_rebuilds_total",
                "Times this node took another node's state in place of its own.",
                [(Vec::new(), float(self.quarantine.rebuilds()))],
            ),
        ]
    }

    fn raft_families(&self) -> Vec<MetricFamily> {
        let figures = self.raft.metrics();
        let leads = figures.role == Role::Leader;
        vec![
            single_gauge("stratavore_raft_is_leader", "1 while this node leads.", flag(leads)),
            single_gauge("stratavore_raft_term", "The raft term.", float(figures.term)),
            single_gauge(
                "stratavore_raft_last_log_index",
                "Index of the last entry in the log.",
                float(figures.last_log),
            ),
            single_gauge(
                "stratavore_raft_committed_index",
                "Index of the last committed entry.",
                float(figures.committed),
            ),
            single_gauge(
                "stratavore_raft_last_applied_index",
                "Index of the last applied entry.",
                float(figures.last_applied),
            ),
            single_gauge(
                "stratavore_raft_snapshot_index",
                "Index of this node's newest snapshot.",
                float(figures.snapshot),
            ),
            single_gauge(
                "stratavore_raft_purged_index",
                "Index up to which the log was purged.",
                float(figures.purged),
            ),
            counter(
                "stratavore_raft_snapshots_installed_total",
                "Snapshots of a leader's that took the place of this node's state.",
                [(Vec::new(), float(figures.snapshots_installed))],
            ),
            latency(
                "stratavore_raft_commit_seconds",
                "From a proposal to its reply.",
                &figures.commit_latency,
            ),
            latency("stratavore_raft_sync_seconds", "One sync of the raft log.", &figures.sync_latency),
            counter(
                "stratavore_raft_applied_entries_total",
                "Entries applied.",
                [(Vec::new(), float(figures.applied_entries))],
            ),
            counter(
                "stratavore_raft_apply_defects_total",
                "Commands that hit a defect and were refused.",
                [(Vec::new(), float(figures.apply_panics))],
            ),
        ]
    }

    fn activity_families(&self) -> Vec<MetricFamily> {
        let placement = self.placement.figures();
        let result = |text: &str| labels(&[("result", text)]);
        let event = |kind| self.counted.of(kind);
        // `brief` counts the runners whose start and end came in one report.
        let started = event(EventKind::RunnerStarted) + float(self.counted.brief.load(Ordering::Relaxed));
        vec![
            counter(
                "stratavore_runner_starts_total",
                "Runners that started, and those that failed, since this node started.",
                [(result("started"), started), (result("failed"), event(EventKind::RunnerFailed))],
            ),
            counter(
                "stratavore_join_tokens_total",
                "Join tokens, since this node started.",
                [
                    (result("created"), event(EventKind::TokenCreated)),
                    (result("redeemed"), event(EventKind::TokenRedeemed)),
                    (result("revoked"), event(EventKind::TokenRevoked)),
                ],
            ),
            counter(
                "stratavore_agent_reconnects_total",
                "Connections of agents to this node, the first ones included.",
                [(Vec::new(), float(self.hub.connections_seen()))],
            ),
            counter(
                "stratavore_placements_total",
                "Placements proposed by this node as leader.",
                [(result("placed"), float(placement.placed)), (result("refused"), float(placement.refused))],
            ),
            counter(
                "stratavore_placement_rounds_total",
                "Plans made by this node as leader.",
                [(Vec::new(), float(placement.rounds))],
            ),
            counter(
                "stratavore_placement_seconds_total",
                "Time spent planning by this node as leader.",
                [(Vec::new(), placement.seconds)],
            ),
        ]
    }
}

/// Figures of the replicated state: the same on every node.
fn state_families(state: &State) -> Vec<MetricFamily> {
    let shown = ShownState::ALL.into_iter();
    let by_state = shown.map(|shown| (labels(&[("state", shown.as_str())]), f64::from(state.count(shown))));
    let by_project = state
        .projects()
        .map(|project| (labels(&[("project", project.name.as_str())]), count(state.live(&project.name))));
    let current_hosts = || state.hosts().filter(|host| host.state != HostState::Removed);
    let up = current_hosts().map(|host| {
        let ready = f64::from(u8::from(host.state == HostState::Ready));
        (labels(&[("host", host.name.as_str())]), ready)
    });
    let mut sessions = BTreeMap::from(stratavore_model::session::STATES.map(|word| (word, 0)));
    for session in state.sessions().filter(|session| !session.deleted) {
        *sessions.entry(session.shown_state(state)).or_default() += 1;
    }
    let sessions = sessions.into_iter().map(|(word, n)| (labels(&[("state", word)]), count(n)));
    let tokens = crate::spending::bill::counters(state).into_iter();
    let tokens = tokens.map(|((scope, name), n)| (labels(&[("name", name), ("scope", scope)]), float(n)));
    let events = state.event_totals();
    let open_questions = state.pending_questions().filter(|question| question.is_open()).count();
    vec![
        gauge("stratavore_runners", "Runners by state.", by_state),
        gauge("stratavore_runners_by_project", "Live runners by project.", by_project),
        gauge("stratavore_sessions", "Sessions by state.", sessions),
        single_gauge(
            "stratavore_questions_open",
            "Questions that wait for an answer.",
            count(open_questions),
        ),
        counter("stratavore_tokens_used_total", "Tokens that sessions were charged.", tokens),
        gauge("stratavore_host_up", "1 while the host is ready.", up),
        gauge(
            "stratavore_host_capacity",
            "Capacity of all hosts, and what runners take of it.",
            capacity(state),
        ),
        single_gauge("stratavore_queue_length", "Runners that wait for a host.", count(state.queue().len())),
        single_gauge("stratavore_events_kept", "Events in the replicated event log.", float(events.count)),
        single_gauge(
            "stratavore_events_bytes",
            "Encoded size of the replicated event log.",
            float(events.bytes),
        ),
    ]
}

/// The total and the used amount of each resource, summed over all hosts.
fn capacity(state: &State) -> Vec<(Vec<LabelPair>, f64)> {
    let mut sums = BTreeMap::new();
    for host in state.hosts().filter(|host| host.state != HostState::Removed) {
        let load = state.host_load(host.id);
        let mut add =
            |resource, kind, value: u64| *sums.entry((resource, kind)).or_insert(0.0) += float(value);
        add("slots", "total", u64::from(host.slots));
        add("slots", "used", u64::from(load.slots));
        add("cpu_milli", "total", host.cpu_milli);
        add("cpu_milli", "used", load.cpu_milli);
        add("memory_bytes", "total", host.memory_bytes);
        add("memory_bytes", "used", load.memory_bytes);
    }
    let sample = |((resource, kind), value)| (labels(&[("kind", kind), ("resource", resource)]), value);
    sums.into_iter().map(sample).collect()
}

#[cfg(test)]
mod tests {
    use stratavore_raft::{LATENCY_BUCKETS_US, LatencySnapshot};

    use super::*;

    fn text(families: &[MetricFamily]) -> String {
        let mut text = Vec::new();
        TextEncoder::new().encode(families, &mut text).unwrap();
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn an_empty_state_has_every_runner_state_at_zero() {
        let text = text(
            &state_families(&State::new())
                .into_iter()
                .filter(|f| !f.get_metric().is_empty())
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
    fn a_latency_snapshot_is_a_cumulative_histogram() {
        let mut snapshot = LatencySnapshot { count: 3, sum_us: 5_000_300, ..Default::default() };
        snapshot.buckets = [2; LATENCY_BUCKETS_US.len()];
        let text = text(&[latency("x_seconds", "Help.", &snapshot)]);
        assert!(text.contains("x_seconds_bucket{le=\"0.0001\"} 2"), "{text}");
        assert!(text.contains("x_seconds_bucket{le=\"+Inf\"} 3"), "{text}");
        assert!(text.contains("x_seconds_sum 5.0003"), "{text}");
    }
}
