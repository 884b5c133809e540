//! Defines budgets, and finds the budgets that apply to a session. A *budget* limits the model tokens or dollars that sessions
//! spend in a period. In this file, a *request* is a coding agent's request to its language model.
//!
//! - A budget's *window* is its current period.
//! - A *meter* records the usage and grants of a session during one run of its coding agent. Each restart gets a new meter.

use std::fmt;

use serde::Serialize;
use uuid::Uuid;

use super::{Cost, Grant, Meter, Spending, budgets};
use crate::apply::reply::{Code, Rejected};
use crate::apply::tx::Tx;
use crate::event::EventKind;
use crate::id::{ProjectName, StatePosition};
use crate::identity::Actor;
use crate::identity::secret;
use crate::migration::OldRule;
use crate::quota::project_file_scope;
use crate::runner::{RunnerRecord, RunnerSpec};
use crate::session::SessionRecord;
use crate::state::State;
use crate::time::Millis;

/// The scope of all sessions. The others are `project:NAME`, `file:PROJECT`, `user:NAME` and `session:ID`. The `file:` scope
/// holds the budget that the project's `.stratavore.yaml` sets.
pub const GLOBAL: &str = "global";
/// The largest amount that a budget can have. For a dollar budget, which counts millionths of a dollar, this is a billion
/// dollars. It is small enough that JSON parsers represent every amount exactly.
pub(crate) const AMOUNT_MAX: u64 = 1_000_000_000_000_000;
/// The percentages of a budget at which a warning event is emitted.
const WARNINGS: [u32; 2] = [75, 90];

/// Defines enums whose variants convert to and from fixed words.
macro_rules! enums_with_words {
    ($($(#[$doc:meta])* $name:ident { $($variant:ident $word:literal),* })*) => {
        $($(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
        pub enum $name { $($variant),* }

        impl $name {
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word),* }
            }

            #[must_use]
            pub fn parse(word: &str) -> Option<Self> {
                [$(Self::$variant),*].into_iter().find(|variant| variant.as_str() == word)
            }
        })*
    };
}

enums_with_words! {
    /// How often a budget resets.
    Period { Hourly "hourly", Daily "daily", Weekly "weekly", Monthly "monthly", Total "total" }
    /// What a budget counts.
    Unit { Tokens "tokens", MicroUsd "micro_usd" }
    /// What happens when a request costs more than a budget has left.
    Action { Park "park", Stop "stop", Warn "warn" }
}

impl Unit {
    /// Returns `cost` measured in this unit.
    pub(super) const fn measure(self, cost: Cost) -> u64 {
        match self {
            Self::Tokens => cost.tokens,
            Self::MicroUsd => cost.micro_usd,
        }
    }
}

/// The start and end of one period. A node computes them, because this crate does no calendar calculations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Window {
    pub since: Millis,
    pub until: Millis,
}

impl Window {
    /// The window of [`Period::Total`], which never resets.
    pub const TOTAL: Self = Self { since: Millis(0), until: Millis(1 << 47) };

    #[must_use]
    pub fn contains(self, time: Millis) -> bool {
        (self.since..self.until).contains(&time)
    }
}

/// A budget as it is stored in the replicated state. A scope has at most one budget for each combination of period and unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Budget {
    pub scope: String,
    pub period: Period,
    pub unit: Unit,
    /// The limit for each period. It is measured in `unit`, as are `spent`, `granted` and `wanted`.
    pub amount: u64,
    pub action: Action,
    pub time_zone: String,
    pub window: Window,
    /// The position of the Raft log entry that began the window. Grants that were issued before this entry are invalid.
    pub opened: StatePosition,
    pub spent: u64,
    /// The total that hosts have been granted from this budget and have not spent yet.
    pub granted: u64,
    /// The cost of the largest request that has had to wait because the rest of the budget was granted to other sessions.
    pub wanted: u64,
    /// The highest percentage for which a warning event was emitted in this window. It is set to 100 when the budget is fully
    /// spent, and also when a request is refused because it costs more than the budget has left.
    pub warned: u32,
    /// Set for a task's cost limit: how much one answer adds to `amount`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub increment: Option<u64>,
}

/// How much of one budget a host is allowed to spend without asking again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Allowance {
    pub unit: Unit,
    pub left: u64,
    /// The end of the budget's window.
    pub until: Millis,
    /// Whether the host should return the grant, because another session needs it.
    pub recalled: bool,
}

impl Budget {
    /// The key of the budget's row.
    #[must_use]
    pub fn key(&self) -> String {
        format!("budget\0{}\0{}\0{}", self.scope, self.period.as_str(), self.unit.as_str())
    }

