//! Turns a host's reports of token usage into Raft commands, and builds the answer that tells the host what
//! its sessions may still spend (rules S9, S10 in docs/protocol.md). There is no I/O here, so the simulation
//! runs the same code.

use stratavore_model::command::ChargeUsage;
use stratavore_model::spending::{UsageReport, meter};
use stratavore_model::{Command, HostId, Millis, State};
use stratavore_proto::v1::{UsageAnswer, UsageReports};

use super::{calendar, prices};
use crate::convert::spending::{report_of, terms};

/// The usage reports of one call from a host.
#[derive(Debug)]
pub struct Reports {
    host: HostId,
    all: Vec<UsageReport>,
    /// Identifies the price list that the host already has.
    prices_version: bytes::Bytes,
}

impl Reports {
    #[must_use]
    pub fn new(host: HostId, request: UsageReports) -> Self {
        Self {
            host,
            all: request.reports.into_iter().map(report_of).collect(),
            prices_version: request.prices_version,
        }
    }

    /// The commands that must be committed, in this order, before the call is answered.
    #[must_use]
    pub fn commands(&self, state: &State, now: Millis) -> Vec<Command> {
        let reports: Vec<_> =
            self.all.iter().filter(|report| report.changes_state(state, now, self.host)).cloned().collect();
        if reports.is_empty() {
            return Vec::new();
        }
        // After an outage, a host may report before the leader has started the budgets' new period, to which
        // the usage belongs.
        let renewals = calendar::renewals(state, now).into_iter().map(Command::RenewBudgets);
        renewals.chain([Command::ChargeUsage(ChargeUsage { host: self.host, reports })]).collect()
    }

    /// Tells the host, for each report, what the session may still spend. The price list is included if the host's is outdated.
    #[must_use]
    pub fn answer(&self, state: &State, now: Millis) -> UsageAnswer {
        let terms_for = |report: &UsageReport| {
            // A meter records the spending of one start of a session. A host gets terms only for its own meters.
            let own = meter(state, report.session, report.epoch).filter(|meter| meter.host == self.host);
            own.map(|meter| terms(state, now, meter)).unwrap_or_default()
        };
        let text = prices::text(state);
        let prices =
            (prices::version(&text) != self.prices_version).then(|| prices::parse(&text).ok()).flatten();
        UsageAnswer { terms: self.all.iter().map(terms_for).collect(), prices }
    }
}
