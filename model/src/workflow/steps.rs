//! Turns the approval of a plan with several pull requests into a chain of tasks (rule G12). The session that has planned, the
//! *lead*, does the first step. The others are its descendants, so its budgets cover them all.

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

use super::{Predecessor, Task};
use crate::apply::reply::Rejected;
use crate::apply::tx::Tx;
use crate::command::LaunchTasks;
use crate::command::launch::numbered_name;
use crate::forge::Publishing;
use crate::id::{RunnerId, RunnerName};
use crate::identity::Actor;
use crate::runner::parent::Parent;
use crate::runner::{RunnerRecord, RunnerSpec};
use crate::session::plan::APPROVAL_TEXT;
use crate::session::task::{prompt_in, shortened_request};
use crate::session::{Mode, SessionRecord, SessionSpec, session_of_runner};
use crate::state::{State, canonical};

/// A session's place in a plan with several pull requests.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct PlanPart {
    /// The session whose budgets all steps share.
    pub payer: Uuid,
    /// It is not the last step, so it closes no issue.
    pub has_next: bool,
}

impl SessionRecord {
    /// The titles of the pull requests that the approval of its plan starts. Empty if it does all the work itself.
    #[must_use]
    pub fn proposed_steps(&self) -> &[String] {
        match &self.summary.report {
            Some(report) if self.is_planning() && self.spec.publishing().is_some() => &report.steps,
            _ => &[],
        }
    }

    /// The session that has its cost limit and its other budgets.
    #[must_use]
    pub fn payer(&self) -> Uuid {
        self.task.plan_part.as_ref().map_or(self.id, |part| part.payer)
    }
}

/// The steps that one launch approves.
pub(crate) struct Approval {
    titles: Vec<String>,
    /// What the person has added to the approval.
    remark: String,
}

impl Approval {
    /// Also tells the lead, in `spec`, to do only the first step.
    pub(crate) fn of_launch(state: &State, requested: &RunnerSpec, spec: &mut RunnerSpec) -> Option<Self> {
        let asked = requested.session.as_deref().filter(|own| own.approves().is_some())?;
        let titles = asked.source(state)?.proposed_steps().to_vec();
        let first = titles.first()?;
        let message = &mut spec.session.as_mut()?.run.message;
        let remark = message.strip_prefix(APPROVAL_TEXT).unwrap_or_default().trim().into();
        message.push_str(&format!(
            "\n\n[Stratavore] Do only pull request 1 of the plan ({first}). Other sessions do the rest on top of your work."
        ));
        Some(Self { titles, remark })
    }

    /// Call it once `runner` owns the lead. After a refusal the caller must roll back.
    pub(crate) fn launch(&self, tx: &mut Tx<'_>, person: &Actor, runner: RunnerId) -> Result<(), Rejected> {
        let state = tx.state();
        let Some(runner) = state.runner(runner) else { return Ok(()) };
        let Some(mut lead) = session_of_runner(state, runner).cloned() else { return Ok(()) };
        let parent = Parent::for_children_of(runner)?;
        let waiting = state.successors(lead.id).filter(|successor| successor.is_held());
        let waiting = Vec::from_iter(waiting.cloned());
        let launch = self.tasks(state, &lead, runner.id)?;
        launch.apply_for(tx, person)?;

        let payer = lead.payer();
        // A step can propose steps of its own.
        let has_later_work = lead.task.plan_part.as_ref().is_some_and(|part| part.has_next);
        let mut last = None;
        for id in &launch.ids {
            let has_next = has_later_work || launch.ids.last() != Some(id);
            last = adopt(tx, *id, &parent, PlanPart { payer, has_next });
        }
        // What was to come after the lead needs the work of the whole plan.
        for mut successor in waiting {
            for predecessor in successor.step.iter_mut().flat_map(|step| &mut step.after) {
                if let Some(last) = last.as_ref().filter(|_| predecessor.id == lead.id) {
                    predecessor.clone_from(last);
                }
            }
            tx.put(successor.into());
        }
        lead.task.plan_part = Some(PlanPart { payer, has_next: true });
        tx.put(lead.into());
        Ok(())
    }