    /// Returns this budget with nothing spent. `opened` is the log position of the reset. A new `opened` invalidates all existing
    /// grants, including the grants of hosts that have disconnected and will never return them.
    pub(crate) fn reset_at(self, opened: StatePosition) -> Self {
        Self { opened, spent: 0, granted: 0, wanted: 0, warned: 0, ..self }
    }

    pub(super) const fn unspent(&self) -> u64 {
        self.amount.saturating_sub(self.spent)
    }

    /// The amount that is neither spent nor granted.
    pub(super) const fn free(&self) -> u64 {
        self.unspent().saturating_sub(self.granted)
    }

    /// The amount to keep free for a waiting request. This is [`Self::wanted`], or 0 if that request costs more than is unspent.
    pub(super) const fn reserved_for_waiting(&self) -> u64 {
        if self.wanted <= self.unspent() { self.wanted } else { 0 }
    }

    /// Whether this budget issued `grant` in its current window.
    pub(super) fn has_issued(&self, grant: &Grant) -> bool {
        grant.opened == self.opened && grant.budget == self.key()
    }

    fn has_reached(&self, percent: u32) -> bool {
        u128::from(self.spent) * 100 >= u128::from(self.amount) * u128::from(percent)
    }

    /// Whether the budget is used up. That is the case if all of it is spent, or if at least 90 % is spent and a request has been
    /// refused (`warned` is then 100). The second case exists because requests rarely use a budget up to the last token.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.has_reached(if self.warned == 100 { 90 } else { 100 })
    }

    /// Whether the budget stops sessions, and has been spent or has refused a request since it was last raised or renewed.
    #[must_use]
    pub fn has_stopped_work(&self) -> bool {
        self.action == Action::Stop && self.warned == 100
    }

    /// Returns the warning events that are due, and records them in `warned`, so that each is returned only once per window.
    /// `request_refused` is true if a request has just been refused because it costs more than is unspent.
    pub(crate) fn take_due_warnings(&mut self, request_refused: bool) -> Vec<(EventKind, String)> {
        let mut events = Vec::new();
        for percent in WARNINGS {
            if self.warned < percent && self.has_reached(percent) {
                self.warned = percent;
                events.push((EventKind::BudgetWarned, format!("{percent} % of {self} is spent")));
            }
        }
        if self.warned < 100 && (request_refused || self.has_reached(100)) {
            self.warned = 100;
            events.push((EventKind::BudgetExhausted, format!("{self} covers no further request")));
        }
        events
    }

    /// Emits an event about a budget with this scope. If the scope names a project, the event is recorded for that project.
    pub(crate) fn emit_event(scope: &str, tx: &mut Tx<'_>, kind: EventKind, reason: &str) {
        let project = scope.strip_prefix("project:").or_else(|| scope.strip_prefix("file:"));
        match project.and_then(|name| name.parse().ok()) {
            Some(project) => tx.emit_project_event(kind, &project, reason),
            None => tx.emit_event(kind, reason),
        }
    }
}

/// Formats an amount with at least two decimals, and without rounding.
#[must_use]
pub fn format_dollars(micro_usd: u64) -> String {
    let fraction = format!("{:06}", micro_usd % 1_000_000);
    format!("${}.{:0<2}", micro_usd / 1_000_000, fraction.trim_end_matches('0'))
}

impl fmt::Display for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let amount = match self.unit {
            Unit::Tokens => format!("{} tokens", self.amount),
            Unit::MicroUsd => format_dollars(self.amount),
        };
        write!(f, "the {} budget of {amount} ({})", self.period.as_str(), self.scope)
    }
}

/// The scopes that a session is in, the widest first.
#[must_use]
pub fn session_scopes(project: &str, person: &Actor, session: Uuid) -> [String; 4] {
    format_scopes(project, &person_name(person), session)
}

/// The project that a scope belongs to.
#[must_use]
pub fn project_of_scope(state: &State, scope: &str) -> Option<ProjectName> {
    match scope.split_once(':')? {
        ("project" | "file", name) => name.parse().ok(),
        ("session", id) => {
            let id = id.parse().ok()?;
            state.session(id).or_else(|| bound_descendant(state, id)).map(|session| session.project.clone())
        }
        _ => None,
    }
}

/// The sessions that keep their ancestors' budgets in force, even after those ancestors are gone.
pub(crate) fn bound_descendants(state: &State) -> impl Iterator<Item = &SessionRecord> {
    let is_kept = !state.has_old_rule(OldRule::BudgetsEndWithParents);
    state.sessions().take_while(move |_| is_kept).filter(|session| !session.deleted)
}

/// A session that the budgets of `ancestor` still bind. This reads all sessions.
#[must_use]
pub fn bound_descendant(state: &State, ancestor: Uuid) -> Option<&SessionRecord> {
    bound_descendants(state).find(|session| session.spec.ancestors().contains(&ancestor))
}

