//! Implements `BudgetService`: budgets, the bill, the prices of AI models, and the rate limits of model providers.
//!
//! Most handlers first call `prepare_read`, which waits until this node's replicated state is up to date.

use std::collections::BTreeMap;

use stratavore_model::command::{ResetBudget, SetBudget, SetPrices};
use stratavore_model::spending::{self, Action, Budget, GLOBAL, Meter, Period, Unit};
use stratavore_model::{Actor, Command, Rejected, State, quota, session};
use stratavore_proto::v1::{self, ListBudgetsResponse, PriceList};

use crate::api::Api;
use crate::api::caller::{Administer, Authorized, Manage, Read};
use crate::convert;
use crate::error::ApiError;
use crate::prices;
use crate::spending::{bill, calendar};

impl Api {
    pub(crate) async fn set_budget(
        &self,
        caller: Authorized<Manage>,
        request: v1::SetBudgetRequest,
    ) -> Result<ListBudgetsResponse, ApiError> {
        self.prepare_read(None).await?;
        let period = parse_choice("period", &request.period, Period::parse)?.unwrap_or(Period::Daily);
        let unit = parse_choice("unit", &request.unit, Unit::parse)?.unwrap_or(Unit::Tokens);
        // What happens to the sessions when the budget is used up.
        let action = parse_choice("action", &request.action, Action::parse)?;
        let scopes = self.raft.read(|state| parse_scope_chain(state, &request.scope))?;
        let (scope, now) = (&scopes[0], self.raft.read(|state| self.current_time(state)));
        // If the request has no time zone, the first of these that exists is used: the zone of the budget that is being
        // replaced, the project's zone, the zone of another budget in this scope or an enclosing scope, and UTC.
        let time_zone = Some(request.time_zone).filter(|zone| !zone.is_empty()).unwrap_or_else(|| {
            self.raft.read(|state| {
                let mut replaced = spending::budgets(state, Some(scope))
                    .filter(|budget| (budget.period, budget.unit) == (period, unit));
                let project = spending::project_of_scope(state, scope).and_then(|name| state.project(&name));
                let project_zone = project.map(|project| &project.time_zone).filter(|zone| !zone.is_empty());
                let other_budget_zone =
                    || budgets_in_scopes(state, &scopes).first().map(|budget| &budget.time_zone);
                let zone = replaced
                    .next()
                    .map(|budget| &budget.time_zone)
                    .or(project_zone)
                    .or_else(other_budget_zone);
                zone.map_or("UTC", String::as_str).to_owned()
            })
        });
        let time_zone = crate::time_zone::canonical_name(&time_zone)?;
        let window = calendar::period_containing(period, &time_zone, now)?;
        let set_budget = SetBudget {
            scope: scope.clone(),
            period,
            unit,
            amount: request.amount,
            action,
            time_zone,
            window,
        };
        let command = Ok(Command::SetBudget(set_budget));
        self.propose_and_respond(&caller, &request.request_id, command, |state, _| {
            Some(list_response(state, Some(scope)))
        })
        .await
    }

    pub(crate) async fn reset_budget(
        &self,
        caller: Authorized<Manage>,
        request: v1::ResetBudgetRequest,
    ) -> Result<ListBudgetsResponse, ApiError> {
        self.prepare_read(None).await?;
        let scope = self.raft.read(|state| parse_scope_chain(state, &request.scope))?.swap_remove(0);
        let command = Ok(Command::ResetBudget(ResetBudget {
            scope: scope.clone(),
            period: parse_choice("period", &request.period, Period::parse)?,
            unit: parse_choice("unit", &request.unit, Unit::parse)?,
            remove: request.remove,
        }));
        self.propose_and_respond(&caller, &request.request_id, command, |state, _| {
            Some(list_response(state, Some(&scope)))
        })
        .await
    }

