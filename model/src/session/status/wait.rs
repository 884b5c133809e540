//! What keeps a runner from working.

use super::Action;
use crate::host::lease::{effective_hold_ms, effective_policy};
use crate::inbox::concern::Concern;
use crate::quota::{Excess, Usage};
use crate::session::outage::Outage;
use crate::session::parking::{self, Parked};
use crate::session::run::Purpose;
use crate::session::{SessionRecord, SessionState};
use crate::spending::{Budget, Cost, blocking_budget, find_meter, spent_budgets};
use crate::{
    HostRecord, LostReason, Millis, OnDisconnect, RunnerRecord, RunnerState, State, Want, might_run_on_clone,
};

/// How long the start of a task waits for room in the store.
const OPENING_MS_MAX: u64 = 6 * 60 * 60 * 1000;
/// A start that has not reached the store after this time is shown as waiting.
const SLOW_OPENING_MS: u64 = 30_000;
/// A coding agent's own retries follow each other within this time.
const OWN_RETRY_MS_MAX: u64 = 60_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wait<'a> {
    /// With the words that name them.
    Predecessors(&'a str),
    /// With the words that name the setup task.
    Setup(&'a str),
    /// The project has all the runners that it may have.
    RunnerQuota,
    Quota(Excess),
    Host,
    RestartDelay {
        until: Millis,
    },
    Preempted {
        room_for: Option<&'a RunnerRecord>,
    },
    Memory,
    Drain {
        host: &'a HostRecord,
        step: DrainStep,
    },
    Paused,
    Stopping,
    Budget(&'a Budget),
    CostLimit(&'a Budget),
    /// Its budgets cover the request that was held back, and it has yet to go on.
    Resuming {
        is_answered: bool,
    },
    Outage(&'a Outage),
    UsageLimit {
        until: Millis,
        message: &'a str,
    },
    /// Without a time, the coding agent retries by itself.
    RateLimit {
        until: Option<Millis>,
        message: &'a str,
    },
    StoreFull {
        until: Millis,
    },
    HostLost {
        host: Option<&'a HostRecord>,
        outlook: Outlook,
    },
    /// Its host fell silent before it had stored the result. Another takes over at this time.
    Recovering {
        at: Millis,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainStep {
    Leaving,
    WaitingForHost,
    Moved,
}

/// What becomes of a lost runner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outlook {
    ContinuesElsewhere {
        at: Millis,
    },
    /// Only a person can say that it no longer runs.
    MayStillRun,
    /// It counts as ended once its hold has passed.
    Rebooted {
        hold_ms: u64,
        after: AfterLoss,
    },
    Unknown,
}

/// How a lost runner goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterLoss {
    Continues,
    NeedsItsHost,
}

impl Wait<'_> {
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Predecessors(_) => "predecessors",
            Self::Setup(_) => "setup",
            Self::RunnerQuota | Self::Quota(_) => "quota",
            Self::Host => "waiting_for_host",
            Self::RestartDelay { .. } => "restart_delay",
            Self::Preempted { .. } => "preempted",
            Self::Memory => "memory",
            Self::Drain { .. } => "drain",
            Self::Paused => "paused",
            Self::Stopping => "stopping",
            Self::Budget(_) => "budget",
            Self::CostLimit(_) => "cost_limit",
            Self::Resuming { .. } => "resuming",
            Self::Outage(_) => "outage",
            Self::UsageLimit { .. } => "usage_limit",
            Self::RateLimit { .. } => "rate_limit",
            Self::StoreFull { .. } => "store_full",
            Self::HostLost { .. } => "host_lost",
            Self::Recovering { .. } => "recovering",
        }
    }

    /// What a person should do about it, if it needs one.
    pub(super) const fn remedy(&self) -> Option<Action> {
        match self {
            Self::Budget(_) => Some(Action::Budgets),
            Self::CostLimit(_) => Some(Action::Inbox),
            Self::HostLost { .. } => Some(Action::Hosts),
            _ => None,
        }
    }
}

impl RunnerRecord {
    /// Whether it waits for other tasks, a host, a quota or a budget.
    #[must_use]
    pub fn is_queued(&self) -> bool {
        self.state == RunnerState::Pending && !self.run_details.is_paused
    }

    #[must_use]
    pub fn after_loss(&self, state: &State) -> AfterLoss {
        let policy = if self.lost == Some(LostReason::HostRebooted) {
            self.on_disconnect
        } else {
            effective_policy(state, self)
        };
        if policy == OnDisconnect::Stop { AfterLoss::Continues } else { AfterLoss::NeedsItsHost }
    }

    /// What holds up a runner that has not ended, as far as the cluster itself knows.
    pub(super) fn wait<'a>(&'a self, state: &'a State) -> Option<Wait<'a>> {
        let host = self.host.and_then(|id| state.host(id));
        if self.lost.is_some() {
            return Some(Wait::HostLost { host, outlook: self.outlook(state, host) });
        }
        if self.want != Want::Run && !self.restart_wanted {
            return Some(Wait::Stopping);
        }
        if self.state == RunnerState::Paused
            || (self.state == RunnerState::Pending && self.run_details.is_paused)
        {
            return Some(Wait::Paused);
        }
        if let Some(parked) = self.run_details.parked {
            return Some(self.wait_while_parked(state, parked));
        }
        if self.state == RunnerState::Pending {
            return Some(self.wait_in_queue(state));
        }
        let host = host.filter(|host| host.draining && self.run_details.is_moving)?;
        Some(Wait::Drain { host, step: DrainStep::Leaving })
    }

    fn outlook(&self, state: &State, host: Option<&HostRecord>) -> Outlook {
        let Some(host) = host.filter(|host| !might_run_on_clone(host, self)) else { return Outlook::Unknown };
        let is_wanted = self.want == Want::Run || self.restart_wanted;
        match (self.lost, self.after_loss(state)) {
            (Some(LostReason::HostRebooted), after) => Outlook::Rebooted {
                hold_ms: self.hold_ms,
                after: if is_wanted { after } else { AfterLoss::NeedsItsHost },
            },
            (Some(LostReason::HostUnreachable), AfterLoss::Continues) if is_wanted => {
                // The host had been silent for a lease when it became unreachable.
                let left_ms = effective_hold_ms(state, self).saturating_sub(host.lease.ttl_ms);
                Outlook::ContinuesElsewhere { at: host.since.plus(left_ms) }
            }
            (Some(LostReason::HostUnreachable), AfterLoss::NeedsItsHost) => Outlook::MayStillRun,
            _ => Outlook::Unknown,
        }
    }

    fn wait_while_parked<'a>(&'a self, state: &'a State, parked: Parked) -> Wait<'a> {
        if let Some(wait) = self.wait_for_budget(state, parked.request) {
            return wait;
        }
        match parked.reason {
            parking::Reason::Preempted => {
                Wait::Preempted { room_for: parked.room_for.and_then(|id| state.runner(id)) }
            }
            parking::Reason::Memory => Wait::Memory,
            parking::Reason::Budget if self.state == RunnerState::Pending => self.wait_in_queue(state),
            parking::Reason::Budget => Wait::Resuming { is_answered: false },
        }
    }

    fn wait_for_budget<'a>(&self, state: &'a State, request: Cost) -> Option<Wait<'a>> {
        let budget = blocking_budget(state, self, request)?;
        Some(if budget.increment.is_some() { Wait::CostLimit(budget) } else { Wait::Budget(budget) })
    }

    fn wait_in_queue<'a>(&'a self, state: &'a State) -> Wait<'a> {
        if crate::session::session_of_runner(state, self).is_some_and(|task| task.awaits_setup(state)) {
            Wait::Setup(&self.reason)
        } else if self.run_details.awaits_predecessors {
            Wait::Predecessors(&self.reason)
        } else if !self.admitted {
            Wait::RunnerQuota
        } else if let Some(until) = self.backoff_until(state.now()) {
            Wait::RestartDelay { until }
        } else if let Some(excess) = Usage::from_state(state).exceeded_quota(&self.project, &self.spec, 1) {
            Wait::Quota(excess)
        } else if let Some(host) = self.drained_host(state) {
            Wait::Drain { host, step: DrainStep::WaitingForHost }
        } else {
            Wait::Host
        }
    }

    /// The host of its previous start, while that is being drained.
    fn drained_host<'a>(&self, state: &'a State) -> Option<&'a HostRecord> {
        state.host(self.earlier.last()?.host).filter(|host| host.draining)
    }

    /// Explains the interruption of a runner that works again.
    pub(super) fn past_drain<'a>(&self, state: &'a State) -> Option<Wait<'a>> {
        Some(Wait::Drain { host: self.drained_host(state)?, step: DrainStep::Moved })
    }
}

