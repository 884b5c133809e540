//! A budget: a limit on the tokens or dollars that sessions spend in a period. This file has its row and finds the budgets that apply to a
//! session.
//!
//! A budget's scope names whose spending it counts, such as `global` or `project:NAME`. Its window is the current period. A grant is a part
//! of a budget that a host may spend without asking again. A meter is the row with the usage and grants of one epoch (one start) of a
//! session. A parked session has released its host, and resumes later. An operator can exempt a runner from quotas and budgets. Its `god`
//! field then holds the reason, and is otherwise empty.

use std::fmt;

use serde::Serialize;
use uuid::Uuid;

use super::{Cost, Grant, Meter, Spending, budgets};
use crate::event::EventKind;
use crate::id::{Epoch, ProjectName};
use crate::identity::Actor;
use crate::quota::file_scope;
use crate::reply::{Code, Rejected};
use crate::runner::{RunnerRecord, RunnerSpec};
use crate::secret;
use crate::state::State;
use crate::time::Millis;
use crate::tx::Tx;

/// The scope of all sessions. The others are `project:NAME`, `file:PROJECT`, `user:NAME` and `session:ID`. The `file:` scope holds
/// the budget that the project's `.stratavore.yaml` sets.
pub const GLOBAL: &str = "global";
/// The largest budget: a billion dollars in millionths. All JSON parsers represent this number exactly.
pub(crate) const AMOUNT_MAX: u64 = 1_000_000_000_000_000;
/// The percentages of a budget at which a warning event is emitted.
const WARNINGS: [u32; 2] = [75, 90];

/// Defines enums whose variants convert to and from fixed words.
macro_rules! words {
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
                [$(Self::$variant),*].into_iter().find(|one| one.as_str() == word)
            }
        })*
    };
}

words! {
    /// How often a budget resets.
    Period { Hourly "hourly", Daily "daily", Weekly "weekly", Monthly "monthly", Total "total" }
    /// What a budget counts.
    Unit { Tokens "tokens", MicroUsd "micro_usd" }
    /// What becomes of a request that a budget does not cover.
    Action { Park "park", Stop "stop", Warn "warn" }
}

impl Unit {
    pub(super) const fn of(self, cost: Cost) -> u64 {
        match self {
            Self::Tokens => cost.tokens,
            Self::MicroUsd => cost.micro_usd,
        }
    }
}

/// The start and end of one period, as a node has computed them.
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

/// The row of a budget. A scope has at most one for each period and unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Budget {
    pub scope: String,
    pub period: Period,
    pub unit: Unit,
    /// The limit per period. It is in `unit`, like the other amounts.
    pub amount: u64,
    pub action: Action,
    pub time_zone: String,
    pub window: Window,
    /// The position of the log entry that began the window. Grants from before it are invalid.
    pub opened: Epoch,
    pub spent: u64,
    /// The sum of what is left of its grants.
    pub granted: u64,
    /// The cost of the largest request that has had to wait for other sessions to return their grants.
    pub wanted: u64,
    /// The highest percentage that an event has warned of. It is also 100 once a request did not fit in the remainder.
    pub warned: u32,
}

/// What a host may spend of one budget without asking again.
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

    /// With nothing spent and its grants invalidated, including those of hosts that never came back.
    pub(crate) fn zeroed(self, opened: Epoch) -> Self {
        Self { opened, spent: 0, granted: 0, wanted: 0, warned: 0, ..self }
    }

    pub(super) const fn unspent(&self) -> u64 {
        self.amount.saturating_sub(self.spent)
    }

    /// The amount that is neither spent nor granted.
    pub(super) const fn free(&self) -> u64 {
        self.unspent().saturating_sub(self.granted)
    }

    /// The amount to keep free for a waiting request: [`Self::wanted`], or 0 if even all unspent funds would not cover it.
    pub(super) const fn awaited(&self) -> u64 {
        if self.wanted <= self.unspent() { self.wanted } else { 0 }
    }

    /// Whether the grant is from this budget's current window.
    pub(super) fn issued(&self, grant: &Grant) -> bool {
        grant.opened == self.opened && grant.budget == self.key()
    }

    fn has_reached(&self, percent: u32) -> bool {
        u128::from(self.spent) * 100 >= u128::from(self.amount) * u128::from(percent)
    }

    /// Whether the budget is used up. Requests never spend the very last token, so 90 % is enough once a request has been refused.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.has_reached(if self.warned == 100 { 90 } else { 100 })
    }

    /// Returns the warning events that are due, each once per window. `request_refused` says that a request costs more than is unspent.
    pub(crate) fn warnings(&mut self, request_refused: bool) -> Vec<(EventKind, String)> {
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

    /// Emits an event about a budget. It belongs to a project if the scope names one.
    pub(crate) fn event(scope: &str, tx: &mut Tx<'_>, kind: EventKind, reason: &str) {
        let project = scope.strip_prefix("project:").or_else(|| scope.strip_prefix("file:"));
        match project.and_then(|name| name.parse().ok()) {
            Some(project) => tx.project_event(kind, &project, reason),
            None => tx.event(kind, reason),
        }
    }
}

