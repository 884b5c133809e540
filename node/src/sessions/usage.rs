//! A host says what its sessions have spent, and learns what they may (S9, S10).

use stratavore_model::command::ChargeUsage;
use stratavore_model::spending::{UsageReport, meter};
use stratavore_model::{Actor, Command, HostId, State};
use stratavore_proto::v1::{UsageAnswer, UsageReports};

use super::Sessions;
use crate::api::error::ApiError;
use crate::convert::{id, spending};
use crate::spending::{calendar, prices};

impl Sessions {
    pub(super) async fn charge(&self, host: HostId, said: UsageReports) -> Result<UsageAnswer, ApiError> {
        // An old state would hand out a grant that the host has returned through another node.
        self.raft.linearize().await?;
        let now = || self.raft.stamped(id::now()).max(self.raft.read(State::now));
        let (time, all): (_, Vec<_>) = (now(), said.reports.into_iter().map(spending::report_of).collect());
        let reports: Vec<_> = self
            .raft
            .read(|state| all.iter().filter(|report| report.is_news(state, time, host)).cloned().collect());
        if !reports.is_empty() {
            // After an outage hosts may be quicker than the leader's timer, and what they bring belongs to the new period.
            for renewal in self.raft.read(|state| calendar::renewals(state, time)) {
                self.propose(Actor::Node(self.node), Command::RenewBudgets(renewal)).await?;
            }
            self.propose(Actor::Host(host), Command::ChargeUsage(ChargeUsage { host, reports })).await?;
        }
        let time = now();
        let (terms, text) = self.raft.read(|state| {
            let terms = |report: &UsageReport| {
                let own = meter(state, report.session, report.epoch).filter(|meter| meter.host == host);
                own.map(|meter| spending::terms(state, time, meter)).unwrap_or_default()
            };
            (all.iter().map(terms).collect(), prices::text(state))
        });
        let prices =
            (prices::version(&text) != said.prices_version).then(|| prices::parse(&text).ok()).flatten();
        Ok(UsageAnswer { terms, prices })
    }
}