impl SessionRecord {
    /// What holds the session up, apart from a question. [`Self::status`] builds on it.
    #[must_use]
    pub fn wait<'a>(&'a self, state: &'a State) -> Option<Wait<'a>> {
        let Some(runner) = self.owning_runner(state) else {
            return Some(Wait::Recovering { at: self.recovery_time(state)? });
        };
        if !runner.is_live() {
            // Nothing proves yet that its processes are gone.
            let host = runner.host.and_then(|id| state.host(id));
            return Some(Wait::HostLost { host, outlook: Outlook::Unknown });
        }
        if let Some(wait) = runner.wait(state) {
            return Some(wait);
        }
        match self.shown_state(state) {
            SessionState::Starting if self.resume_point.is_none() => {
                let until = self.opening_deadline(state)?;
                let is_slow = until.since(state.now()) < OPENING_MS_MAX - SLOW_OPENING_MS;
                is_slow.then_some(Wait::StoreFull { until })
            }
            SessionState::Parked => Some(self.wait_on_its_host(state, runner)),
            SessionState::Throttled => Some(self.wait_for_provider(state)),
            _ => None,
        }
    }

    /// The spent budget that awaits a task which has yet to begin. Neither a host nor a quota would then help it.
    pub(super) fn budget_ahead<'a>(&self, state: &'a State, wait: Option<&Wait<'_>>) -> Option<&'a Budget> {
        let owner = self.owning_runner(state)?;
        let is_about_to_begin =
            matches!(self.shown_state(state), SessionState::Pending | SessionState::Starting)
                && matches!(wait, None | Some(Wait::Host | Wait::RunnerQuota | Wait::Quota(_)));
        if !is_about_to_begin
            || !matches!(owner.spec.session.as_ref()?.purpose(), Purpose::Work | Purpose::Plan)
        {
            return None;
        }
        // A cost limit asks its question once the request is held back.
        let spent = spent_budgets(state, &owner.created_by, &owner.project, &owner.spec);
        spent.into_iter().find(|budget| budget.increment.is_none())
    }