/// The default time zone for a project's budgets. This is the project's own time zone, if it has one. The fallbacks are, in order:
/// the time zone of an existing budget of the project, the time zone of a global budget, and UTC.
#[must_use]
pub fn time_zone_of<'a>(state: &'a State, project: &ProjectName) -> &'a str {
    let project_zone =
        state.project(project).map(|project| &project.time_zone).filter(|zone| !zone.is_empty());
    let mut existing_budgets =
        budgets(state, Some(&format!("project:{project}"))).chain(budgets(state, Some(GLOBAL)));
    project_zone
        .or_else(|| existing_budgets.next().map(|budget| &budget.time_zone))
        .map_or("UTC", String::as_str)
}

/// Call this after a project's time zone has changed. It updates the budgets of the project and of its sessions: each budget that
/// has the `former` time zone gets the new one. The change takes effect when the budget's next period begins.
pub(crate) fn update_budget_time_zones(tx: &mut Tx<'_>, project: &ProjectName, former: &str) {
    let state = tx.state();
    let zone = time_zone_of(state, project);
    if zone == former {
        return;
    }
    let follows_project = |budget: &&Budget| {
        budget.time_zone == former && project_of_scope(state, &budget.scope).as_ref() == Some(project)
    };
    let updated: Vec<_> = budgets(state, None)
        .filter(follows_project)
        .map(|budget| Budget { time_zone: zone.into(), ..budget.clone() })
        .collect();
    updated.into_iter().for_each(|budget| tx.put(Spending::Budget(budget).into()));
}

fn format_scopes(project: &str, person: &str, session: Uuid) -> [String; 4] {
    [GLOBAL.into(), format!("project:{project}"), format!("user:{person}"), format!("session:{session}")]
}

pub(super) fn person_name(person: &Actor) -> String {
    match person {
        Actor::User(name) => name.to_string(),
        other => other.to_string(),
    }
}

impl Meter {
    /// The scopes that the meter's session is in, the widest first.
    #[must_use]
    pub fn scopes(&self) -> [String; 4] {
        format_scopes(&self.project, &self.person, self.session)
    }

    /// Every budget that counts this meter's spending. A session can start other sessions, so the meter's session can have
    /// ancestors. The budgets in the ancestors' `session:` scopes are included (`inherited_scopes`).
    pub(super) fn budgets<'a>(&self, state: &'a State) -> Vec<&'a Budget> {
        let runner = self.runner.and_then(|id| state.runner(id));
        let file_scope =
            runner.filter(|runner| runner.spec.has_file_budget()).map(|_| project_file_scope(&self.project));
        // The spec holds the settings of the launch. If the runner's record is gone, the session's copy of the spec is used.
        let spec = runner.map(|runner| &runner.spec).or_else(|| Some(&state.session(self.session)?.spec));
        let inherited = spec.into_iter().flat_map(|spec| spec.inherited_scopes());
        let all = self.scopes().into_iter().chain(file_scope).chain(inherited);
        all.flat_map(|scope| budgets(state, Some(&scope))).collect()
    }

    /// Whether the budget can delay or refuse this meter's requests.
    pub(super) fn is_subject_to(&self, state: &State, budget: &Budget) -> bool {
        let runner = self.runner.and_then(|id| state.runner(id));
        budget.action != Action::Warn && runner.is_none_or(|runner| runner.spec.exemption.is_empty())
    }

    /// How much the host is allowed to spend of each budget that limits this meter.
    #[must_use]
    pub fn allowances(&self, state: &State) -> Vec<Allowance> {
        let allowance = |budget: &Budget| {
            let left =
                self.grants.iter().find(|grant| budget.has_issued(grant)).map_or(0, |grant| grant.left);
            // The grants can add up to more than is unspent, if the budget was lowered or requests cost more than estimated.
            // Every host must then ask for a new grant.
            let overdrawn = budget.granted > budget.unspent();
            Allowance {
                unit: budget.unit,
                left: if overdrawn { 0 } else { left },
                until: budget.window.until,
                recalled: left > 0 && (overdrawn || budget.free() < budget.reserved_for_waiting()),
            }
        };
        self.budgets(state)
            .into_iter()
            .filter(|budget| self.is_subject_to(state, budget))
            .map(allowance)
            .collect()
    }
}

