//! A *run* is what one runner does for a session. Its orders are kept apart from the session's lasting settings.

use super::change::ChangeAction;
use super::check_run::CheckRunSpec;
use super::{Mode, SessionSpec};
use crate::apply::reply::Rejected;
use crate::host::{HostRecord, HostState};
use crate::migration::OldRule;
use crate::spending::{cost_limit, format_dollars};
use crate::state::State;

/// What a run is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Carries out a request, runs the checks, and ends.
    Work,
    /// Proposes a plan, and ends.
    Plan,
    /// Runs the checks, and never calls the model.
    Check,
    /// Merges the target branch or pushed commits, and calls the model only for conflicts and failed checks.
    Update,
    /// Answers messages until it is stopped.
    Chat,
    /// Shows its program's own screen.
    Terminal,
    /// Serves another session's web application.
    Preview,
}

/// What holds for one runner only.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RunOrders {
    /// The first message to send to the coding agent. Empty if there is none.
    pub message: String,
    pub action: Option<Box<ChangeAction>>,
    pub conversation: Conversation,
    pub cost_limit: LimitOrder,
    pub busy_host: BusyHost,
    pub coding_agent: AgentNeed,
    /// Set if the session only checks another session's files. A client cannot set it.
    pub check_run: Option<Box<CheckRunSpec>>,
}

/// Whether a run's host must have the session's coding agent. Only apply sets this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AgentNeed {
    #[default]
    Required,
    Optional,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Conversation {
    #[default]
    Continued,
    /// A new conversation begins on the same files.
    Fresh,
}

/// What a resume does with the cost limit that its session has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LimitOrder {
    #[default]
    Keep,
    /// [`SessionSpec::cost_limit`] takes its place.
    Replace,
}

/// Whether a task waits its turn on a host that has room, but is busy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BusyHost {
    /// It waits, unless it is launched with `no_queue`.
    #[default]
    WaitsIfQueued,
    AlwaysWaits,
    /// It was launched with `no_queue`. Only apply sets this.
    DoesNotWait,
}

impl BusyHost {
    /// The rule for a launch, whatever apply had set in an earlier one.
    pub(crate) const fn for_launch(self, is_task_without_queue: bool) -> Self {
        match self {
            Self::AlwaysWaits => Self::AlwaysWaits,
            _ if is_task_without_queue => Self::DoesNotWait,
            _ => Self::WaitsIfQueued,
        }
    }
}

impl SessionSpec {
    #[must_use]
    pub fn purpose(&self) -> Purpose {
        if self.preview.is_some() {
            return Purpose::Preview;
        }
        if self.run.check_run.is_some() {
            return Purpose::Check;
        }
        match self.run.action.as_deref() {
            Some(ChangeAction::Check) => return Purpose::Check,
            Some(ChangeAction::Fetch { .. } | ChangeAction::Upload { .. }) => return Purpose::Update,
            Some(ChangeAction::Push { .. }) if self.run.message.is_empty() => return Purpose::Update,
            Some(ChangeAction::Push { .. }) | None => {}
        }
        // The run with which the cluster wakes a session ends by itself, whatever the session's mode.
        let is_woken = self.publishing.as_ref().is_some_and(|publishing| publishing.woken);
        if !is_woken && (self.chat || self.mode == Some(Mode::Chat)) {
            Purpose::Chat
        } else if self.is_planning() {
            Purpose::Plan
        } else if is_woken || self.mode == Some(Mode::Task) {
            Purpose::Work
        } else {
            Purpose::Terminal
        }
    }

    /// Whether the run starts without a budget or a model key. An update or a setup needs them only if it comes to calling the model.
    #[must_use]
    pub fn starts_without_model(&self, state: &State) -> bool {
        (matches!(self.purpose(), Purpose::Check | Purpose::Update) || self.setup.is_some())
            && !state.has_old_rule(OldRule::ChecksNeedModel)
    }

