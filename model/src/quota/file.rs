//! The limits that a launch brings along: `--token-limit`, and those in the project's `.stratavore.yaml`, here called "the file". The
//! launch command validates them here, and turns the token limits into budgets. Tokens are those of a language model. A budget's scope
//! names whose spending it counts, such as `global` or `project:NAME`.

use serde::Serialize;
use uuid::Uuid;

use super::{Quotas, Resource, check_amount};
use crate::event::EventKind;
use crate::project::ProjectRecord;
use crate::reply::Rejected;
use crate::runner::{RunnerRecord, RunnerSpec};
use crate::session::Workspace;
use crate::spending::{AMOUNT_MAX, Action, Budget, Period, Spending, Unit, Window, budgets, time_zone_of};
use crate::time::DAY_MS;
use crate::tx::Tx;

const TEXT_BYTES_MAX: usize = 256;

/// The content of `.stratavore.yaml` at a launch. A 0 or an empty text means that the value is not set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ProjectFile {
    pub quotas: Quotas,
    /// The setting `max_tokens_per_day`.
    pub tokens_per_day: u64,
    pub description: String,
    /// Claude Code's model, unless the launch names another.
    pub model: String,
    /// Token limit for one answer of Claude Code.
    pub max_tokens: u64,
}

/// The scope of the budget for a project's sessions that were launched with `max_tokens_per_day` in the file.
#[must_use]
pub fn file_scope(project: &str) -> String {
    format!("file:{project}")
}

impl RunnerSpec {
    /// Whether the runner runs an agent program, such as Claude Code. Only then are its tokens counted.
    #[must_use]
    pub fn has_agent(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.agent != "command")
    }

    /// Whether the file's budget is one of this runner's budgets.
    #[must_use]
    pub fn has_file_budget(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.tokens_per_day > 0)
    }

    /// Whether `file` was read for this launch, rather than inherited from the session that it forks or resumes.
    fn has_read_file(&self) -> bool {
        self.session.as_ref().is_none_or(|session| {
            // The origin is what a session is copied from. Its `scope` is its name in the store, which is a UUID if it is a session.
            let inherits = |scope: &str| session.resumes || scope.parse::<Uuid>().is_ok();
            session.workspace != Workspace::Scratch
                && !session.origin.as_ref().is_some_and(|origin| inherits(&origin.scope))
        })
    }
}

/// Validates a launch's token limit and its copy of the file.
pub(super) fn check(spec: &RunnerSpec) -> Result<(), Rejected> {
    if spec.token_limit > 0 && !spec.has_agent() {
        let message = "a token limit needs an agent: the tokens of a plain command are not counted";
        return Err(Rejected::bad_argument("spec.token_limit", message, "launch claude or codex"));
    }
    if spec.token_limit.max(spec.file.as_ref().map_or(0, |file| file.tokens_per_day)) > AMOUNT_MAX {
        let message = format!("a limit can be at most {AMOUNT_MAX} tokens");
        return Err(Rejected::bad_argument("spec.token_limit", message, "for no limit leave it out"));
    }
    let Some(file) = &spec.file else { return Ok(()) };
    let bad_file = |why: &str| {
        Rejected::bad_argument("spec.file", format!(".stratavore.yaml: {why}"), "correct that file")
    };
    let is_line = |text: &String| text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control);
    if !is_line(&file.description) || !is_line(&file.model) {
        let why = format!("description and model must each be one line of at most {TEXT_BYTES_MAX} bytes");
        return Err(bad_file(&why));
    }
    Resource::ALL
        .into_iter()
        .try_for_each(|resource| check_amount(resource, file.quotas.of(resource)))
        .map_err(|refused| bad_file(&refused.message))
}

/// Creates the budgets that a new runner asks for, and stores the runner's copy of the file in the project's row.
pub(crate) fn record_launch(tx: &mut Tx<'_>, runner: &RunnerRecord) {
    let (spec, has_read_file) = (&*runner.spec, runner.spec.has_read_file());
    if let Some(project) = tx.state().project(&runner.project)
        && project.file != spec.file
        && project.path == spec.workdir
        && has_read_file
    {
        tx.put(ProjectRecord { file: spec.file.clone(), ..project.clone() }.into());
    }
    let Some(session) = spec.session.as_ref().filter(|_| spec.has_agent()) else { return };
    if spec.token_limit > 0 && !session.resumes {
        let budget = Budget {
            scope: format!("session:{}", session.id),
            period: Period::Total,
            action: Action::Stop,
            window: Window::TOTAL,
            ..new_budget(tx, runner, spec.token_limit)
        };
        put(tx, budget);
    }
    if let Some(amount) = spec.file.as_ref().map(|file| file.tokens_per_day).filter(|amount| *amount > 0) {
        let new = new_budget(tx, runner, amount);
        let before = budgets(tx.state(), Some(&new.scope)).find(|old| old.key() == new.key()).cloned();
        match before {
            None => put(tx, new),
            Some(before) if has_read_file && before.amount != amount => {
                // `warned` is the highest percentage that was warned of. A raised limit starts its warnings again.
                let warned = if before.amount > amount { before.warned } else { 0 };
                put(tx, Budget { amount, warned, wanted: 0, ..before });
            }
            Some(_) => {}
        }
    }
}

/// A new daily budget for the file's token limit. This crate has no calendar, so the budget begins with an expired period, which the leader
/// then replaces by the current day.
fn new_budget(tx: &Tx<'_>, runner: &RunnerRecord, amount: u64) -> Budget {
    Budget {
        scope: file_scope(runner.project.as_str()),
        period: Period::Daily,
        unit: Unit::Tokens,
        amount,
        action: Action::Park,
        time_zone: time_zone_of(tx.state(), &runner.project).to_owned(),
        window: Window { since: tx.now().minus(DAY_MS), until: tx.now() },
        // The log position of this entry.
        opened: tx.epoch(),
        spent: 0,
        granted: 0,
        wanted: 0,
        warned: 0,
    }
}

fn put(tx: &mut Tx<'_>, budget: Budget) {
    Budget::event(&budget.scope, tx, EventKind::BudgetSet, &budget.to_string());
    tx.put(Spending::Budget(budget).into());
}