    pub(crate) async fn list_budgets(
        &self,
        caller: Authorized<Read>,
        request: v1::ListBudgetsRequest,
    ) -> Result<ListBudgetsResponse, ApiError> {
        self.prepare_read(None).await?;
        self.raft.read(|state| {
            let scopes = parse_scope_chain(state, &request.scope)?;
            require_visible(&caller, state, &scopes[0])?;
            // With `explain`, the response also includes the budgets of the enclosing scopes, and the sessions that use the
            // budgets.
            let mut found: Vec<_> = match (request.scope.is_empty(), request.explain) {
                (true, _) => spending::budgets(state, None).collect(),
                (false, true) => budgets_in_scopes(state, &scopes),
                (false, false) => budgets_in_scopes(state, &scopes[..1]),
            };
            found.retain(|budget| require_visible(&caller, state, &budget.scope).is_ok());
            let by_key: BTreeMap<_, _> = found.iter().map(|budget| (budget.key(), *budget)).collect();
            let meters = spending::meters(state, None).take_while(|_| request.explain);
            let meters = meters.filter(|meter| caller.is_allowed_in_project_named(state, &meter.project));
            let sessions =
                meters.filter_map(|meter| describe_session(state, meter, &by_key, &scopes[0])).collect();
            Ok(ListBudgetsResponse {
                budgets: found.into_iter().map(convert::spending::budget_to_proto).collect(),
                sessions,
            })
        })
    }

    pub(crate) async fn get_bill(
        &self,
        caller: Authorized<Read>,
        request: v1::GetBillRequest,
    ) -> Result<v1::GetBillResponse, ApiError> {
        self.prepare_read(None).await?;
        let bill_input = bill::copy_charges(&self.raft, &request, |state, project| {
            caller.is_allowed_in_project_named(state, project)
        });
        Ok(bill::summarize(bill_input, &request)?)
    }

    pub(crate) async fn set_prices(
        &self,
        caller: Authorized<Administer>,
        request: v1::SetPricesRequest,
    ) -> Result<PriceList, ApiError> {
        self.prepare_read(None).await?;
        let change = match (request.is_public, request.add) {
            (true, _) if request.overwrite => prices::Change::Overwrite,
            (true, _) => prices::Change::Import,
            (false, true) => prices::Change::Add,
            (false, false) => prices::Change::Replace,
        };
        let stored = self.raft.read(|state| spending::prices(state).map(String::from));
        let (text, list) = change.apply(stored.as_deref(), &request.text)?;
        if request.dry_run {
            return Ok(list);
        }
        let command = Command::SetPrices(SetPrices { date: list.date.clone(), text });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| Some(list)).await
    }

    pub(crate) async fn get_prices(
        &self,
        _: Authorized<Read>,
        _: v1::GetPricesRequest,
    ) -> Result<PriceList, ApiError> {
        self.prepare_read(None).await?;
        Ok(self.raft.read(prices::current)?.list.clone())
    }

    /// Lists the accounts at model providers, each with its rate limits and the sessions that use it.
    pub(crate) async fn list_limits(
        &self,
        caller: Authorized<Read>,
        _: v1::ListLimitsRequest,
    ) -> Result<v1::ListLimitsResponse, ApiError> {
        self.prepare_read(None).await?;
        let accounts = self.raft.read(|state| {
            let (now, mut accounts) = (self.current_time(state), BTreeMap::<&str, v1::Account>::new());
            for limit in spending::stored_limits(state, None) {
                accounts
                    .entry(&limit.account)
                    .or_default()
                    .limits
                    .push(convert::spending::limit_to_proto(limit, now));
            }
            for meter in spending::meters(state, None).filter(|meter| {
                meter.is_live(state) && caller.is_allowed_in_project_named(state, &meter.project)
            }) {
                accounts.entry(&meter.account).or_default().sessions.push(session_name(state, meter));
            }
            accounts.into_iter().map(|(name, account)| v1::Account { name: name.into(), ..account }).collect()
        });
        Ok(v1::ListLimitsResponse { accounts })
    }
}

/// Checks that the caller is allowed to see the budgets of a scope. Every user can see the global budgets and the budgets of
/// their own `user:` scope, because both limit all of that user's sessions. Other scopes require read permission in the scope's
/// project, or in all projects if the scope has no project.
fn require_visible(caller: &Authorized<Read>, state: &State, scope: &str) -> Result<(), Rejected> {
    let is_callers_scope =
        matches!(caller.actor(), Actor::User(name) if scope.strip_prefix("user:") == Some(name.as_str()));
    if scope == GLOBAL || is_callers_scope {
        return Ok(());
    }
    caller.require_permission(state, spending::project_of_scope(state, scope).as_ref())
}

/// Parses `text`, the value of the request field named `field`. Returns `None` if `text` is empty.
fn parse_choice<T>(field: &str, text: &str, parse: fn(&str) -> Option<T>) -> Result<Option<T>, Rejected> {
    let unknown = || {
        Rejected::bad_argument(
            field,
            format!("a budget has no such {field}"),
            "run `stratavore help budget set`",
        )
    };
    (!text.is_empty()).then(|| parse(text).ok_or_else(unknown)).transpose()
}

