//! Handles a host's reports of how many language-model tokens its coding-agent sessions have used. This module turns the reports
//! into Raft commands, and builds the answer that tells the host how much each session is still allowed to spend (rules S9, S10
//! in docs/internals/protocol.md). It does no I/O, so that the cluster simulator in the tests can run the same code.

use stratavore_model::command::ChargeUsage;
use stratavore_model::spending::{UsageReport, find_meter};
use stratavore_model::{Command, HostId, Millis, State};
use stratavore_proto::v1::{UsageAnswer, UsageReports};

use super::calendar;
use crate::convert::spending::{build_spending_terms, report_from_proto};
use crate::prices;

/// The usage reports of one call from a host.
#[derive(Debug)]
pub struct HostUsageReports {
    host: HostId,
    reports: Vec<UsageReport>,
    /// Identifies the list of model prices that the host already has.
    prices_version: bytes::Bytes,
}

impl HostUsageReports {
    #[must_use]
    pub fn new(host: HostId, request: UsageReports) -> Self {
        Self {
            host,
            reports: request.reports.into_iter().map(report_from_proto).collect(),
            prices_version: request.prices_version,
        }
    }

    /// The commands that must be committed, in this order, before the call is answered.
    #[must_use]
    pub fn commands(&self, state: &State, now: Millis) -> Vec<Command> {
        let reports: Vec<_> = self
            .reports
            .iter()
            .filter(|report| report.changes_state(state, now, self.host))
            .cloned()
            .collect();
        if reports.is_empty() {
            return Vec::new();
        }
        // A budget is *renewed* (starts afresh) in each period, such as a day. After an outage, a report can arrive before the
        // Raft leader has renewed the budgets that are due. Renew them first, so that the usage is charged to the current period.
        let renewals = calendar::due_renewals(state, now).into_iter().map(Command::RenewBudgets);
        renewals.chain([Command::ChargeUsage(ChargeUsage { host: self.host, reports })]).collect()
    }

    /// Builds the answer to the host. For each report, it contains the *terms* that say how much the session is still allowed to
    /// spend. It also contains the price list if the host's copy is outdated.
    #[must_use]
    pub fn answer(&self, state: &State, now: Millis) -> UsageAnswer {
        let terms_for = |report: &UsageReport| {
            // A meter records what the run `report.epoch` has spent. If the meter is missing or belongs to another host, the
            // terms are empty.
            let host_meter =
                find_meter(state, report.session, report.epoch).filter(|meter| meter.host == self.host);
            host_meter.map(|meter| build_spending_terms(state, now, meter)).unwrap_or_default()
        };
        let prices = prices::current(state).ok().filter(|prices| prices.list.version != self.prices_version);
        let prices = prices.map(|prices| prices.list.clone());
        UsageAnswer { terms: self.reports.iter().map(terms_for).collect(), prices }
    }
}
