//! What the cluster keeps about a session's work across all of its runs: whether it is a task, what was asked for, where the work
//! goes, how it has ended, and what people have decided about it.
//!
//! Nothing is stored twice. The settings and limits are the session's spec, and its host reports the base and the head. The methods
//! here say which of these sources counts, so other code does not read them itself.

use serde::Serialize;

use super::assessment::shorten;
use super::change::{ChangeAction, KeptAcceptance};
use super::check_run::CheckRun;
use super::result::{KeptStop, TaskResult};
use super::run::Purpose;
use super::{Mode, SessionRecord, Summary};
use crate::forge::ContributionRecord;
use crate::migration::OldRule;
use crate::runner::{RunnerRecord, RunnerSpec};
use crate::state::State;
use crate::state::canonical::is_zero;

const EARLIER_PULLS_MAX: usize = 64;
/// Every node keeps the requests of all sessions in memory. The conversation has the whole text.
const REQUEST_BYTES_MAX: usize = 4096;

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
    /// They name the tool calls that a cut-off host made after the end of the conversation, and what a restore may have lost. The
    /// newest is last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub late_warnings: Vec<super::change::Warning>,
    /// The ids of the warnings that a person has dismissed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dismissed_warnings: Vec<String>,
    /// A person has said that it needs no more attention.
    #[serde(skip_serializing_if = "is_zero")]
    pub is_archived: bool,
    /// Why it has begun without the setup that it relies on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lacks_setup: Option<String>,
    /// The newest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub check_runs: Vec<CheckRun>,
    /// The ids of the contributions that it had before the one in its spec, the newest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier_pulls: Vec<String>,
    /// Set once its spec does not have the request. Read it with [`SessionRecord::request`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// The branch of the project's repository that its upload, an update or a fork has given it. Read it with [`SessionRecord::source_branch`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub branch: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan_part: Option<crate::workflow::steps::PlanPart>,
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
    /// The record with which the run of `runner` begins. `previous` is the session which it resumes.
    pub(super) fn for_run(state: &State, runner: &RunnerRecord, previous: Option<&SessionRecord>) -> Self {
        let spec = &runner.spec;
        let mut task = match previous {
            Some(previous) => previous.task.clone(),
            None => Self::default(),
        };
        let is_recorded = !state.has_old_rule(OldRule::GuessedTasks);
        task.kind = if is_recorded { Kind::of_launch(spec, task.kind) } else { Kind::default() };
        task.result = None;
        task.is_archived = false;
        if let Some(previous) = previous {
            task.keep_request(state, previous.request(), spec);
        } else if let Some(source) = spec.session.as_ref().and_then(|session| session.source(state))
            && source.project == runner.project
            && !spec.is_helper()
            && !state.has_old_rule(OldRule::RequestsAndTargetsAreLost)
        {
            // A fork with a prompt of its own is another task.
            if prompt_in(spec).is_none_or(|prompt| Some(prompt) == prompt_in(&source.spec)) {
                task.keep_request(state, source.request(), spec);
            }
            task.branch = source.branch_for_fork().map(String::from);
        } else {
            task.branch = spec.session.as_ref().and_then(|session| session.target.clone());
        }
        task
    }

    /// Remembers `request`, unless it has one already, or `spec` has this one.
    pub(crate) fn keep_request(&mut self, state: &State, request: Option<&str>, spec: &RunnerSpec) {
        if self.request.is_none()
            && request != request_in(spec)
            && !state.has_old_rule(OldRule::RequestsAndTargetsAreLost)
        {
            self.request = request.map(shortened_request);
        }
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

/// The request as it is stored and shown. One that was cut ends with an ellipsis.
#[must_use]
pub fn shortened_request(request: &str) -> String {
    let mut text = request.to_owned();
    shorten(&mut text, REQUEST_BYTES_MAX);
    text
}

pub(crate) fn prompt_in(spec: &RunnerSpec) -> Option<&str> {
    let session = spec.session.as_deref()?;
    match (&session.prompt, &spec.command[..]) {
        (Some(prompt), _) => Some(prompt),
        // The largest launches have their prompts only in their commands.
        (None, [.., dashes, prompt])
            if dashes == "--" && session.mode == Some(Mode::Task) && session.has_conversation() =>
        {
            Some(prompt)
        }
        _ => None,
    }
}

/// The prompt, or else the message with which the session begins.
fn request_in(spec: &RunnerSpec) -> Option<&str> {
    let session = spec.session.as_deref()?;
    let is_first_message = !session.resumes && !session.run.message.is_empty();
    // The node has put the text of the threads after the person's words.
    let split = session.run.message.split_once("\n\n[Stratavore] ").filter(|_| !session.threads.is_empty());
    let message = split.map_or(session.run.message.as_str(), |(own, _)| own);
    prompt_in(spec).or_else(|| is_first_message.then_some(message))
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

    /// What it was first asked to do, whatever later runs were told. `None` for a plain command, for a session that began without a
    /// message, and for a chat that release 0.6.0 has resumed.
    #[must_use]
    pub fn request(&self) -> Option<&str> {
        self.task.request.as_deref().or_else(|| request_in(&self.spec))
    }

    /// The branch that its work is compared with and updated from. For uploaded files, that can be a branch of the person's clone.
    #[must_use]
    pub fn target<'a>(&'a self, state: &'a State) -> Option<&'a str> {
        let pull = state.contribution_of(self).filter(|pull| pull.status.state.is_open());
        let of_pull = pull.map(|pull| pull.status.base.as_str());
        let reported = self.summary.change.as_ref().and_then(|change| change.branch.as_deref());
        let names = [of_pull, self.task.branch.as_deref(), reported, self.source_branch()];
        names.into_iter().flatten().find(|name| !name.is_empty())
    }

    /// The branch that its open pull request goes into, or else a new one. `None` without a forge.
    #[must_use]
    pub fn pull_base<'a>(&'a self, state: &'a State) -> Option<&'a str> {
        let forge = state.forge(&self.project)?;
        Some(match state.contribution_of(self).filter(|pull| pull.is_continued_by(self.id)) {
            Some(pull) => &pull.status.base,
            None => self
                .source_branch()
                .filter(|name| !name.is_empty())
                .unwrap_or_else(|| forge.base_branch(state)),
        })
    }

    /// See [`super::SessionSpec::includes_commits`].
    #[must_use]
    pub fn includes_commits(&self) -> bool {
        self.spec.session.as_ref().is_some_and(|spec| spec.includes_commits)
    }

    /// The branch of the project's repository that its work builds on, and that a new pull request goes into. It is empty for the
    /// default branch, and `None` if its files came from elsewhere and follow the project's base branch.
    #[must_use]
    pub fn source_branch(&self) -> Option<&str> {
        let cloned = self.spec.session.as_ref().and_then(|spec| spec.repository.as_ref());
        self.task.branch.as_deref().or_else(|| cloned.map(|repository| repository.branch.as_str()))
    }

    /// A fork of work on the project's base branch follows the project, like any new task.
    fn branch_for_fork(&self) -> Option<&str> {
        let cloned = self.spec.session.as_ref().and_then(|spec| spec.repository.as_ref());
        let base_branch = cloned.map(|repository| repository.base_branch.as_str());
        self.source_branch().filter(|name| !name.is_empty() && Some(*name) != base_branch)
    }

    /// The commit that its newest files are compared with.
    #[must_use]
    pub fn base(&self) -> Option<&str> {
        self.summary.change.as_ref()?.base.as_deref()
    }

    /// The tree of its newest stored files.
    #[must_use]
    pub fn head(&self) -> Option<&str> {
        self.summary.change.as_ref()?.tree.as_deref()
    }

    /// Records the branch that an update has named, once its host reports that as the target.
    pub(crate) fn note_new_target(&mut self, state: &State) {
        if state.has_old_rule(OldRule::RequestsAndTargetsAreLost) {
            return;
        }
        let action = self.spec.session.as_ref().and_then(|spec| spec.run.action.as_deref());
        let reported = self.summary.change.as_ref().and_then(|change| change.branch.as_ref());
        match action {
            Some(ChangeAction::Fetch { branch: Some(named), .. }) if reported == Some(named) => {
                self.task.branch = Some(named.clone());
            }
            // The repository need not have a branch of the person's clone. If it has, the node has put it into the spec.
            Some(ChangeAction::Upload { branch, .. }) if reported == Some(branch) => {
                let found = self.spec.session.as_ref().and_then(|spec| spec.target.as_ref());
                let is_known = [found, self.task.branch.as_ref()].contains(&Some(branch));
                self.task.branch = is_known.then(|| branch.clone());
            }
            _ => {}
        }
    }

    /// The pull requests that it had before its current one, the newest last, as far as the cluster still has them.
    pub fn earlier_pulls<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a ContributionRecord> {
        let current = self.spec.publishing().map(|publishing| &publishing.pull);
        let ids = self.task.earlier_pulls.iter().filter(move |id| Some(*id) != current);
        ids.filter_map(|id| state.contribution(id))
    }
}

#[cfg(test)]
mod tests;
