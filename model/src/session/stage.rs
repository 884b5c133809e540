//! Says how far a session's work has got, and what a person can do next. Every interface shows this advice, and none has its own.

use super::change::{ChangeAction, CheckStatus, DETACHED_BASE};
use super::result::{Outcome, TaskResult};
use super::{SessionRecord, SessionState};
use crate::State;
use crate::forge::{ContributionRecord, ContributionState};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    NeedsYou,
    Working,
    Review,
    PullRequest,
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Follow,
    Inbox,
    ReadPlan,
    /// With the plan's id.
    Approve(String),
    Correct,
    Answer,
    Message,
    Continue,
    /// Continue with a fresh conversation.
    Fresh,
    OtherModel,
    /// Continue, in case the cause was outside the conversation and has been removed.
    AfterRemedy,
    /// Continue with a command that allows what was denied.
    Allow,
    /// Run a plain command again.
    Rerun,
    Logs,
    Accept,
    Dismiss,
    Check,
    Update,
    Diff,
    Pull,
    Publish,
    PullRequest,
}

/// A stage with its actions, the most useful first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advice {
    pub stage: Stage,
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

impl Action {
    /// The word in the API.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Follow => "follow",
            Self::Inbox => "inbox",
            Self::ReadPlan => "read_plan",
            Self::Approve(_) => "approve",
            Self::Correct => "correct",
            Self::Answer => "answer",
            Self::Message => "message",
            Self::Continue | Self::AfterRemedy => "continue",
            Self::Fresh => "fresh",
            Self::OtherModel => "other_model",
            Self::Allow => "allow",
            Self::Rerun => "rerun",
            Self::Logs => "logs",
            Self::Accept => "accept",
            Self::Dismiss => "dismiss",
            Self::Check => "check",
            Self::Update => "update",
            Self::Diff => "diff",
            Self::Pull => "pull",
            Self::Publish => "publish",
            Self::PullRequest => "pull_request",
        }
    }

    /// The command line for the session `name`.
    #[must_use]
    pub fn command(&self, name: &str) -> String {
        let arguments = match self {
            Self::Follow | Self::ReadPlan => format!("run --continue {name}"),
            Self::Inbox => "inbox".into(),
            Self::Approve(plan) => format!("run --continue {name} --approve {plan}"),
            Self::Correct => format!("run --continue {name} CORRECTION"),
            Self::Answer => format!("run --continue {name} ANSWER"),
            Self::Message => format!("run --continue {name} TASK"),
            Self::Continue => format!("run --continue {name} 'go on'"),
            Self::AfterRemedy => {
                format!("run --continue {name} 'go on'  # if the message names your account, fix that first")
            }
            Self::Fresh => format!("run --continue {name} --fresh"),
            Self::OtherModel => format!("run --continue {name} --model MODEL"),
            Self::Allow => format!("resume {name} --task -- COMMAND  # one that allows more"),
            Self::Rerun => format!("resume {name}"),
            Self::Logs => format!("logs {name} --tail 40"),
            Self::Accept => format!("sessions accept {name}"),
            Self::Dismiss => format!("sessions accept {name} --warnings"),
            Self::Check => format!("sessions check {name}"),
            Self::Update => format!("sessions update {name}"),
            Self::Diff => format!("sessions diff {name}"),
            Self::Pull => format!("pull {name}"),
            Self::Publish => format!("pr {name}"),
            Self::PullRequest => "pr".into(),
        };
        format!("stratavore {arguments}")
    }
}

impl SessionRecord {
    #[must_use]
    pub fn advice(&self, state: &State) -> Advice {
        let pull = state.contribution_of(self);
        let (stage, mut actions) = match self.task_result(state) {
            _ if self.is_at_work(state) => self.while_working(state),
            _ if self.is_archived => (Stage::Done, Vec::new()),
            _ if let Some(plan) = self.waiting_plan(state) => {
                (Stage::NeedsYou, vec![Action::ReadPlan, Action::Approve(plan), Action::Correct])
            }
            _ if pull.is_some_and(|pull| pull.status.state == ContributionState::Merged) => {
                (Stage::Done, Vec::new())
            }
            // Stopping is one way to end a chat, and leaves nothing to continue.
            Some(result) if result.outcome == Outcome::Stopped && self.has_chat_ended_between_turns() => {
                self.after_success(state, pull)
            }
            Some(result) if !result.outcome.is_success() => (Stage::NeedsYou, self.after_failure(&result)),
            None if self.shown_state(state) == SessionState::Failed => {
                (Stage::NeedsYou, vec![Action::Logs, self.retry()])
            }
            _ => self.after_success(state, pull),
        };
        if !matches!(stage, Stage::Working | Stage::Done) && !self.open_warnings(state).is_empty() {
            actions.push(Action::Dismiss);
        }
        Advice { stage, actions }
    }

