//! Injects the deliberate bugs (mutants) of `MUTANTS.md` that alter a command before it is applied, or a
//! node's answer before a host receives it.

use std::sync::Arc;

use stratavore_model::command::{ChargeUsage, FireSchedule};
use stratavore_model::spending::{self, Period, UsageReport, Window};
use stratavore_model::{Command, DAY_MS, Row, State};
use stratavore_node::sans_io::spending::next_time;
use stratavore_proto::v1::{self, UsageAnswer, UsageReports};

use super::Step;
use super::world::World;
use crate::Mutant;

impl World {
    /// The command as the mutant alters it; `None` if the mutant drops it.
    pub(super) fn alter_command(&mut self, mut command: Command) -> Option<Command> {
        let Some(mutant) = self.mutant else { return Some(command) };
        match &mut command {
            Command::ChargeUsage(ChargeUsage { reports, .. }) => {
                reports.iter_mut().for_each(|report| self.alter_report(mutant, report));
            }
            Command::FireSchedule(fire) => self.alter_time(mutant, fire),
            Command::RenewBudgets(_) if mutant == Mutant::PeriodNeverEnds => return None,
            Command::RenewBudgets(renew)
                if mutant == Mutant::DayOf24Hours && renew.period == Period::Daily =>
            {
                let since = renew.window.since;
                renew.window = Window { since, until: since.plus(DAY_MS) };
            }
            _ => {}
        }
        Some(command)
    }

    fn alter_report(&self, mutant: Mutant, report: &mut UsageReport) {
        for ledger in report.totals.iter_mut().map(|total| &mut total.reading.ledger) {
            match mutant {
                Mutant::ReportsAddUp => ledger.push_str(&self.lab.index.to_string()),
                Mutant::OneLedger => ledger.clear(),
                _ => {}
            }
        }
        if mutant == Mutant::AskWithoutRevision
            && let Some(ask) = &mut report.ask
            && let Some(meter) = spending::find_meter(&self.lab.state, report.session, report.epoch)
        {
            ask.revision = meter.revision;
        }
    }

    fn alter_time(&mut self, mutant: Mutant, fire: &mut FireSchedule) {
        let state = &mut self.lab.state;
        let Some(row) = state.schedule(&fire.id) else { return };
        match mutant {
            Mutant::FiresAgain => fire.due_at = row.next_at.unwrap_or(fire.due_at),
            Mutant::MissedTimesPileUp => {
                fire.next_at = next_time(&row.cron, &row.time_zone, fire.due_at).ok().flatten()
            }
            Mutant::MissedTimeIsLost if self.lab.now.since(fire.due_at) > 5000 => fire.runners.clear(),
            Mutant::NextTimeIn24Hours => fire.next_at = Some(fire.due_at.plus(DAY_MS)),
            Mutant::TimesOverlap => {
                let clear_runners = |mut row| {
                    if let Row::Schedule(schedule) = &mut row {
                        Arc::make_mut(schedule).runners.clear();
                    }
                    row
                };
                *state = State::from_rows(state.rows().map(clear_runners).collect::<Vec<_>>());
            }
            _ => {}
        }
    }

    pub(super) fn alter_answer(&self, mut answer: UsageAnswer) -> UsageAnswer {
        for allowance in answer.terms.iter_mut().flat_map(|terms| &mut terms.allowances) {
            match self.mutant {
                Some(Mutant::GrantOutlivesPeriod) => allowance.until_ms += DAY_MS,
                Some(Mutant::GrantByExactClock) => allowance.until_ms += allowance.until_ms / 99,
                Some(Mutant::NoRecall) => allowance.recalled = false,
                _ => {}
            }
        }
        answer
    }

    pub(super) fn after_fence(&mut self, at: usize) -> Step {
        if !self.is(Mutant::FenceFreesGrants) {
            return Ok(());
        }
        let host = &self.hosts[at];
        let closed = host.starts.iter().map(|start| v1::UsageReport {
            session: start.spender.session.to_string(),
            epoch: Some(v1::Epoch {
                incarnation: start.spender.epoch.incarnation,
                index: start.spender.epoch.index,
            }),
            closed: true,
            ..v1::UsageReport::default()
        });
        let usage_reports = UsageReports { reports: closed.collect(), ..UsageReports::default() };
        let reports = stratavore_node::sans_io::spending::HostUsageReports::new(host.id, usage_reports);
        let charge = reports.commands(&self.lab.state, self.lab.now).pop();
        charge.map(|command| self.lab.as_host(host.id, command)).transpose()?;
        Ok(())
    }
}
