//! Commits a host's report of the model tokens that its coding-agent sessions have used, and answers with the sessions' grants
//! (rules S9, S10 in docs/internals/protocol.md).

use stratavore_model::command::RestoreBudgets;
use stratavore_model::{Actor, Command, Epoch, HostId, SessionRecord, State};
use stratavore_proto::v1::{SpendingTerms, UsageAnswer, UsageReport, UsageReports};
use uuid::Uuid;

use super::Sessions;
use super::definition::Signer;
use super::restored::newest_epoch;
use super::signed_budgets::SignedBudgets;
use crate::convert::id;
use crate::error::ApiError;
use crate::spending::reports::HostUsageReports;

fn run_of(report: &UsageReport) -> Option<(Uuid, Epoch)> {
    Some((report.session.parse().ok()?, id::epoch_from_proto(report.epoch?)))
}

/// Whether the report is of a living run that a recovery has lost, so that its budgets are not known yet (rule S17). Any terms would lack
/// them. Without new terms its host keeps the old ones, and the run waits when it has spent those.
fn lacks_budgets(report: &UsageReport, row: Option<&SessionRecord>, incarnation: u64) -> bool {
    let Some((_, epoch)) = run_of(report) else { return false };
    !report.closed
        && report.payer.is_none()
        && epoch.incarnation < incarnation
        && row.is_none_or(|row| !row.deleted && newest_epoch(row) < Some(epoch))
}

/// The command that brings back the limits in the report, if a recovery has lost them.
fn lost_budgets(state: &State, signer: &Signer, report: &UsageReport) -> Option<RestoreBudgets> {
    let (period, (session, epoch)) = (state.lost_period()?, run_of(report)?);
    let signed = SignedBudgets::of_report(signer, report)?;
    (signed.are_lost(state.incarnation(), period) && newest_epoch(state.session(session)?) == Some(epoch))
        .then(|| RestoreBudgets { session, epoch, budgets: signed.budgets() })
}

impl Sessions {
    pub(super) async fn charge_usage(
        &self,
        host: HostId,
        usage: UsageReports,
    ) -> Result<UsageAnswer, ApiError> {
        // Bring this node's state up to date first. Otherwise the answer could contain a grant that the host has already given
        // back through another node.
        self.raft.linearize().await?;
        let signer = self.raft.read(Signer::of);
        let UsageReports { reports: all, prices_version } = usage;
        let is_answered: Vec<bool> = self.raft.read(|state| {
            let row = |report: &UsageReport| state.session(run_of(report)?.0);
            all.iter().map(|report| !lacks_budgets(report, row(report), state.incarnation())).collect()
        });
        let mut reports = Vec::new();
        for (report, &is_answered) in all.iter().zip(&is_answered) {
            if !is_answered {
                continue;
            }
            if let Some(restore) = self.raft.read(|state| lost_budgets(state, &signer, report)) {
                self.propose(Actor::System, Command::RestoreBudgets(restore)).await?;
            }
            reports.push(report.clone());
        }
        let mut answer = Box::pin(self.charge(host, UsageReports { reports, prices_version })).await?;
        let mut answered = std::mem::take(&mut answer.terms).into_iter();
        for (report, is_answered) in all.iter().zip(is_answered) {
            let terms = if is_answered { answered.next() } else { None };
            let mut terms: SpendingTerms = terms.unwrap_or_default();
            if terms.known {
                terms.signed_budgets =
                    self.raft.read(|state| SignedBudgets::for_answer(state, &signer, report));
            }
            answer.terms.push(terms);
        }
        Ok(answer)
    }

    async fn charge(&self, host: HostId, usage: UsageReports) -> Result<UsageAnswer, ApiError> {
        // `leader_time_or` reads the clock that this node uses for the timestamps of Raft entries while it is the leader. If that
        // clock has not been installed yet, the wall clock (`id::now`) is used. `State::now` is the time in the replicated state.
        let now = || self.raft.leader_time_or(id::now()).max(self.raft.read(State::now));
        let (reports, time) = (HostUsageReports::new(host, usage), now());
        for command in self.raft.read(|state| reports.commands(state, time)) {
            // `ChargeUsage` is attributed to the host. Any other command renews a budget whose period has ended, and is
            // attributed to this node.
            let is_from_host = matches!(command, Command::ChargeUsage(_));
            self.propose(if is_from_host { Actor::Host(host) } else { Actor::Node(self.node) }, command)
                .await?;
        }
        let time = now();
        Ok(self.raft.read(|state| reports.answer(state, time)))
    }
}

#[cfg(test)]
mod tests {
    use stratavore_journal::{Begin, Totals};
    use stratavore_proto::v1;

    use super::super::store_only::build_row;
    use super::*;

    #[test]
    fn s17_a_living_run_that_a_restore_has_lost_gets_no_terms_until_its_row_is_back() {
        let host = HostId::from_random([1; 10]).to_string();
        let begin = Begin { name: "a".into(), project: "web".into(), host, ..Begin::default() };
        let row =
            |index: u64| build_row(Uuid::max(), 1 << 48 | index, begin.clone(), Totals::default(), false);
        let epoch = Some(v1::Epoch { incarnation: 1, index: 9 });
        let living = UsageReport { session: Uuid::max().to_string(), epoch, ..UsageReport::default() };
        let ended = UsageReport { closed: true, ..living.clone() };
        let of_command = UsageReport { payer: Some(v1::Payer::default()), ..living.clone() };
        for (report, row, incarnation, expected) in [
            (&living, None, 2, true),
            (&living, row(8), 2, true),
            (&living, row(9), 2, false),
            (&living, None, 1, false),
            (&ended, None, 2, false),
            (&of_command, None, 2, false),
        ] {
            assert_eq!(lacks_budgets(report, row.as_ref(), incarnation), expected, "{report:?} {row:?}");
        }
    }
}