    fn is_at_work(&self, state: &State) -> bool {
        match self.shown_state(state) {
            SessionState::Idle | SessionState::Failed => {
                self.summary.task && self.owning_runner(state).is_some()
            }
            SessionState::Resting => self.recovery_time(state).is_some(),
            _ => true,
        }
    }

    fn while_working(&self, state: &State) -> (Stage, Vec<Action>) {
        let has_question = |runner| state.pending_questions_of(runner).any(|question| question.is_open());
        if self.owning_runner(state).is_some_and(|owner| has_question(owner.id)) {
            (Stage::NeedsYou, vec![Action::Inbox])
        } else {
            (Stage::Working, vec![Action::Follow])
        }
    }

    fn retry(&self) -> Action {
        if self.spec.has_coding_agent() { Action::Continue } else { Action::Rerun }
    }

    /// Repeating a request helps only if its cause is outside the conversation. The host's words are those of the API's `TaskReport`.
    fn after_failed_request(&self) -> Option<Vec<Action>> {
        let first = match self.summary.report.as_ref()?.cause.as_deref()? {
            "context" => &[Action::Fresh, Action::OtherModel][..],
            // Some providers report an account's limit with the same status and code as a bad request.
            "rejected" => &[Action::Fresh, Action::OtherModel, Action::AfterRemedy],
            "model" => &[Action::OtherModel],
            "outage" => &[Action::Continue, Action::OtherModel],
            _ => return None,
        };
        Some([first, &[Action::Logs]].concat())
    }

    fn after_failure(&self, result: &TaskResult) -> Vec<Action> {
        let was_blocked = self.summary.report.as_ref().is_some_and(|report| report.was_blocked);
        let has_problem = self.summary.report.as_ref().is_some_and(|report| report.problem.is_some());
        let action = self.spec.session.as_ref().and_then(|spec| spec.action.as_deref());

        let is_update = action.is_some_and(|action| *action != ChangeAction::Check);
        let mut actions = match result.outcome {
            Outcome::Skipped => return Vec::new(),
            Outcome::Unstored if result.checkpoint.is_none() => return vec![Action::Logs],
            Outcome::NeedsAnswer => vec![Action::Answer],
            Outcome::Failed if let Some(actions) = self.after_failed_request() => actions,
            Outcome::Failed if is_update && !has_problem => vec![Action::Update, Action::Check, Action::Logs],

            Outcome::Failed if was_blocked => vec![Action::Allow, Action::Logs],
            _ => vec![self.retry(), Action::Logs],
        };
        actions.extend((result.checkpoint.is_some() && !self.is_planning()).then_some(Action::Accept));
        actions
    }

    fn after_success(&self, state: &State, pull: Option<&ContributionRecord>) -> (Stage, Vec<Action>) {
        let status = self.checks(state).0;
        let is_resting = self.owning_runner(state).is_none();
        match pull.map(|pull| pull.status.state) {
            Some(ContributionState::Stuck) => {
                return (Stage::NeedsYou, vec![Action::Inbox, Action::PullRequest]);
            }
            Some(ContributionState::Closed) if self.summary.files_changed > 0 => {
                return (Stage::Done, vec![Action::Pull]);
            }
            _ if self.summary.files_changed == 0 => {
                return (
                    Stage::Done,
                    Vec::from_iter(self.spec.has_coding_agent().then_some(Action::Message)),
                );
            }
            // The agent has answered, or was stopped, and its files are not published.
            Some(ContributionState::Resting) => {}
            Some(_) if status.is_due() && is_resting => return (Stage::PullRequest, vec![Action::Publish]),
            Some(_) => return (Stage::PullRequest, vec![Action::PullRequest]),
            None => {}
        }
        if status == CheckStatus::Failed && is_resting && !self.are_files_accepted(state) {
            return (Stage::NeedsYou, vec![self.retry(), Action::Accept]);
        }
        let is_behind = self.overlaps.iter().any(|overlap| overlap.other.is_none())
            || self.open_warnings(state).iter().any(|warning| warning.kind == DETACHED_BASE);
        let has_own_tree = !self.works_in_place();
        let offers = [
            (is_resting && has_own_tree && is_behind, Action::Update),
            (is_resting && status.is_due() && self.is_task(), Action::Check),
            (true, Action::Diff),
            (true, Action::Pull),
            (has_own_tree && state.forge(&self.project).is_some(), Action::Publish),
        ];
        (
            Stage::Review,
            offers.into_iter().filter(|(applies, _)| *applies).map(|(_, action)| action).collect(),
        )
    }
}
