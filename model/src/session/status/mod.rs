//! Says how far a task has got, why, and what a person can do next. Every list, count, inbox and notification shows this status, and no
//! interface has its own. `apply` never reads it, so it can change without a new cluster version.

mod action;
mod proof;
#[cfg(test)]
mod proof_tests;
mod reason;
mod relatives;
mod setup;
#[cfg(test)]
mod tests;
mod wait;

pub use self::action::Action;
pub use self::proof::{Proof, ProofLevel};
pub use self::reason::Reason;
pub use self::wait::{AfterLoss, DrainStep, Outlook, Wait};
use super::change::{CheckStatus, DETACHED_BASE};
use super::checks::{CheckReport, Doubt};
use super::result::{Outcome, TaskResult};
use super::run::Purpose;
use super::{SessionRecord, SessionState};
use crate::forge::{ContributionRecord, ContributionState, LeftOut};
use crate::inbox::concern::Concern;
use crate::runner::lifecycle::{CLOSED_WHILE_LOST, KILLED, MAX_RUNTIME};
use crate::spending::{self, Budget};
use crate::state::query::ended_with_error;
use crate::{RunnerRecord, RunnerState, State};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    NeedsYou,
    Working,
    Review,
    PullRequest,
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status<'a> {
    pub stage: Stage,
    /// `None` if it simply works, and for a plain runner that has ended well.
    pub reason: Option<Reason<'a>>,
    /// The most useful first.
    pub actions: Vec<Action>,
}

impl Stage {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NeedsYou => "needs_you",
            Self::Working => "working",
            Self::Review => "review",
            Self::PullRequest => "pull_request",
            Self::Done => "done",
        }
    }
}

impl<'a> Status<'a> {
    const fn new(stage: Stage, reason: Reason<'a>, actions: Vec<Action>) -> Self {
        Self { stage, reason: Some(reason), actions }
    }

    /// For a runner that has not ended, and has no question.
    fn of_wait(wait: Option<Wait<'a>>) -> Self {
        let (stage, actions) = match wait.as_ref().and_then(Wait::remedy) {
            Some(remedy) => (Stage::NeedsYou, vec![remedy]),
            None if wait == Some(Wait::Paused) => (Stage::Working, vec![Action::Unpause]),
            None => (Stage::Working, Vec::new()),
        };
        Self { stage, reason: wait.map(Reason::Waits), actions }
    }

    /// Whether it needs a person, or has a result that nobody has seen.
    #[must_use]
    pub const fn is_in_inbox(&self) -> bool {
        matches!(self.stage, Stage::NeedsYou)
            || matches!(self.reason, Some(Reason::Changes | Reason::Choice { .. } | Reason::PullReady))
    }
}

impl RunnerRecord {
    /// The status of a runner that has no session.
    #[must_use]
    pub fn status<'a>(&'a self, state: &'a State) -> Status<'a> {
        if self.is_live() {
            Status::of_wait(self.wait(state).or_else(|| self.past_drain(state)))
        } else if self.run_details.overdue {
            Status::new(Stage::NeedsYou, Reason::TimeLimit, vec![Action::Logs])
        } else if self.reason == KILLED || self.reason == CLOSED_WHILE_LOST {
            Status::new(Stage::Done, Reason::Stopped, Vec::new())
        } else if self.state == RunnerState::Failed || ended_with_error(self) {
            Status::new(Stage::NeedsYou, Reason::Failed(self.describe_end()), vec![Action::Logs])
        } else {
            Status { stage: Stage::Done, reason: None, actions: Vec::new() }
        }
    }

    /// How it has ended, or else why it is in its state.
    #[must_use]
    pub fn describe_end(&self) -> String {
        match self.exit.as_deref().filter(|_| !self.is_live()) {
            Some(exit) if !exit.detail.is_empty() => exit.detail.clone(),
            Some(exit) if exit.reason == "exited" => {
                format!("exited with code {}", exit.code.unwrap_or_default())
            }
            _ => self.reason.replace('_', " "),
        }
    }
}