/// Parses a scope, and returns it followed by all the scopes that enclose it. For example, `global` encloses `project:NAME`.
fn parse_scope_chain(state: &State, text: &str) -> Result<Vec<String>, Rejected> {
    match text.split_once(':') {
        None if text.is_empty() || text == GLOBAL => Ok(vec![GLOBAL.into()]),
        Some(("project" | "file" | "user", _)) => Ok(vec![text.into(), GLOBAL.into()]),
        // `runner:ID` selects that runner's session.
        Some(("session" | "runner", name)) => {
            let session = match session::resolve(state, name) {
                Ok(session) => session,
                Err(refusal) => return scopes_of_deleted_parent(state, name).ok_or(refusal),
            };
            // The spending counts for the person who launched the session's current runner. If the session has no runner, the
            // session's creator is used.
            let person =
                session.owning_runner(state).map_or(&session.created_by, |runner| &runner.created_by);
            let [global, project, person, session_scope] =
                spending::session_scopes(session.project.as_str(), person, session.id);
            // A `file:` scope holds the budget that is defined in the project's settings file. The inherited scopes are the
            // `session:` scopes of the sessions that started this session, directly or indirectly.
            let file =
                session.spec.has_file_budget().then(|| quota::project_file_scope(session.project.as_str()));
            Ok([session_scope, project, person, global]
                .into_iter()
                .chain(file)
                .chain(session.spec.inherited_scopes())
                .collect())
        }
        _ => Err(Rejected::bad_argument(
            "scope",
            "there is no such kind of scope",
            "use global, project:NAME, user:NAME or session:NAME",
        )),
    }
}

/// The scope chain of a session that is gone, while its budgets still bind sessions that it has started.
fn scopes_of_deleted_parent(state: &State, id: &str) -> Option<Vec<String>> {
    let id: uuid::Uuid = id.parse().ok()?;
    let project = &spending::bound_descendant(state, id)?.project;
    Some(vec![format!("session:{id}"), format!("project:{project}"), GLOBAL.into()])
}

fn budgets_in_scopes<'a>(state: &'a State, scopes: &[String]) -> Vec<&'a Budget> {
    scopes.iter().flat_map(|scope| spending::budgets(state, Some(scope))).collect()
}

fn list_response(state: &State, scope: Option<&str>) -> ListBudgetsResponse {
    ListBudgetsResponse {
        budgets: spending::budgets(state, scope).map(convert::spending::budget_to_proto).collect(),
        sessions: Vec::new(),
    }
}

fn session_name(state: &State, meter: &Meter) -> String {
    state.session(meter.session).map_or_else(|| meter.session.to_string(), |session| session.name.to_string())
}

/// Returns a description of the meter's session if the session holds a grant from one of `budgets`, or if it belongs to `scope`
/// and is waiting because it was refused a grant. Otherwise returns `None`. Despite its name, a `BudgetUser` describes a session,
/// not a person.
fn describe_session(
    state: &State,
    meter: &Meter,
    budgets: &BTreeMap<String, &Budget>,
    scope: &str,
) -> Option<v1::BudgetUser> {
    let largest_grant = |unit| {
        // `opened` identifies a budget's period by the Raft log position at which the period began. A grant is valid only in the
        // period in which it was made.
        let is_current = |grant: &&spending::Grant| {
            let budget = budgets.get(&grant.budget);
            budget.is_some_and(|budget| budget.unit == unit && budget.opened == grant.opened)
        };
        meter.grants.iter().filter(is_current).map(|grant| grant.left).max().unwrap_or(0)
    };
    let granted = v1::Cost { tokens: largest_grant(Unit::Tokens), micro_usd: largest_grant(Unit::MicroUsd) };
    let is_waiting = !meter.refusal.is_empty()
        && meter.is_live(state)
        && meter.scopes().iter().any(|meter_scope| meter_scope == scope);
    (is_waiting || granted != v1::Cost::default()).then(|| v1::BudgetUser {
        session: session_name(state, meter),
        host: state.host(meter.host).map(|host| host.name.to_string()).unwrap_or_default(),
        granted: Some(granted),
        refusal: meter.refusal.clone(),
    })
}