impl fmt::Display for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let amount = match self.unit {
            Unit::Tokens => format!("{} tokens", self.amount),
            Unit::MicroUsd => {
                let fraction = format!("{:06}", self.amount % 1_000_000);
                format!("${}.{:0<2}", self.amount / 1_000_000, fraction.trim_end_matches('0'))
            }
        };
        write!(f, "the {} budget of {amount} ({})", self.period.as_str(), self.scope)
    }
}

/// The scopes that a session is in, the widest first.
#[must_use]
pub fn scopes(project: &str, person: &Actor, session: Uuid) -> [String; 4] {
    scopes_of(project, &name_of(person), session)
}

/// The project that a scope belongs to.
#[must_use]
pub fn project_of(state: &State, scope: &str) -> Option<ProjectName> {
    match scope.split_once(':')? {
        ("project" | "file", name) => name.parse().ok(),
        ("session", id) => state.session(id.parse().ok()?).map(|session| session.project.clone()),
        _ => None,
    }
}

/// The default zone of a project's budgets: the project's own, else that of its other budgets, else that of the global ones.
#[must_use]
pub fn time_zone_of<'a>(state: &'a State, project: &ProjectName) -> &'a str {
    let own = state.project(project).map(|project| &project.time_zone).filter(|zone| !zone.is_empty());
    let mut others = budgets(state, Some(&format!("project:{project}"))).chain(budgets(state, Some(GLOBAL)));
    own.or_else(|| others.next().map(|budget| &budget.time_zone)).map_or("UTC", String::as_str)
}

/// After a project's time zone has changed, moves the budgets of the project and its sessions from the `former` zone to the new one. This
/// takes effect with their next period.
pub(crate) fn update_budget_time_zones(tx: &mut Tx<'_>, project: &ProjectName, former: &str) {
    let state = tx.state();
    let zone = time_zone_of(state, project);
    if zone == former {
        return;
    }
    let follows_project = |budget: &&Budget| {
        budget.time_zone == former && project_of(state, &budget.scope).as_ref() == Some(project)
    };
    let moved: Vec<_> = budgets(state, None)
        .filter(follows_project)
        .map(|budget| Budget { time_zone: zone.into(), ..budget.clone() })
        .collect();
    moved.into_iter().for_each(|budget| tx.put(Spending::Budget(budget).into()));
}

fn scopes_of(project: &str, person: &str, session: Uuid) -> [String; 4] {
    [GLOBAL.into(), format!("project:{project}"), format!("user:{person}"), format!("session:{session}")]
}

pub(super) fn name_of(person: &Actor) -> String {
    match person {
        Actor::User(name) => name.to_string(),
        other => other.to_string(),
    }
}

impl Meter {
    /// The scopes that the meter's session is in, the widest first.
    #[must_use]
    pub fn scopes(&self) -> [String; 4] {
        scopes_of(&self.project, &self.person, self.session)
    }

