//! How a node processes a host's usage reports (S9, S10). No I/O.

use stratavore_model::command::ChargeUsage;
use stratavore_model::spending::{UsageReport, meter};
use stratavore_model::{Command, HostId, Millis, State};
use stratavore_proto::v1::{UsageAnswer, UsageReports};

use super::{calendar, prices};
use crate::convert::spending::{report_of, terms};

/// One call of a host.
#[derive(Debug)]
pub struct Reports {
    host: HostId,
    all: Vec<UsageReport>,
    prices_version: bytes::Bytes,
}

impl Reports {
    #[must_use]
    pub fn new(host: HostId, said: UsageReports) -> Self {
        Self {
            host,
            all: said.reports.into_iter().map(report_of).collect(),
            prices_version: said.prices_version,
        }
    }

    /// What has to be committed, in this order, before the answer.
    #[must_use]
    pub fn commands(&self, state: &State, now: Millis) -> Vec<Command> {
        let reports: Vec<_> =
            self.all.iter().filter(|report| report.is_news(state, now, self.host)).cloned().collect();
        if reports.is_empty() {
            return Vec::new();
        }
        // After an outage hosts may be quicker than the leader's timer, and their usage belongs to the new period.
        let renewals = calendar::renewals(state, now).into_iter().map(Command::RenewBudgets);
        renewals.chain([Command::ChargeUsage(ChargeUsage { host: self.host, reports })]).collect()
    }

    #[must_use]
    pub fn answer(&self, state: &State, now: Millis) -> UsageAnswer {
        let of_one = |report: &UsageReport| {
            let own = meter(state, report.session, report.epoch).filter(|meter| meter.host == self.host);
            own.map(|meter| terms(state, now, meter)).unwrap_or_default()
        };
        let text = prices::text(state);
        let prices =
            (prices::version(&text) != self.prices_version).then(|| prices::parse(&text).ok()).flatten();
        UsageAnswer { terms: self.all.iter().map(of_one).collect(), prices }
    }
}