    /// Whether it waits for other tasks, a host, a quota or a budget. A budget can also hold it on its host.
    #[must_use]
    pub fn is_queued(&self, state: &State) -> bool {
        matches!(self.shown_state(state), SessionState::Pending | SessionState::Parked)
    }

    /// For a session whose host holds back a model request.
    fn wait_on_its_host<'a>(&self, state: &'a State, runner: &RunnerRecord) -> Wait<'a> {
        let refused = runner.epoch.and_then(|epoch| find_meter(state, self.id, epoch)?.refused);
        if let Some(wait) = refused.and_then(|request| runner.wait_for_budget(state, request)) {
            return wait;
        }
        let is_answered = state
            .questions()
            .filter(|question| question.runner == runner.id && question.concern == Some(Concern::CostLimit))
            .filter_map(|question| question.answer.as_ref())
            .any(|answer| answer.at >= self.active_at);
        Wait::Resuming { is_answered }
    }

    fn wait_for_provider(&self, state: &State) -> Wait<'_> {
        let (until, message) = (Millis(self.summary.until_ms), self.summary.detail.as_str());
        match self.outage(state) {
            Some(outage) => Wait::Outage(outage),
            None if self.is_at_usage_limit() => Wait::UsageLimit { until, message },
            None => Wait::RateLimit { until: self.is_rate_limited().then_some(until), message },
        }
    }

    /// Whether the provider has named a time to wait for.
    #[must_use]
    pub fn is_rate_limited(&self) -> bool {
        Millis(self.summary.until_ms).since(self.active_at) > OWN_RETRY_MS_MAX
    }

    /// A host gives the provider's message only for a limit that can end early.
    #[must_use]
    pub fn is_at_usage_limit(&self) -> bool {
        self.is_rate_limited() && !self.summary.detail.is_empty()
    }

    /// Until when its start waits for room in the store. `None` if a person has just launched it, and gets the error.
    #[must_use]
    pub fn opening_deadline(&self, state: &State) -> Option<Millis> {
        let runner = self.owning_runner(state)?;
        let is_unattended = runner.spec.is_agent_task() || !self.predecessors().is_empty();
        is_unattended.then(|| runner.started_at.unwrap_or_else(|| state.now()).plus(OPENING_MS_MAX))
    }
}