impl SessionRecord {
    /// Reads only this session and its [relatives](Self::relatives), so it is cheap enough for every row of a list.
    #[must_use]
    pub fn status<'a>(&'a self, state: &'a State) -> Status<'a> {
        self.among_relatives(state, self.own_status(state))
    }

    /// The status that it would have without rivals, successors and a parent. A report on the end of its run shows this one.
    #[must_use]
    pub fn own_status<'a>(&'a self, state: &'a State) -> Status<'a> {
        let is_lost = self.shown_state(state) == SessionState::Lost;
        let is_at_work = self.is_at_work(state);
        if self.task.is_archived && (is_lost || !is_at_work) {
            return Status::new(Stage::Done, Reason::Archived, Vec::new());
        }
        if is_lost && self.has_ended_for(state, CLOSED_WHILE_LOST) {
            // It cannot be resumed until its host has confirmed the end.
            return Status::new(Stage::Done, Reason::Stopped, vec![Action::Hosts]);
        }
        if is_at_work {
            let mut status = self.while_working(state);
            if !status.actions.contains(&Action::Inbox) {
                status.actions.push(Action::Follow);
            }
            return status;
        }
        let mut status = self.after_run(state);
        let is_over = status.stage == Stage::Done
            && !matches!(status.reason, Some(Reason::Stopped | Reason::NoChanges));
        if !is_over && !self.open_warnings(state).is_empty() {
            status.actions.push(Action::Dismiss);
        }
        status
    }

    /// [`Self::checks`] for people. Checks do not count as running while the session waits for something else.
    #[must_use]
    pub fn shown_checks(&self, state: &State) -> (CheckStatus, Option<&CheckReport>) {
        let waits = matches!(
            self.shown_state(state),
            SessionState::Pending
                | SessionState::Waiting
                | SessionState::Parked
                | SessionState::Throttled
                | SessionState::Paused
                | SessionState::Lost
        );
        match self.checks(state) {
            (CheckStatus::Running, _) if waits => (CheckStatus::Missing, None),
            checks => checks,
        }
    }

    fn is_at_work(&self, state: &State) -> bool {
        match self.shown_state(state) {
            SessionState::Idle | SessionState::Failed => self
                .owning_runner(state)
                .is_some_and(|owner| self.summary.task || has_open_question(state, owner)),
            SessionState::Resting => self.recovery_time(state).is_some(),
            _ => true,
        }
    }

    fn while_working<'a>(&'a self, state: &'a State) -> Status<'a> {
        let wait = self.wait(state);
        let wait = self.budget_ahead(state, wait.as_ref()).map(Wait::Budget).or(wait);
        let Some(owner) = self.owning_runner(state) else { return Status::of_wait(wait) };
        let asks = |reason| Status::new(Stage::NeedsYou, reason, vec![Action::Inbox]);
        // No answer would reach it.
        if matches!(wait, Some(Wait::HostLost { .. } | Wait::Stopping)) {
            return Status::of_wait(wait);
        }
        if has_open_question(state, owner) {
            return asks(Reason::Question);
        }
        if wait.as_ref().and_then(Wait::remedy).is_some() {
            return Status::of_wait(wait);
        }
        match (state.concern_of(owner.id).and_then(|question| question.concern), &wait) {
            (Some(Concern::UsageLimit), Some(wait)) => return asks(Reason::Waits(wait.clone())),
            (Some(Concern::NoProgress), _) => return asks(Reason::NoProgress),
            _ => {}
        }
        // A question that has been answered stays pending until the coding agent has the answer.
        if self.shown_state(state) == SessionState::Waiting
            && state.pending_questions_of(owner.id).next().is_none()
        {
            return Status::new(Stage::NeedsYou, Reason::TerminalDialog, Vec::new());
        }
        match state.contribution_of(self) {
            Some(pull) if pull.status.state == ContributionState::Stuck => asks(Reason::PullStuck(pull)),
            _ => Status::of_wait(wait.or_else(|| owner.past_drain(state))),
        }
    }