/// Finds a budget that keeps the runner's session parked: its action is [`Action::Park`], and it has less left than
/// `request_cost`, the cost of the session's next request.
pub(crate) fn blocking_budget<'a>(
    state: &'a State,
    runner: &RunnerRecord,
    request_cost: Cost,
) -> Option<&'a Budget> {
    let session = runner.spec.session.as_ref().filter(|_| request_cost != Cost::default())?;
    let scopes = session_scopes(runner.project.as_str(), &runner.created_by, session.id);
    let file_scope = runner.spec.has_file_budget().then(|| project_file_scope(runner.project.as_str()));
    let scopes = scopes.into_iter().chain(file_scope).chain(runner.spec.inherited_scopes());
    let mut all = scopes.flat_map(|scope| budgets(state, Some(&scope)));
    all.find(|budget| budget.action == Action::Park && budget.unit.measure(request_cost) > budget.unspent())
}

/// Whether a budget would refuse or delay the session's next request.
#[must_use]
pub fn is_spent(state: &State, session: &SessionRecord) -> bool {
    let (project, spec) = (session.project.as_str(), &session.spec);
    let file_scope = spec.has_file_budget().then(|| project_file_scope(project));
    let scopes = session_scopes(project, session.person(state), session.id);
    let scopes = scopes.into_iter().chain(file_scope).chain(spec.inherited_scopes());
    scopes.flat_map(|scope| budgets(state, Some(&scope))).any(|budget| {
        let is_used_up = budget.is_exhausted() || budget.has_stopped_work();
        budget.action != Action::Warn && is_used_up && budget.window.contains(state.now())
    })
}

/// Refuses to launch a coding agent if a budget would refuse its first request. With `no_queue`, the user does not want to wait,
/// so the launch is also refused if a budget would delay that request.
pub(crate) fn check_launch(
    tx: &Tx<'_>,
    person: &Actor,
    project: &ProjectName,
    spec: &RunnerSpec,
    no_queue: bool,
) -> Result<(), Rejected> {
    let mut spent = spent_budgets(tx.state(), person, project, spec).into_iter();
    match spent.find(|budget| budget.action == Action::Stop || no_queue) {
        Some(budget) => {
            let next = "`stratavore budget status` shows when it renews, `stratavore budget set` raises it";
            Err(Rejected::new(Code::BudgetExhausted, format!("{budget} is spent"), next))
        }
        None => Ok(()),
    }
}

/// The budgets that would refuse or delay the first request of a run with this `spec`.
pub(crate) fn spent_budgets<'a>(
    state: &'a State,
    person: &Actor,
    project: &ProjectName,
    spec: &RunnerSpec,
) -> Vec<&'a Budget> {
    // A plain command, whose `agent` is "command", might never send a request.
    let Some(session) =
        spec.session.as_ref().filter(|session| session.agent != "command" && spec.exemption.is_empty())
    else {
        return Vec::new();
    };
    if session.starts_without_model(state) {
        return Vec::new();
    }
    // The secret `CLAUDE_CODE_OAUTH_TOKEN` is the login of a Claude subscription. With a subscription, requests cost no dollars,
    // so only a token budget can refuse the launch.
    let might_have_subscription = || {
        let secrets = secret::variables_for_runner(state, person, project);
        let is_token = |name: &str| name.starts_with("CLAUDE_CODE_OAUTH_TOKEN");
        if state.has_old_rule(OldRule::SubscriptionByTokenOnly) {
            return secrets.keys().any(|name| is_token(name));
        }
        // Without any key, the login is the one that the program has stored on its host.
        let names = || secrets.keys().map(|name| &name[..]).chain(spec.env.iter().map(|(name, _)| &name[..]));
        let has_key = names().any(|name| name.contains("_API_KEY") || name.contains("_AUTH_TOKEN"))
            || secret::stored_for(state, person, project).any(|row| row.provider.is_some());
        names().any(is_token) || !has_key
    };
    let applies = |budget: &&Budget| {
        matches!(budget.action, Action::Stop | Action::Park)
            && budget.is_exhausted()
            && budget.window.contains(state.now())
            && (budget.unit == Unit::Tokens || !might_have_subscription())
    };
    let scopes = session_scopes(project.as_str(), person, session.id);
    // `spec.file` holds the settings that `.stratavore.yaml` has for this launch; a limit of 0 means no limit. The stored `file:`
    // budget dates from an earlier launch. It is ignored if the file now sets no limit. It is also ignored if the file sets a
    // higher limit, because this launch then raises the budget.
    let file_limit = spec.file.as_ref().map_or(0, |file| file.tokens_per_day);
    let file_budgets = budgets(state, Some(&project_file_scope(project.as_str())));
    let scopes = scopes.into_iter().chain(spec.inherited_scopes());
    let all = scopes.flat_map(|scope| budgets(state, Some(&scope)));
    all.chain(file_budgets.filter(|budget| (1..=budget.amount).contains(&file_limit)))
        .filter(applies)
        .collect()
}
