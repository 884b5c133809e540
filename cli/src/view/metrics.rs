//! Computes and formats the figures that `status --metrics` adds to the status.

use serde::Serialize;
use stratavore_proto::v1::{BillLine, GetStatusResponse, HostState};
use stratavore_settings::amount::format_dollars;

use super::spending::bill_figures;
use super::table::format_fields;
use super::time;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Metrics {
    /// The total number of slots on the hosts that are ready.
    slots: u64,
    slots_used: u64,
    /// The uptime of the node that answered.
    uptime_ms: u64,
    /// The number of Raft log entries by which the slowest reachable node is behind the fastest.
    lag_entries: u64,
    /// The three `_today` fields count the use of AI models in the current UTC day, in the projects that the user is allowed to
    /// see.
    requests_today: u64,
    tokens_today: u64,
    micro_usd_today: u64,
    #[serde(skip)]
    is_unpriced: bool,
}

impl Metrics {
    /// `today_bill` holds the lines of today's report of model usage and cost.
    pub(crate) fn compute(status: &GetStatusResponse, today_bill: &[BillLine]) -> Self {
        let ready_hosts = || status.hosts.iter().filter(|host| host.state() == HostState::Ready);
        let applied_indexes =
            || status.nodes.iter().filter(|node| node.reachable).map(|node| node.last_applied);
        let mut metrics = Self {
            slots: ready_hosts().map(|host| u64::from(host.slots)).sum(),
            slots_used: ready_hosts().map(|host| u64::from(host.slots_used)).sum(),
            uptime_ms: status.uptime_ms,
            lag_entries: applied_indexes().max().unwrap_or(0) - applied_indexes().min().unwrap_or(0),
            is_unpriced: today_bill.iter().any(|line| line.unpriced_tokens > 0),
            ..Self::default()
        };
        // `bill_figures` returns the numbers of one line as an array. The elements that are skipped here count particular kinds of
        // tokens, such as input tokens. They are already included in `tokens`.
        for [requests, .., tokens, _, _, micro_usd] in today_bill.iter().map(bill_figures) {
            metrics.requests_today = metrics.requests_today.saturating_add(requests);
            metrics.tokens_today = metrics.tokens_today.saturating_add(tokens);
            metrics.micro_usd_today = metrics.micro_usd_today.saturating_add(micro_usd);
        }
        metrics
    }

    pub(super) fn to_text(&self) -> String {
        let (requests, tokens, usd) =
            (self.requests_today, self.tokens_today, format_dollars(self.micro_usd_today));
        let remark = if self.is_unpriced {
            " (an estimate that may be too high, because a model has no price)"
        } else {
            ""
        };
        format_fields(&[
            ("slots", format!("{} of {} used", self.slots_used, self.slots).into()),
            ("uptime", time::format_duration(self.uptime_ms.cast_signed()).into()),
            ("lag", format!("{} entries", self.lag_entries).into()),
            ("today (UTC)", format!("{requests} requests, {tokens} tokens, ${usd}{remark}").into()),
        ])
    }
}
