//! Computes and formats the figures that `status --metrics` adds to the status.

use serde::Serialize;
use stratavore_proto::v1::{BillLine, GetStatusResponse, HostState};

use super::spending::{dollars, figures};
use super::table::fields;
use super::time;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Metrics {
    /// The total slots (units of capacity for runners) of the hosts that are ready.
    slots: u64,
    slots_used: u64,
    /// The uptime of the node that answered.
    uptime_ms: u64,
    /// The number of Raft log entries by which the slowest reachable node is behind the fastest.
    lag_entries: u64,
    /// This and the following fields count model usage in the current UTC day, in the projects that the caller may see.
    requests_today: u64,
    tokens_today: u64,
    micro_usd_today: u64,
}

impl Metrics {
    /// `today` holds the lines of today's report of model usage and cost.
    pub(crate) fn of(status: &GetStatusResponse, today: &[BillLine]) -> Self {
        let ready_hosts = || status.hosts.iter().filter(|host| host.state() == HostState::Ready);
        let applied = || status.nodes.iter().filter(|node| node.reachable).map(|node| node.last_applied);
        let mut metrics = Self {
            slots: ready_hosts().map(|host| u64::from(host.slots)).sum(),
            slots_used: ready_hosts().map(|host| u64::from(host.slots_used)).sum(),
            uptime_ms: status.uptime_ms,
            lag_entries: applied().max().unwrap_or(0) - applied().min().unwrap_or(0),
            ..Self::default()
        };
        // `figures` returns the numbers of a line. The ones skipped here are parts of the total `tokens`.
        for [requests, .., tokens, _, _, micro_usd] in today.iter().map(figures) {
            metrics.requests_today = metrics.requests_today.saturating_add(requests);
            metrics.tokens_today = metrics.tokens_today.saturating_add(tokens);
            metrics.micro_usd_today = metrics.micro_usd_today.saturating_add(micro_usd);
        }
        metrics
    }

    pub(super) fn text(&self) -> String {
        let (requests, tokens, usd) = (self.requests_today, self.tokens_today, dollars(self.micro_usd_today));
        fields(&[
            ("slots", format!("{} of {} used", self.slots_used, self.slots).into()),
            ("uptime", time::span(self.uptime_ms.cast_signed()).into()),
            ("lag", format!("{} entries", self.lag_entries).into()),
            ("today (UTC)", format!("{requests} requests, {tokens} tokens, ${usd}").into()),
        ])
    }
}
