//! `BudgetService`: budgets, the bill, model prices, and the rate limits of model providers. A budget limits the tokens or dollars that
//! are spent in a period within a scope, such as `global`, `project:NAME`, `user:NAME` or `session:NAME`. A meter records what one start
//! of a session has spent, and holds its grants: the parts of budgets that its host may spend without asking.
//!
//! `prepare_read` waits until this node is up to date. `if_finalized` refuses a command while the cluster version is too old for it.

use std::collections::BTreeMap;

use stratavore_model::command::{ResetBudget, SetBudget, SetPrices};
use stratavore_model::spending::{self, Action, Budget, GLOBAL, Meter, Period, Unit};
use stratavore_model::{Actor, Command, Rejected, State, quota, session};
use stratavore_proto::v1::{self, ListBudgetsResponse, PriceList};

use crate::api::Api;
use crate::api::caller::{Administer, Authorized, Manage, Read};
use crate::api::error::ApiError;
use crate::convert;
use crate::spending::{bill, calendar, prices};

impl Api {
    pub(crate) async fn set_budget(
        &self,
        who: Authorized<Manage>,
        request: v1::SetBudgetRequest,
    ) -> Result<ListBudgetsResponse, ApiError> {
        self.prepare_read(None).await?;
        let period = parse_choice("period", &request.period, Period::parse)?.unwrap_or(Period::Daily);
        let unit = parse_choice("unit", &request.unit, Unit::parse)?.unwrap_or(Unit::Tokens);
        let action = parse_choice("action", &request.action, Action::parse)?;
        let scopes = self.raft.read(|state| scopes(state, &request.scope))?;
        let (scope, now) = (&scopes[0], self.raft.read(|state| self.time(state)));
        // The default time zone is that of the budget that is being replaced, else the project's, else that of another budget in this
        // scope or a wider one, else UTC.
        let time_zone = Some(request.time_zone).filter(|zone| !zone.is_empty()).unwrap_or_else(|| {
            self.raft.read(|state| {
                let mut same_kind = spending::budgets(state, Some(scope))
                    .filter(|budget| (budget.period, budget.unit) == (period, unit));
                let project = spending::project_of(state, scope).and_then(|name| state.project(&name));
                let of_project = project.map(|project| &project.time_zone).filter(|zone| !zone.is_empty());
                let of_others = || budgets(state, &scopes).first().map(|budget| &budget.time_zone);
                let zone = same_kind.next().map(|budget| &budget.time_zone).or(of_project).or_else(of_others);
                zone.map_or("UTC", String::as_str).to_owned()
            })
        });
        let time_zone = crate::time_zone::canonical_name(&time_zone)?;
        let window = calendar::window(period, &time_zone, now)?;
        let set = SetBudget {
            scope: scope.clone(),
            period,
            unit,
            amount: request.amount,
            action,
            time_zone,
            window,
        };
        let command = self.if_finalized(Command::SetBudget(set));
        self.mutate(&who, &request.request_id, command, |state, _| Some(list_response(state, Some(scope))))
            .await
    }

    pub(crate) async fn reset_budget(
        &self,
        who: Authorized<Manage>,
        request: v1::ResetBudgetRequest,
    ) -> Result<ListBudgetsResponse, ApiError> {
        self.prepare_read(None).await?;
        let scope = self.raft.read(|state| scopes(state, &request.scope))?.swap_remove(0);
        let command = self.if_finalized(Command::ResetBudget(ResetBudget {
            scope: scope.clone(),
            period: parse_choice("period", &request.period, Period::parse)?,
            unit: parse_choice("unit", &request.unit, Unit::parse)?,
            remove: request.remove,
        }));
        self.mutate(&who, &request.request_id, command, |state, _| Some(list_response(state, Some(&scope))))
            .await
    }

    pub(crate) async fn list_budgets(
        &self,
        who: Authorized<Read>,
        request: v1::ListBudgetsRequest,
    ) -> Result<ListBudgetsResponse, ApiError> {
        self.prepare_read(None).await?;
        self.raft.read(|state| {
            let scopes = scopes(state, &request.scope)?;
            require_visible(&who, state, &scopes[0])?;
            // `explain` also asks for the budgets of the wider scopes, and for the sessions that use the budgets.
            let mut found: Vec<_> = match (request.scope.is_empty(), request.explain) {
                (true, _) => spending::budgets(state, None).collect(),
                (false, true) => budgets(state, &scopes),
                (false, false) => budgets(state, &scopes[..1]),
            };
            found.retain(|budget| require_visible(&who, state, &budget.scope).is_ok());
            let by_key: BTreeMap<_, _> = found.iter().map(|budget| (budget.key(), *budget)).collect();
            let meters = spending::meters(state, None).take_while(|_| request.explain);
            let meters = meters.filter(|meter| who.may_in_project(state, &meter.project));
            let sessions =
                meters.filter_map(|meter| budget_user(state, meter, &by_key, &scopes[0])).collect();
            Ok(ListBudgetsResponse {
                budgets: found.into_iter().map(convert::spending::budget).collect(),
                sessions,
            })
        })
    }

    pub(crate) async fn get_bill(
        &self,
        who: Authorized<Read>,
        request: v1::GetBillRequest,
    ) -> Result<v1::GetBillResponse, ApiError> {
        self.prepare_read(None).await?;
        let extract = self
            .raft
            .read(|state| bill::extract(state, &request, |project| who.may_in_project(state, project)));
        Ok(bill::summarize(extract, &request)?)
    }