    fn tasks(&self, state: &State, lead: &SessionRecord, runner: RunnerId) -> Result<LaunchTasks, Rejected> {
        let mut launch = LaunchTasks { tasks: Vec::new(), ids: Vec::new() };
        let mut after = lead.id.to_string();
        let mut suffix = 1;
        for (number, title) in (1..).zip(&self.titles).skip(1) {
            let name = next_name(state, lead, &mut suffix)?;
            let hash = canonical::hash(&(runner, suffix));
            launch.ids.push(RunnerId::from_random(std::array::from_fn(|at| hash[at])));
            launch.tasks.push(Task {
                project: lead.project.clone(),
                after: vec![std::mem::replace(&mut after, name.to_string())],
                name: Some(name),
                count: 1,
                no_queue: false,
                spec: self.spec(lead, number, title),
                rivals: Vec::new(),
                rule: super::ChoiceRule::default(),
            });
        }
        Ok(launch)
    }

    /// The lead's settings, for a new task without limits of its own.
    fn spec(&self, lead: &SessionRecord, number: usize, title: &str) -> RunnerSpec {
        let mut spec = RunnerSpec { token_limit: 0, parent: None, ..(*lead.spec).clone() };
        let Some(own) = lead.spec.session.as_deref() else { return spec };
        let text = |request: &str| {
            let remark = match self.remark.as_str() {
                "" => String::new(),
                remark => format!("\n\nWith the approval, the user said:\n{}", shortened_request(remark)),
            };
            format!(
                "{title} (step {number} of {})\n\nDo only pull request {number} of the approved plan. Your files have the work of \
                 the earlier ones, and other sessions do the later ones.\n\nThe request for the whole plan was:\n{request}{remark}",
                self.titles.len()
            )
        };
        let old_prompt = prompt_in(&lead.spec);
        let mut session = SessionSpec {
            resumes: false,
            origin: None,
            repository: None,
            target: lead.task.branch.clone().filter(|_| own.repository.is_none()),
            inputs: String::new(),
            publishing: Some(Box::new(Publishing {
                requester: own.publishing.as_ref().map(|it| it.requester.clone()).unwrap_or_default(),
                ..Publishing::default()
            })),
            mode: Some(Mode::Task),
            cost_limit: None,
            plan: None,
            run: crate::RunOrders::default(),
            ..own.clone()
        };
        let prompt = match spec.command.iter_mut().rfind(|word| Some(word.as_str()) == old_prompt) {
            Some(word) => {
                *word = text(word);
                word.clone()
            }
            None => {
                session.run.message = text(&shortened_request(lead.request().unwrap_or_default()));
                session.run.message.clone()
            }
        };
        session.prompt = own.prompt.as_ref().map(|_| prompt);
        if spec.workdir.starts_with(crate::repository::NO_DIRECTORY) {
            spec.workdir.clear();
        }
        spec.session = Some(Box::new(session));
        spec
    }
}

/// `LEAD-step-N`, with the next number after `suffix` that is free.
fn next_name(state: &State, lead: &SessionRecord, suffix: &mut u64) -> Result<RunnerName, Rejected> {
    loop {
        *suffix += 1;
        let name = numbered_name(&format!("{}-step", lead.name), *suffix)?;
        if state.live_runner_named(&name).is_none() && state.sessions_named(name.as_str()).next().is_none() {
            return Ok(name);
        }
    }
}

/// Makes a step a descendant of its lead. A launch that names a parent would be confined like one that a coding agent has made.
fn adopt(tx: &mut Tx<'_>, id: RunnerId, parent: &Parent, part: PlanPart) -> Option<Predecessor> {
    let runner = tx.state().runner(id)?.clone();
    let mut session = session_of_runner(tx.state(), &runner)?.clone();
    let spec = Arc::new(RunnerSpec { parent: Some(Box::new(parent.clone())), ..(*runner.spec).clone() });
    session.spec = Arc::clone(&spec);
    session.task.plan_part = Some(part);
    let predecessor = Predecessor::of(&session);
    tx.put(session.into());
    tx.put_runner(RunnerRecord { spec, ..runner });
    Some(predecessor)
}