    /// Whether the run goes on whatever becomes of its budgets.
    #[must_use]
    pub fn never_calls_model(&self, state: &State) -> bool {
        self.purpose() == Purpose::Check && self.starts_without_model(state)
    }

    /// An update may meet a conflict, and a setup may need a repair, so each waits for a host with its coding agent if there is one.
    pub(super) fn agent_need(&self, state: &State) -> AgentNeed {
        if !self.has_conversation() || !self.starts_without_model(state) {
            return AgentNeed::Required;
        }
        let has_agent =
            |host: &HostRecord| host.state == HostState::Ready && host.features.contains(&self.needs);
        let is_ruled_out =
            self.setup.as_ref().is_some_and(|order| order.repair == crate::setup::Repair::Never);
        if self.purpose() != Purpose::Check && !is_ruled_out && state.hosts().any(has_agent) {
            AgentNeed::Required
        } else {
            AgentNeed::Optional
        }
    }

    pub(super) fn check_orders(&self, state: &State) -> Result<(), Rejected> {
        if let Some(check_run) = &self.run.check_run {
            return check_run.validate(state);
        }
        let refuse = |message: String, next: &str| Err(Rejected::bad_argument("resume", message, next));
        let can_begin_afresh = self.resumes && self.has_conversation() && !self.run.message.trim().is_empty();
        if self.run.conversation == Conversation::Fresh && !can_begin_afresh {
            return refuse(
                "only a coding agent that is resumed with a message can begin afresh".into(),
                "add a message",
            );
        }
        let (LimitOrder::Replace, Some(limit)) = (self.run.cost_limit, self.cost_limit) else {
            return Ok(());
        };
        let payer = state.session(self.id).filter(|row| row.task.plan_part.is_some()).map(|row| row.payer());
        let budget = cost_limit::budget(state, payer.unwrap_or(self.id));
        // The steps of a plan share one limit.
        let spent =
            payer.and(budget).map_or_else(|| cost_limit::spent(state, self.id), |shared| shared.spent);
        match budget {
            Some(budget) if budget.increment.is_none() => refuse(
                format!(
                    "an operator or the forge has given this session a budget of {}",
                    format_dollars(budget.amount)
                ),
                "an operator can change it with `stratavore budget set`",
            ),
            _ if limit <= spent => refuse(
                format!(
                    "the session has already spent {}, and its limit includes that",
                    format_dollars(spent.next_multiple_of(10_000))
                ),
                "choose a higher limit",
            ),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forge::Publishing;
    use crate::session::plan::Plan;

    #[test]
    fn every_run_has_one_purpose() {
        let task = || SessionSpec { mode: Some(Mode::Task), ..SessionSpec::default() };
        let chat = || SessionSpec { mode: Some(Mode::Chat), chat: true, ..SessionSpec::default() };
        let woken = || Some(Box::new(Publishing { woken: true, ..Publishing::default() }));
        let with = |action: ChangeAction| RunOrders { action: Some(action.into()), ..RunOrders::default() };
        let fetch = ChangeAction::Fetch { url: "u".into(), branch: None };
        let cases = [
            (task(), Purpose::Work),
            (SessionSpec { plan: Some(Plan::Approved("1".into())), ..task() }, Purpose::Work),
            (SessionSpec { publishing: woken(), ..chat() }, Purpose::Work),
            (SessionSpec { plan: Some(Plan::Unapproved), ..task() }, Purpose::Plan),
            (SessionSpec { run: with(ChangeAction::Check), publishing: woken(), ..chat() }, Purpose::Check),
            (SessionSpec { run: with(fetch), ..task() }, Purpose::Update),
            (chat(), Purpose::Chat),
            (SessionSpec { chat: true, ..task() }, Purpose::Chat),
            (SessionSpec { mode: Some(Mode::Terminal), ..task() }, Purpose::Terminal),
            (SessionSpec { preview: Some(Box::default()), ..task() }, Purpose::Preview),
        ];
        for (spec, purpose) in cases {
            assert_eq!(spec.purpose(), purpose, "{spec:?}");
        }
    }
}