    /// Every budget that counts this meter's spending. A session inherits the `session:` scopes of its ancestors.
    pub(super) fn budgets<'a>(&self, state: &'a State) -> Vec<&'a Budget> {
        let runner = self.runner.and_then(|id| state.runner(id));
        let file = runner.filter(|runner| runner.spec.has_file_budget()).map(|_| file_scope(&self.project));
        let spec = runner.map(|runner| &runner.spec).or_else(|| Some(&state.session(self.session)?.spec));
        let inherited = spec.into_iter().flat_map(|spec| spec.inherited_scopes());
        let all = self.scopes().into_iter().chain(file).chain(inherited);
        all.flat_map(|scope| budgets(state, Some(&scope))).collect()
    }

    /// Whether the budget can delay or refuse this meter's requests.
    pub(super) fn is_subject_to(&self, state: &State, budget: &Budget) -> bool {
        let runner = self.runner.and_then(|id| state.runner(id));
        budget.action != Action::Warn && runner.is_none_or(|runner| runner.spec.god.is_empty())
    }

    /// What the host may spend of each budget that limits this meter.
    #[must_use]
    pub fn allowances(&self, state: &State) -> Vec<Allowance> {
        let allowance = |budget: &Budget| {
            let left = self.grants.iter().find(|grant| budget.issued(grant)).map_or(0, |grant| grant.left);
            // More is granted than is left, because the budget was lowered or responses cost more than estimated. All hosts must then ask
            // again.
            let overdrawn = budget.granted > budget.unspent();
            Allowance {
                unit: budget.unit,
                left: if overdrawn { 0 } else { left },
                until: budget.window.until,
                recalled: left > 0 && (overdrawn || budget.free() < budget.awaited()),
            }
        };
        self.budgets(state)
            .into_iter()
            .filter(|budget| self.is_subject_to(state, budget))
            .map(allowance)
            .collect()
    }
}

/// A budget that parks the runner's session, and has less left than the request costs.
pub(crate) fn blocking_budget<'a>(
    state: &'a State,
    runner: &RunnerRecord,
    request: Cost,
) -> Option<&'a Budget> {
    let session = runner.spec.session.as_ref().filter(|_| request != Cost::default())?;
    let scopes = scopes(runner.project.as_str(), &runner.created_by, session.id);
    let file = runner.spec.has_file_budget().then(|| file_scope(runner.project.as_str()));
    let scopes = scopes.into_iter().chain(file).chain(runner.spec.inherited_scopes());
    let mut all = scopes.flat_map(|scope| budgets(state, Some(&scope)));
    all.find(|budget| budget.action == Action::Park && budget.unit.of(request) > budget.unspent())
}

/// Refuses to launch an agent program if a budget would refuse its first request or, with `no_queue`, delay it.
pub(crate) fn check_launch(
    tx: &Tx<'_>,
    person: &Actor,
    project: &ProjectName,
    spec: &RunnerSpec,
    no_queue: bool,
) -> Result<(), Rejected> {
    let Some(session) =
        spec.session.as_ref().filter(|session| session.agent != "command" && spec.god.is_empty())
    else {
        return Ok(());
    };
    // With a subscription, requests cost no dollars, so only a budget of tokens can refuse the launch.
    let may_have_subscription = || {
        let secrets = secret::variables(tx.state(), person, project);
        secrets.keys().any(|name| name.starts_with("CLAUDE_CODE_OAUTH_TOKEN"))
    };
    let refuses = |budget: &&Budget| {
        (budget.action == Action::Stop || (no_queue && budget.action == Action::Park))
            && budget.is_exhausted()
            && budget.window.contains(tx.now())
            && (budget.unit == Unit::Tokens || !may_have_subscription())
    };
    let scopes = scopes(project.as_str(), person, session.id);
    // Ignore the budget from `.stratavore.yaml` if that file now has a higher limit, because this launch then raises the budget.
    let file_limit = spec.file.as_ref().map_or(0, |file| file.tokens_per_day);
    let file = budgets(tx.state(), Some(&file_scope(project.as_str())));
    let scopes = scopes.into_iter().chain(spec.inherited_scopes());
    let all = scopes.flat_map(|scope| budgets(tx.state(), Some(&scope)));
    all.chain(file.filter(|budget| (1..=budget.amount).contains(&file_limit))).find(refuses).map_or(
        Ok(()),
        |budget| {
            let next = "`stratavore budget status` shows when it renews, `stratavore budget set` raises it";
            Err(Rejected::new(Code::BudgetExhausted, format!("{budget} is spent"), next))
        },
    )
}
