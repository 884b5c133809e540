//! Validates the limits that come with a launch, and turns the token limits among them into budgets. The limits come from
//! `--token-limit` and from the project's `.stratavore.yaml`, here called "the file".

use serde::Serialize;
use uuid::Uuid;

use super::{Quotas, Resource, check_amount};
use crate::apply::reply::Rejected;
use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::migration::OldRule;
use crate::project::ProjectRecord;
use crate::runner::{RunnerRecord, RunnerSpec};
use crate::session::Workspace;
use crate::spending::cost_limit;
use crate::spending::{AMOUNT_MAX, Action, Budget, Period, Spending, Unit, Window, budgets, time_zone_of};
use crate::time::DAY_MS;

const TEXT_BYTES_MAX: usize = 256;

/// The content of `.stratavore.yaml` at the time of a launch. Zero or an empty string means that the value is not set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ProjectFile {
    /// Limits on the number of runners, and on their CPU and memory.
    pub quotas: Quotas,
    /// The setting `max_tokens_per_day`.
    pub tokens_per_day: u64,
    pub description: String,
    /// Claude Code's model, unless the launch names another.
    pub model: String,
    /// Token limit for one answer of Claude Code.
    pub max_tokens: u64,
}

/// Returns the scope of the file's budget. A session of `project` counts against that budget if the file had a
/// `max_tokens_per_day` limit when the session was launched.
#[must_use]
pub fn project_file_scope(project: &str) -> String {
    format!("file:{project}")
}

impl RunnerSpec {
    /// Whether the runner runs a coding agent, such as Claude Code. Only then are its tokens counted.
    #[must_use]
    pub fn has_coding_agent(&self) -> bool {
        // A session can also run a plain command instead of a coding agent. Its `agent` is then "command".
        self.session.as_ref().is_some_and(|session| session.agent != "command")
    }

    /// Whether a coding agent works on a task in this runner, with nobody talking to it.
    #[must_use]
    pub fn is_agent_task(&self) -> bool {
        let is_task = self
            .session
            .as_ref()
            .is_some_and(|session| session.mode == Some(crate::session::Mode::Task) && !session.chat);
        self.has_coding_agent() && (is_task || self.publishing().is_some_and(|publishing| publishing.woken))
    }

    /// Whether it starts again after a full disk or a stray TERM. A restart policy decides that by itself.
    #[must_use]
    pub fn outlasts_host_faults(&self, state: &crate::State) -> bool {
        !state.has_old_rule(OldRule::HostFaultsEndTasks)
            && self.is_agent_task()
            && self.restart == crate::runner::RestartPolicy::Never
    }

    /// Whether the runner's spending counts against the file's budget (see [`project_file_scope`]).
    #[must_use]
    pub fn has_file_budget(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.tokens_per_day > 0)
    }

    /// Whether a new session gets its files from the project's repository, and its copy of the file from the base branch.
    #[must_use]
    pub fn begins_with_repository(&self) -> bool {
        self.session.as_ref().is_some_and(|session| {
            session.repository.is_some()
                && session.origin.is_none()
                && !session.resumes
                && !session.has_predecessors
        })
    }

    /// Whether the file was read from a directory for this launch. It is not in three cases:
    /// - The session starts in an empty (scratch) directory, or from the project's repository.
    /// - The launch forks a session or comes after one, and inherits that session's copy of the file.
    /// - The launch resumes a session that began as a fork or from an uploaded directory, and inherits its copy of the file.
    fn was_file_read(&self) -> bool {
        self.session.as_ref().is_none_or(|session| {
            // `origin` is what the session is copied from: an uploaded directory or, for a fork, another session.
            // `origin.scope` is the origin's name, which is a UUID if the origin is a session. It is unrelated to budget scopes.
            let inherits_file = |origin_name: &str| session.resumes || origin_name.parse::<Uuid>().is_ok();
            session.workspace != Workspace::Scratch
                && session.repository.is_none()
                && !session.has_predecessors
                && !session.origin.as_ref().is_some_and(|origin| inherits_file(&origin.scope))
        })
    }
}

/// Validates a launch's token limit and its copy of the file.
pub(super) fn check_token_limit_and_file(spec: &RunnerSpec) -> Result<(), Rejected> {
    if spec.token_limit > 0 && !spec.has_coding_agent() {
        let message = "a token limit needs an agent, such as Claude Code: the tokens of a plain command are not counted";
        return Err(Rejected::bad_argument("spec.token_limit", message, "launch claude or codex"));
    }
    if spec.token_limit.max(spec.file.as_ref().map_or(0, |file| file.tokens_per_day)) > AMOUNT_MAX {
        let message = format!("a limit can be at most {AMOUNT_MAX} tokens");
        return Err(Rejected::bad_argument(
            "spec.token_limit",
            message,
            "if you want no limit, leave it out",
        ));
    }
    let Some(file) = &spec.file else { return Ok(()) };
    let bad_file = |reason: &str| {
        Rejected::bad_argument("spec.file", format!(".stratavore.yaml: {reason}"), "correct that file")
    };
    let is_short_line = |text: &String| text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control);
    if !is_short_line(&file.description) || !is_short_line(&file.model) {
        let reason = format!("description and model must each be one line of at most {TEXT_BYTES_MAX} bytes");
        return Err(bad_file(&reason));
    }
    Resource::ALL
        .into_iter()
        .try_for_each(|resource| check_amount(resource, file.quotas.limit_for(resource)))
        .map_err(|rejection| bad_file(&rejection.message))
}

