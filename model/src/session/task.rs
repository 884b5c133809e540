//! What the cluster keeps about a session's work across all of its runs: whether it is a task, how it has ended, and what people have
//! decided about it.

use serde::Serialize;

use super::change::KeptAcceptance;
use super::check_run::CheckRun;
use super::result::{KeptStop, TaskResult};
use super::run::Purpose;
use super::{Mode, SessionRecord, Summary};
use crate::forge::ContributionRecord;
use crate::migration::OldRule;
use crate::runner::RunnerSpec;
use crate::state::State;
use crate::state::canonical::is_zero;

const EARLIER_PULLS_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct TaskRecord {
    #[serde(rename = "task_kind", skip_serializing_if = "Kind::is_guessed")]
    pub kind: Kind,
    /// Read it with [`SessionRecord::result`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<TaskResult>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_acceptance: Option<Box<KeptAcceptance>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_stop: Option<Box<KeptStop>>,
    /// The ids of the warnings that a person has dismissed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dismissed_warnings: Vec<String>,
    /// A person has said that it needs no more attention.
    #[serde(skip_serializing_if = "is_zero")]
    pub is_archived: bool,
    /// The newest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub check_runs: Vec<CheckRun>,
    /// The ids of the contributions that it had before the one in its spec, the newest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier_pulls: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum Kind {
    /// People judge it by its result.
    Task,
    /// A chat, a terminal, a preview or a check run.
    Other,
    /// Like the next, for a row whose last run did not record its kind. It is neither stored nor hashed: see [`crate::migration`].
    GuessedTask,
    #[default]
    GuessedOther,
}

impl TaskRecord {
    /// The record with which a run begins. `previous` is that of the session which it resumes.
    pub(super) fn for_run(state: &State, spec: &RunnerSpec, previous: Option<Self>) -> Self {
        let previous = previous.unwrap_or_default();
        let is_recorded = !state.has_old_rule(OldRule::GuessedTasks);
        let kind = if is_recorded { Kind::of_launch(spec, previous.kind) } else { Kind::default() };
        Self { kind, result: None, is_archived: false, ..previous }
    }

    /// Remembers the pull request of the spec `before`, if the spec `after` has another one or none.
    pub(crate) fn keep_pull(&mut self, state: &State, before: &RunnerSpec, after: &RunnerSpec) {
        let Some(old) = before.publishing().map(|publishing| &publishing.pull) else { return };
        let new = after.publishing().map(|publishing| &publishing.pull);
        if new == Some(old) || old.is_empty() || state.has_old_rule(OldRule::OnlyNewestPull) {
            return;
        }
        self.earlier_pulls.retain(|id| id != old);
        if self.earlier_pulls.len() >= EARLIER_PULLS_MAX {
            self.earlier_pulls.remove(0);
        }
        self.earlier_pulls.push(old.clone());
    }

    /// A chat becomes a task when its host finds checks to run, which the node cannot see.
    pub(crate) fn note_report(&mut self, summary: &Summary) {
        if self.kind == Kind::Other && (summary.task || summary.checks.is_some()) {
            self.kind = Kind::Task;
        }
    }
}

impl Kind {
    const fn is_task(self) -> bool {
        matches!(self, Self::Task | Self::GuessedTask)
    }

    pub(crate) const fn is_guessed(&self) -> bool {
        matches!(self, Self::GuessedTask | Self::GuessedOther)
    }

    fn of_launch(spec: &RunnerSpec, previous: Self) -> Self {
        let Some(session) = spec.session.as_deref() else { return Self::Other };
        let is_task = match session.purpose() {
            Purpose::Check if spec.is_helper() => false,
            Purpose::Work | Purpose::Plan | Purpose::Check | Purpose::Update => true,
            // A person can take a task over as a chat.
            Purpose::Chat => {
                session.mode == Some(Mode::Task)
                    || session.is_planning()
                    || (session.task_if_checked && previous.is_task())
            }
            // A request with a complete spec need not name the mode of a plain command.
            Purpose::Terminal => {
                session.mode.is_none() && !session.has_conversation() && !spec.command.is_empty()
            }
            Purpose::Preview => false,
        };
        if is_task { Self::Task } else { Self::Other }
    }
}

impl SessionRecord {
    #[must_use]
    pub fn is_task(&self) -> bool {
        self.task.kind.is_task()
    }

    /// The pull requests that it had before its current one, the newest last, as far as the cluster still has them.
    pub fn earlier_pulls<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a ContributionRecord> {
        let current = self.spec.publishing().map(|publishing| &publishing.pull);
        let ids = self.task.earlier_pulls.iter().filter(move |id| Some(*id) != current);
        ids.filter_map(|id| state.contribution(id))
    }
}
