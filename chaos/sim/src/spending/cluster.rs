//! Simulates the nodes for the spending simulation, as one log with a leader that comes and goes, and users'
//! requests to them.

use stratavore_model::command::{Assign, CreateSchedule, Placement, ResetBudget, SetBudget};
use stratavore_model::{
    Actor, Command, Millis, NodeId, OnDisconnect, Outcome, RunnerId, SessionSpec, has_silence_outlasted,
};
use stratavore_node::sans_io::spending::{
    HostUsageReports, due_renewals, due_schedule_commands, next_time, period_containing,
};
use stratavore_proto::v1::UsageReports;
use stratavore_scheduler::{View, plan};

use super::Step;
use super::berlin::ZONE;
use super::host::PROGRAM;
use super::judge::{BudgetSpec, Schedule, Times};
use super::world::{Caller, DELAY_MAX, SimEvent, World};

impl World {
    pub(super) fn has_leader(&self) -> bool {
        self.now >= self.elected_at
    }

    /// Runs the leader's periodic work: it renews budgets, fires schedules, fences silent hosts and places
    /// runners.
    pub(super) fn leader_tick(&mut self) -> Step {
        if !self.has_leader() {
            return Ok(());
        }
        let (state, now, random) = (&self.lab.state, self.lab.now, &mut self.random);
        let fresh_id =
            || Some(RunnerId::from_random(std::array::from_fn(|_| random.next().to_le_bytes()[0])));
        let renewed = due_renewals(state, now).into_iter().map(Command::RenewBudgets);
        for command in renewed.chain(due_schedule_commands(state, now, fresh_id)) {
            self.send(SimEvent::Commit {
                command: Box::new(command),
                term: self.lab.term,
                decided_at: self.now,
            });
        }
        (0..self.hosts.len()).try_for_each(|host| self.fence(host))?;
        if self.lab.state.queue().len() > 0 {
            let planned = plan(&View::of(&self.lab.state), now).assign;
            let placements: Vec<_> =
                planned.into_iter().map(|(runner, host)| Placement { runner, host }).collect();
            if !placements.is_empty() {
                self.lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms: None }))?;
            }
        }
        self.judge.none_is_late(self.now, self.elected_at.max(self.lossy_until + DELAY_MAX))
    }

    fn fence(&mut self, host: usize) -> Step {
        let (id, waited) = (self.hosts[host].id, self.now - self.hosts[host].renewed_at.max(self.elected_at));
        if !has_silence_outlasted(self.hold, waited) {
            return Ok(());
        }
        let runners: Vec<_> = self.lab.state.runners_on(id).map(|runner| runner.id).collect();
        if !runners.is_empty() {
            self.lab.fence(id, waited, &runners)?;
            self.hosts[host].starts.iter_mut().for_each(|start| start.is_fenced = true);
            self.note("fence", format!("of host-{host}"));
            self.after_fence(host)?;
            for start in &self.hosts[host].starts {
                self.judge.is_set_aside(&self.lab.state, self.now, &start.spender)?;
            }
        }
        Ok(())
    }

    pub(super) fn commit(&mut self, command: Command, term: u64, decided_at: u64) -> Step {
        self.lab.entry_term = Some(term);
        let outcome = self.apply(Actor::System, command);
        self.lab.entry_term = None;
        outcome.map_or(Ok(()), |outcome| self.judge.applied(&self.lab.state, &outcome, decided_at))
    }

    fn apply(&mut self, actor: Actor, command: Command) -> Option<Outcome> {
        let command = self.alter_command(command)?;
        let outcome = self.lab.apply(actor, None, command);
        for event in &outcome.events {
            self.note(event.kind.as_str(), event.reason.clone());
        }
        // A real node keeps the log and the changes on disk; dropping them saves memory.
        self.lab.log.clear();
        drop(self.lab.changes.take());
        Some(outcome)
    }

    pub(super) fn reports(&mut self, caller: Caller, usage_reports: UsageReports) {
        if self.has_leader() {
            let reports = HostUsageReports::new(self.hosts[caller.host].id, usage_reports.clone());
            let commands = reports.commands(&self.lab.state, self.lab.now);
            self.send(SimEvent::Charge(caller, usage_reports, commands));
        }
    }

    pub(super) fn charge(
        &mut self,
        caller: Caller,
        usage_reports: UsageReports,
        commands: Vec<Command>,
    ) -> Step {
        let host = self.hosts[caller.host].id;
        for command in commands {
            let is_from_host = matches!(command, Command::ChargeUsage(_));
            let actor = if is_from_host { Actor::Host(host) } else { Actor::Node(NodeId(1)) };
            self.apply(actor, command).map(|outcome| outcome.reply.into_result()).transpose()?;
        }
        // Without a leader, the node counts as having crashed before it could answer.
        if self.has_leader() {
            let answer = HostUsageReports::new(host, usage_reports).answer(&self.lab.state, self.lab.now);
            self.send(SimEvent::Answer { caller, answer: self.alter_answer(answer), given_at: self.now });
        }
        Ok(())
    }

    pub(super) fn add_budget(&mut self, budget: BudgetSpec) -> Step {
        let amount = budget.amount;
        self.judge.budget_specs.push(budget);
        self.set_budget(self.judge.budget_specs.len() - 1, amount)
    }

    pub(super) fn set_budget(&mut self, budget: usize, amount: u64) -> Step {
        let BudgetSpec { scope, period, unit, action, .. } = self.judge.budget_specs[budget].clone();
        self.note("budget set", format!("{scope} {period:?} {amount} {unit:?} {action:?}"));
        let (time_zone, window) = (ZONE.into(), period_containing(period, ZONE, self.lab.now)?);
        let set = SetBudget { scope, period, unit, amount, action: Some(action), time_zone, window };
        self.lab.apply_as_admin(Command::SetBudget(set))?;
        self.judge.changed(budget, amount, self.now);
        Ok(())
    }

    pub(super) fn reset_budget(&mut self, budget: usize) -> Step {
        let BudgetSpec { scope, period, unit, .. } = self.judge.budget_specs[budget].clone();
        self.note("budget reset", format!("{scope} {period:?} {unit:?}"));
        let reset = ResetBudget { scope, period: Some(period), unit: Some(unit), remove: false };
        self.lab.apply_as_admin(Command::ResetBudget(reset))?;
        self.judge.was_reset(budget, self.now);
        Ok(())
    }

    /// Launches a session and returns its budget scope; `None` if the launch is refused, for example by a
    /// spent budget.
    pub(super) fn launch(&mut self, project: &str) -> Option<String> {
        let mut launch = self.lab.launch_command(project, 1);
        (launch.spec.on_disconnect, launch.spec.hold_ms) = (OnDisconnect::Stop, self.hold);
        launch.spec.session = Some(Box::new(SessionSpec { needs: PROGRAM.into(), ..SessionSpec::default() }));
        let runner = launch.ids[0];
        self.lab.apply_as_admin(Command::Launch(launch)).ok()?;
        Some(format!("session:{}", self.lab.state.runner(runner)?.spec.session.as_ref()?.id))
    }

    pub(super) fn add_schedule(&mut self, times: Times, count: usize) -> Step {
        let id = format!("job{}", self.judge.schedules.len());
        self.lab.create_project(&id, 100)?;
        let mut launch = self.lab.launch_command(&id, count);
        (launch.spec.on_disconnect, launch.spec.hold_ms) = (OnDisconnect::Stop, self.hold);
        let cron = match times {
            Times::Once(_) => String::new(),
            Times::EverySeconds(seconds) => format!("*/{seconds} * * * * *"),
            Times::HalfPastTwo => "30 2 * * *".into(),
        };
        let first_at = match times {
            Times::Once(at) => Millis(at),
            _ => next_time(&cron, ZONE, self.lab.now)?.unwrap_or_default(),
        };
        let project = launch.project.clone();
        let create = CreateSchedule { id, launch, cron, time_zone: ZONE.into(), first_at, tasks: Vec::new() };
        self.lab.apply_as_admin(Command::CreateSchedule(Box::new(create)))?;
        self.judge.schedules.push(Schedule { project, times, count, done_until: self.now });
        Ok(())
    }
}