    /// For a session that has ended, or is between the turns of a chat.
    fn after_run<'a>(&'a self, state: &'a State) -> Status<'a> {
        let pull = state.contribution_of(self);
        if let Some(status) = self.after_setup(state).filter(|_| pull.is_none()) {
            return status;
        }
        let Some(merged) = pull.filter(|pull| pull.status.state == ContributionState::Merged) else {
            return self.after_result(state, pull);
        };
        let done = Status::new(Stage::Done, Reason::Merged, Vec::new());
        match merged.status.left_out() {
            None => done,
            // The merge has stopped the cluster's run that was to publish a person's finished turn.
            Some(LeftOut::Files) if self.is_woken() => self.after_success(state, None, Reason::Changes),
            Some(LeftOut::Undecided | LeftOut::Turn | LeftOut::Files | LeftOut::Chat) => {
                self.after_result(state, None)
            }
            Some(LeftOut::Reply) => Some(self.after_result(state, None))
                .filter(|own| own.stage == Stage::NeedsYou)
                .unwrap_or(done),
        }
    }

    /// `pull` has not been merged.
    fn after_result<'a>(&'a self, state: &'a State, pull: Option<&'a ContributionRecord>) -> Status<'a> {
        let pull_state = pull.map(|pull| pull.status.state);
        if let Some(plan) = self.waiting_plan(state) {
            let actions = vec![Action::ReadPlan, Action::Approve(plan), Action::Correct];
            return match pull_state {
                Some(ContributionState::Closed) => Status::new(Stage::Done, Reason::PullClosed, actions),
                _ => Status::new(Stage::NeedsYou, Reason::Plan, actions),
            };
        }
        let result = self.task_result(state);
        let Some((reason, actions)) = self.failure(state, result.as_ref()) else {
            let has_succeeded = result.is_some_and(|result| result.outcome.is_success());
            return self.after_success(
                state,
                pull,
                if has_succeeded { Reason::Changes } else { Reason::Chat },
            );
        };
        match (pull, pull_state) {
            (Some(pull), Some(ContributionState::Stuck)) => {
                Status::new(Stage::NeedsYou, Reason::PullStuck(pull), actions)
            }
            (_, Some(ContributionState::Closed)) => Status::new(Stage::Done, Reason::PullClosed, actions),
            // The cluster has yet to publish what there is. The pull request is then stuck, or rests.
            (_, Some(ContributionState::Working | ContributionState::Draft)) => {
                Status::new(Stage::PullRequest, reason, actions)
            }
            // The failure of a skipped task's predecessor is what needs a person.
            _ if matches!(reason, Reason::Stopped | Reason::Skipped(_)) => {
                Status::new(Stage::Done, reason, actions)
            }
            _ => Status::new(Stage::NeedsYou, reason, actions),
        }
    }

    /// Why its last run has not succeeded, and what helps.
    fn failure<'a>(
        &self,
        state: &'a State,
        result: Option<&TaskResult>,
    ) -> Option<(Reason<'a>, Vec<Action>)> {
        let Some(result) = result else { return self.failure_without_result(state) };
        let text = result.reason.clone().unwrap_or_default();
        let again = vec![self.retry(), Action::Logs];
        let (reason, mut actions) = match result.outcome {
            Outcome::Succeeded | Outcome::Accepted => return None,
            // Stopping is one way to end a chat, and leaves nothing to continue.
            Outcome::Stopped if self.has_chat_ended_between_turns() => return None,
            Outcome::Skipped => return Some((Reason::Skipped(text), Vec::new())),
            Outcome::Unstored if result.checkpoint.is_none() => (Reason::Unstored(text), vec![Action::Logs]),
            Outcome::Unstored => (Reason::Unstored(text), again),
            Outcome::NeedsAnswer => (Reason::NeedsAnswer(text), vec![Action::Answer]),
            Outcome::ChecksFailed => (Reason::ChecksFailed(text), again),
            Outcome::Stopped => (self.cause_of_stop(state).unwrap_or(Reason::Failed(text)), again),
            Outcome::Failed => self.after_error(text),
        };
        if result.checkpoint.is_some() && !self.is_planning() {
            actions.push(Action::Accept);
        }
        Some((reason, actions))
    }

    fn failure_without_result<'a>(&self, state: &'a State) -> Option<(Reason<'a>, Vec<Action>)> {
        let is_live = self.owning_runner(state).is_some();
        let reason = if self.shown_state(state) == SessionState::Failed {
            self.cause_of_stop(state).unwrap_or_else(|| {
                let mut text = self.detail(state);
                if text.is_empty()
                    && let Some(runner) = self.runner.and_then(|id| state.runner(id))
                {
                    text = runner.describe_end();
                }
                Reason::Failed(text)
            })
        } else if self.is_task() && !is_live {
            Reason::Unstored("its host has not stored its files".into())
        } else {
            return None;
        };
        Some((reason, vec![Action::Logs, self.retry()]))
    }

    /// Repeating a request helps only if its cause is outside the conversation. The host's words are those of the API's `TaskReport`.
    fn after_error<'a>(&self, text: String) -> (Reason<'a>, Vec<Action>) {
        let report = self.summary.report.as_deref();
        let is_update = self.spec.session.as_ref().is_some_and(|spec| spec.purpose() == Purpose::Update);
        let (reason, mut actions) = match report.and_then(|report| report.cause.as_deref()) {
            Some("context") => (Reason::Failed(text), vec![Action::Fresh, Action::OtherModel]),
            // Some providers report an account's limit with the same status and code as a bad request.
            Some("rejected") => {
                (Reason::Failed(text), vec![Action::Fresh, Action::OtherModel, Action::AfterRemedy])
            }
            Some("model") => (Reason::Failed(text), vec![Action::OtherModel]),
            Some("outage") => (Reason::Failed(text), vec![Action::Continue, Action::OtherModel]),
            Some("key") => (Reason::Key(text), vec![self.retry()]),
            _ if is_update && report.is_none_or(|report| report.problem.is_none()) => {
                (Reason::UpdateFailed(text), vec![Action::Update, Action::Check])
            }
            _ if report.is_some_and(|report| report.was_blocked) => {
                (Reason::Failed(text), vec![Action::Allow])
            }
            _ => (Reason::Failed(text), vec![self.retry()]),
        };
        actions.push(Action::Logs);
        (reason, actions)
    }

    /// `None` unless its last run was stopped on purpose.
    fn cause_of_stop<'a>(&self, state: &'a State) -> Option<Reason<'a>> {
        let runner = self.judged_runner(state);
        let is_overdue = runner.is_some_and(|runner| runner.run_details.overdue);
        if is_overdue || self.has_ended_for(state, MAX_RUNTIME) {
            Some(Reason::TimeLimit)
        } else if self.has_ended_for(state, KILLED) || self.has_ended_for(state, CLOSED_WHILE_LOST) {
            let budget = runner.and_then(|runner| self.stopping_budget(state, runner));
            Some(budget.map_or(Reason::Stopped, Reason::StoppedByBudget))
        } else {
            None
        }
    }

    /// Its last runner, unless the result is still the stop of an earlier one.
    fn judged_runner<'a>(&self, state: &'a State) -> Option<&'a RunnerRecord> {
        match &self.task.kept_stop {
            Some(stop) if self.stays_stopped() => state.runner(stop.runner),
            _ => state.runner(self.runner?),
        }
    }

    /// Whether the judged runner has ended with this reason. Once that row is trimmed, only the stored result has the word.
    fn has_ended_for(&self, state: &State, reason: &str) -> bool {
        if let Some(runner) = self.judged_runner(state) {
            return !runner.is_live() && runner.reason == reason;
        }
        let stored = self.task.result.as_ref().and_then(|result| result.reason.as_ref());
        stored.is_some_and(|text| text.ends_with(&format!("({})", reason.replace('_', " "))))
    }

    /// A budget kills a runner whose requests no proxy can hold back. Unlike a person, it sends no request for that.
    fn stopping_budget<'a>(&self, state: &'a State, runner: &RunnerRecord) -> Option<&'a Budget> {
        if runner.stop_request_id.is_some() || !self.spec.has_coding_agent() {
            return None;
        }
        let ended_at = runner.ended_at?;
        let scopes = spending::session_scopes(self.project.as_str(), &runner.created_by, self.id);
        scopes
            .iter()
            .flat_map(|scope| spending::budgets(state, Some(scope)))
            .find(|budget| budget.has_stopped_work() && budget.window.contains(ended_at))
    }

    fn retry(&self) -> Action {
        if self.spec.has_coding_agent() { Action::Continue } else { Action::Rerun }
    }

    /// `for_review` is the reason if its changes are only waiting to be read.
    fn after_success<'a>(
        &self,
        state: &State,
        pull: Option<&'a ContributionRecord>,
        for_review: Reason<'a>,
    ) -> Status<'a> {
        let checks = self.checks(state).0;
        let is_resting = self.owning_runner(state).is_none();
        let has_changes = self.summary.files_changed > 0;
        match pull.map(|pull| (pull, pull.status.state)) {
            Some((pull, ContributionState::Stuck)) => {
                let actions = vec![Action::Inbox, Action::PullRequest];
                return Status::new(Stage::NeedsYou, Reason::PullStuck(pull), actions);
            }
            Some((_, ContributionState::Closed)) if has_changes => {
                return Status::new(Stage::Done, Reason::PullClosed, vec![Action::Pull]);
            }
            _ if !has_changes => {
                let mut actions =
                    if self.spec.has_coding_agent() { vec![Action::Message] } else { Vec::new() };
                if is_resting && checks.is_due() && self.is_task() {
                    actions.push(Action::Check);
                }
                return Status::new(Stage::Done, Reason::NoChanges, actions);
            }
            // The agent has answered, or was stopped, and its files are not published.
            Some((_, ContributionState::Resting)) | None => {}
            Some((_, open)) => {
                let reason =
                    if open == ContributionState::Ready { Reason::PullReady } else { Reason::PullOpen };
                let action =
                    if checks.is_due() && is_resting { Action::Publish } else { Action::PullRequest };
                return Status::new(Stage::PullRequest, reason, vec![action]);
            }
        }
        if checks == CheckStatus::Failed && is_resting && !self.are_files_accepted(state) {
            let reason = Reason::ChecksFailed("the checks fail on its newest files".into());
            return Status::new(Stage::NeedsYou, reason, vec![self.retry(), Action::Accept]);
        }
        let is_behind = self.overlaps.iter().any(|overlap| overlap.other.is_none())
            || self.open_warnings(state).iter().any(|warning| warning.kind == DETACHED_BASE);
        let has_own_tree = !self.works_in_place();
        let has_failures = self.doubts(state).iter().any(|doubt| {
            matches!(doubt, Doubt::NamedTestFails | Doubt::FailingTests(_) | Doubt::FailingCheck)
        });
        let offers = [
            (is_resting && has_own_tree && is_behind, Action::Update),
            (is_resting && checks.is_due() && self.is_task(), Action::Check),
            (true, Action::Diff),
            (has_failures && self.spec.has_coding_agent(), Action::Message),
            (true, Action::Pull),
            (has_own_tree && state.forge(&self.project).is_some(), Action::Publish),
        ];
        let actions = offers.into_iter().filter(|(applies, _)| *applies).map(|(_, action)| action).collect();
        Status::new(Stage::Review, for_review, actions)
    }
}

fn has_open_question(state: &State, runner: &RunnerRecord) -> bool {
    state.pending_questions_of(runner.id).any(crate::inbox::QuestionRecord::is_open)
}