/// Creates or updates the budgets that a new runner asks for. If the file was read from the project's own directory, this also
/// saves the file's content in the project's record.
pub(crate) fn record_launch(tx: &mut Tx<'_>, runner: &RunnerRecord) {
    let (spec, was_file_read) = (&*runner.spec, runner.spec.was_file_read());
    if let Some(project) = tx.state().project(&runner.project)
        && project.file != spec.file
        && project.path == spec.workdir
        && was_file_read
    {
        tx.put(ProjectRecord { file: spec.file.clone(), ..project.clone() }.into());
    }
    let Some(session) = spec.session.as_ref().filter(|_| spec.has_coding_agent()) else { return };
    let payer = tx.state().session(session.id).map_or(session.id, crate::SessionRecord::payer);
    // A person's launch may have had no budget, and a restore loses it. What a forge causes always has one (rule G6).
    let needs_one = || {
        spec.publishing().is_some_and(|run| run.woken)
            && budgets(tx.state(), Some(&format!("session:{payer}"))).all(|budget| budget.increment.is_some())
    };
    let tokens = (spec.token_limit > 0 && (!session.resumes || needs_one())).then_some(spec.token_limit);
    let of_forge = tx.state().forge(&runner.project).and_then(|forge| forge.rules.micro_usd_limit);
    let dollars = of_forge.filter(|amount| {
        spec.is_guarded()
            && needs_one()
            && cost_limit::budget(tx.state(), payer).is_none_or(|own| own.amount > *amount)
    });
    for (unit, amount) in [(Unit::Tokens, tokens), (Unit::MicroUsd, dollars)] {
        let Some(amount) = amount else { continue };
        // This gives a new session one budget for its whole life. The session is stopped when that is used up.
        let budget = Budget {
            scope: format!("session:{payer}"),
            period: Period::Total,
            unit,
            action: Action::Stop,
            window: Window::TOTAL,
            // The remaining fields are the same as in the file's budget.
            ..new_file_budget(tx, runner, amount)
        };
        store_budget(tx, budget);
    }
    match session.cost_limit {
        Some(amount) if !session.resumes => cost_limit::create(tx, session.id, amount),
        Some(amount) if session.run.cost_limit == crate::session::run::LimitOrder::Replace => {
            cost_limit::replace(tx, payer, amount)
        }
        _ => {}
    }
    if let Some(amount) = spec.file.as_ref().map(|file| file.tokens_per_day).filter(|amount| *amount > 0) {
        let new = new_file_budget(tx, runner, amount);
        let existing = budgets(tx.state(), Some(&new.scope)).find(|old| old.key() == new.key()).cloned();
        let is_current = was_file_read
            || (spec.begins_with_repository() && !tx.state().has_old_rule(OldRule::FixedRepositoryBudgets));
        match existing {
            None => store_budget(tx, new),
            Some(existing) if is_current && existing.amount != amount => {
                // `warned` is the highest percentage of the limit for which a warning was issued. If the limit is raised,
                // `warned` is reset, so that the warnings are issued again. `wanted` is the cost of the largest model request
                // that has had to wait for this budget.
                let warned = if existing.amount > amount { existing.warned } else { 0 };
                store_budget(tx, Budget { amount, warned, wanted: 0, ..existing });
            }
            Some(_) => {}
        }
    }
}

/// Returns a new daily budget for the file's token limit.
///
/// A budget's *window* is the time span whose spending it currently counts. This crate cannot compute calendar days, so the
/// budget begins with a window that has already ended. The Raft leader then replaces that window with the current day.
fn new_file_budget(tx: &Tx<'_>, runner: &RunnerRecord, amount: u64) -> Budget {
    Budget {
        scope: project_file_scope(runner.project.as_str()),
        period: Period::Daily,
        unit: Unit::Tokens,
        amount,
        // Sessions are paused when the budget is used up.
        action: Action::Park,
        time_zone: time_zone_of(tx.state(), &runner.project).to_owned(),
        window: Window { since: tx.now().minus(DAY_MS), until: tx.now() },
        // The position in the Raft log at which the window was opened. `epoch()` returns the position of the current entry.
        opened: tx.epoch(),
        spent: 0,
        // The hosts that run the sessions are granted parts of a budget in advance. No part has been granted yet.
        granted: 0,
        wanted: 0,
        warned: 0,
        increment: None,
    }
}

fn store_budget(tx: &mut Tx<'_>, budget: Budget) {
    Budget::emit_event(&budget.scope, tx, EventKind::BudgetSet, &budget.to_string());
    tx.put(Spending::Budget(budget).into());
}