    pub(crate) async fn set_prices(
        &self,
        who: Authorized<Administer>,
        request: v1::SetPricesRequest,
    ) -> Result<PriceList, ApiError> {
        let list = prices::parse(&request.text)?;
        let command = Command::SetPrices(SetPrices { date: list.date.clone(), text: request.text });
        self.mutate(&who, &request.request_id, self.if_finalized(command), |_, _| Some(list)).await
    }

    pub(crate) async fn get_prices(
        &self,
        _: Authorized<Read>,
        _: v1::GetPricesRequest,
    ) -> Result<PriceList, ApiError> {
        self.prepare_read(None).await?;
        Ok(prices::parse(&self.raft.read(prices::text))?)
    }

    /// Lists the accounts at model providers, each with its rate limits and the sessions that use it.
    pub(crate) async fn list_limits(
        &self,
        who: Authorized<Read>,
        _: v1::ListLimitsRequest,
    ) -> Result<v1::ListLimitsResponse, ApiError> {
        self.prepare_read(None).await?;
        let accounts = self.raft.read(|state| {
            let (now, mut accounts) = (self.time(state), BTreeMap::<&str, v1::Account>::new());
            for limit in spending::limits(state, None) {
                accounts.entry(&limit.account).or_default().limits.push(convert::spending::limit(limit, now));
            }
            for meter in spending::meters(state, None)
                .filter(|meter| meter.is_live(state) && who.may_in_project(state, &meter.project))
            {
                accounts.entry(&meter.account).or_default().sessions.push(session_name(state, meter));
            }
            accounts.into_iter().map(|(name, account)| v1::Account { name: name.into(), ..account }).collect()
        });
        Ok(v1::ListLimitsResponse { accounts })
    }
}

/// Checks that the caller may see the budgets of a scope. Everybody may see the global budgets and their own, since those limit all their
/// sessions.
fn require_visible(who: &Authorized<Read>, state: &State, scope: &str) -> Result<(), Rejected> {
    let is_own =
        matches!(who.actor(), Actor::User(name) if scope.strip_prefix("user:") == Some(name.as_str()));
    if scope == GLOBAL || is_own {
        return Ok(());
    }
    who.require(state, spending::project_of(state, scope).as_ref())
}

/// Parses the request field `field`. An empty text gives `None`.
fn parse_choice<T>(field: &str, text: &str, parse: fn(&str) -> Option<T>) -> Result<Option<T>, Rejected> {
    let unknown = || {
        Rejected::bad_argument(field, format!("a budget has no such {field}"), "stratavore help budget set")
    };
    (!text.is_empty()).then(|| parse(text).ok_or_else(unknown)).transpose()
}

/// Parses a scope, and returns it followed by all scopes that contain it.
fn scopes(state: &State, text: &str) -> Result<Vec<String>, Rejected> {
    match text.split_once(':') {
        None if text.is_empty() || text == GLOBAL => Ok(vec![GLOBAL.into()]),
        Some(("project" | "file" | "user", _)) => Ok(vec![text.into(), GLOBAL.into()]),
        Some(("session" | "runner", name)) => {
            let session = session::resolve(state, name)?;
            let person = session.owner(state).map_or(&session.created_by, |owner| &owner.created_by);
            let [global, project, person, own] =
                spending::scopes(session.project.as_str(), person, session.id);
            // A `file:` scope holds the budget that the project's settings file sets. The inherited scopes are those of the session's
            // ancestors.
            let file = session.spec.has_file_budget().then(|| quota::file_scope(session.project.as_str()));
            Ok([own, project, person, global]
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

fn budgets<'a>(state: &'a State, scopes: &[String]) -> Vec<&'a Budget> {
    scopes.iter().flat_map(|scope| spending::budgets(state, Some(scope))).collect()
}

fn list_response(state: &State, scope: Option<&str>) -> ListBudgetsResponse {
    ListBudgetsResponse {
        budgets: spending::budgets(state, scope).map(convert::spending::budget).collect(),
        sessions: Vec::new(),
    }
}

fn session_name(state: &State, meter: &Meter) -> String {
    state.session(meter.session).map_or_else(|| meter.session.to_string(), |session| session.name.to_string())
}

/// Describes the meter's session if it holds a grant from one of `budgets`, or if it belongs to `scope` and waits because it was refused
/// a grant.
fn budget_user(
    state: &State,
    meter: &Meter,
    budgets: &BTreeMap<String, &Budget>,
    scope: &str,
) -> Option<v1::BudgetUser> {
    let largest_grant = |unit| {
        // `opened` identifies a period of the budget. A grant from an earlier period is invalid.
        let is_current = |grant: &&spending::Grant| {
            let budget = budgets.get(&grant.budget);
            budget.is_some_and(|budget| budget.unit == unit && budget.opened == grant.opened)
        };
        meter.grants.iter().filter(is_current).map(|grant| grant.left).max().unwrap_or(0)
    };
    let granted = v1::Cost { tokens: largest_grant(Unit::Tokens), micro_usd: largest_grant(Unit::MicroUsd) };
    let waits =
        !meter.refusal.is_empty() && meter.is_live(state) && meter.scopes().iter().any(|own| own == scope);
    (waits || granted != v1::Cost::default()).then(|| v1::BudgetUser {
        session: session_name(state, meter),
        host: state.host(meter.host).map(|host| host.name.to_string()).unwrap_or_default(),
        granted: Some(granted),
        refusal: meter.refusal.clone(),
    })
}
