//! Hosts report how many model tokens they have used. This module computes a report's effects: charges, new grants, warnings, and
//! runners to stop. It does not change the replicated state, so a node can also use it to skip reports that would change nothing.
//!
//! A budget's `action` says what happens when it runs out: `Stop`, `Park` or `Warn`. A budget is *enforced* unless it only warns.
//! The proxy counts a runner's usage in a file, a *ledger*. The host reports the running totals of each ledger.
//! - A *meter* is the row of the replicated state that holds the usage and the grants of one epoch of a session.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::budget::person_name;
use super::{
    Action, Budget, Charge, Cost, Grant, Item, Limit, LimitWindow, METER_RETENTION_MS, Meter, Reading,
    SHARED_RATE_LIMIT_MS, Spending, Usage, find_meter, stored_limits,
};
use crate::event::EventKind;
use crate::id::{Epoch, HostId, RunnerId};
use crate::migration::OldRule;
use crate::state::State;
use crate::time::{DAY_MS, Millis};

/// A grant is the amount that the host needs now, plus a margin. The margin is `1 / GRANT_DIVISOR` of what the budget has
/// available beyond that need. The margin lets the session keep working through an outage of the cluster, and still leaves most
/// of the budget for other sessions.
const GRANT_DIVISOR: u64 = 16;
/// The maximum number of totals (`readings`) that a meter stores. A meter that is full gets no further grants.
const READINGS_MAX: usize = 1024;
/// The maximum number of provider rate limits that are accepted from one report. It is also the maximum number of time windows
/// (such as five hours or one week) in one rate limit.
const LIMITS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 128;

/// A ledger's running total for one model and one provider account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Total {
    /// The ledger, the model and account (the *item*), and the usage so far.
    pub reading: Reading,
    /// The age of the newest model request in this total. The host sends an age rather than a time, because its clock might be
    /// wrong.
    pub age_ms: u64,
}

/// A host's request for new grants. It also gives back the current grants, which the host has stopped using.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GrantRequest {
    /// The meter's revision, as the host knows it. The revision rises whenever the grants are replaced, and a request with
    /// another revision is ignored.
    pub revision: u64,
    /// The maximum cost of the model requests that are in flight.
    pub running: Cost,
    /// The estimated cost of the model request that is waiting for a grant, or zero if none is waiting.
    pub next: Cost,
}

/// A host's report on the usage of one epoch of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageReport {
    pub session: Uuid,
    pub epoch: Epoch,
    /// The session's project. It is used only if the cluster does not know the session, which can happen after a restore
    /// from a backup.
    pub project: String,
    /// The session's account at the model provider.
    pub account: String,
    pub totals: Vec<Total>,
    /// Whether the coding agent bypasses the proxy. The host then reads the totals from the conversation's transcript after
    /// each reply, and cannot hold model requests back.
    pub unproxied: bool,
    /// Set if the host wants new grants.
    pub ask: Option<GrantRequest>,
    /// The rate limits that the model provider has reported to the host.
    pub limits: Vec<Limit>,
    /// Whether the coding agent and all its model requests have ended.
    pub closed: bool,
    /// Set for a command that is no session. `session` is then an id that the host has made up.
    pub payer: Option<Payer>,
}

/// Whom a plain command or an `exec` is charged to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Payer {
    pub person: String,
    /// `None` for an `exec`.
    pub runner: Option<RunnerId>,
}

impl UsageReport {
    /// Whether applying the report would change the state.
    #[must_use]
    pub fn changes_state(&self, state: &State, now: Millis, host: HostId) -> bool {
        !compute_report_effects(state, now, host, self).rows.is_empty()
    }
}

/// The changes that the `ChargeUsage` command must make for one report.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The rows to write.
    pub(crate) rows: Vec<Spending>,
    /// The events to emit, each with the scope of its budget (such as `project:NAME`) and its reason. The scope is empty for an
    /// event that is not about a budget.
    pub(crate) events: Vec<(String, EventKind, String)>,
    /// The runner to stop, with the reason.
    pub(crate) stop: Option<(RunnerId, String)>,
    /// The runner to park, with the reason and the cost that its budgets must cover before it resumes.
    pub(crate) park: Option<(RunnerId, String, Cost)>,
}

/// Working copies of the rows that one report changes.
struct Settlement<'a> {
    state: &'a State,
    now: Millis,
    meter: Meter,
    /// The budgets that the session's usage counts against.
    budgets: Vec<Budget>,
    /// The amounts to add to the bill, by the key of the line that they are added to.
    charges: BTreeMap<String, Charge>,
    effects: Effects,
}

/// Computes the effects of a report from `host`. There are none if the epoch belongs to another host.
pub(crate) fn compute_report_effects(
    state: &State,
    now: Millis,
    host: HostId,
    report: &UsageReport,
) -> Effects {
    let stored_meter = find_meter(state, report.session, report.epoch);
    let candidate = stored_meter.cloned().or_else(|| new_meter(state, host, report));
    let Some(meter) = candidate.filter(|meter| meter.host == host) else { return Effects::default() };
    let budgets = meter.budgets(state).into_iter().cloned().collect();
    let mut settlement =
        Settlement { state, now, meter, budgets, charges: BTreeMap::new(), effects: Effects::default() };
    for total in &report.totals {
        let (item, increase) = settlement.record_total(&total.reading);
        // A run that will bypass the proxy says so with an empty total, before its program starts.
        if report.unproxied
            && stored_meter.is_none()
            && increase == Usage::default()
            && !state.has_old_rule(OldRule::BudgetsSpareTasks)
        {
            let least = Cost { tokens: 1, micro_usd: (!item.subscription).into() };
            for budget in settlement.budgets.iter().filter(|budget| budget.window.contains(now)) {
                settlement.effects.enforce(state, &settlement.meter, budget, least);
            }
        }
        // A meter can be deleted once its last report is older than `METER_RETENTION_MS`. A total of that age might already have
        // been charged through a deleted meter. So such a total is charged only if the meter is still stored.
        if increase != Usage::default() && (stored_meter.is_some() || total.age_ms < METER_RETENTION_MS) {
            settlement.charge(
                item,
                increase,
                now.minus(total.age_ms.min(METER_RETENTION_MS)),
                report.unproxied,
            );
        }
    }
    settlement.meter.closed |= report.closed;
    if settlement.meter.closed {
        // An empty request only gives the grants back.
        settlement.replace_grants(GrantRequest::default());
    } else if let Some(request) = report.ask.filter(|request| request.revision == settlement.meter.revision) {
        settlement.replace_grants(request);
    }
    let Settlement { meter, budgets, charges, mut effects, .. } = settlement;
    if stored_meter != Some(&meter) {
        effects.rows.push(Spending::Meter(Meter { changed_at: now, ..meter }));
    }
    effects.rows.extend(budgets.into_iter().map(Spending::Budget));
    effects.rows.extend(charges.into_values().map(|charge| Spending::Charge(charge.added_to_bill(state))));
    effects.rows.extend(
        report
            .limits
            .iter()
            .take(LIMITS_MAX)
            .map(|reported| Spending::Limit(with_absolute_times(state, now, reported))),
    );
    effects.rows.retain(|row| state.spending(&row.key()) != Some(row));
    effects
}

/// Creates the meter for the first report of an epoch, or returns `None` if `host` does not run that epoch.
///
/// A session's `resume_point` records its current epoch and that epoch's host. Both must match the report. An epoch is still
/// current when its first report arrives, because the host sends that report before the coding agent starts.
///
/// A restore from a backup might have lost both the meter and the session. So an epoch that began before a restore is accepted
/// even if it is not a session's current epoch.
fn new_meter(state: &State, host: HostId, report: &UsageReport) -> Option<Meter> {
    let session = state.session(report.session);
    let resume_point =
        session.and_then(|session| session.resume_point).filter(|point| point.epoch == report.epoch);
    // The incarnation is a number that starts at 1 and rises with each restore.
    let predates_restore = (1..state.incarnation()).contains(&report.epoch.incarnation);
    let payer = report.payer.as_ref().filter(|_| session.is_none() && !state.has_old_rule(OldRule::NoPayers));
    let runner = match payer {
        Some(payer) => {
            payer.runner.and_then(|id| state.runner(id)).filter(|runner| runner.host == Some(host))
        }
        None => session.and_then(|session| state.runner(session.runner?)),
    };
    let person =
        runner.map(|runner| &runner.created_by).or_else(|| session.map(|session| &session.created_by));
    let needs_no_epoch = predates_restore || payer.is_some();
    resume_point.map_or(needs_no_epoch, |point| point.host == host).then(|| Meter {
        session: report.session,
        epoch: report.epoch,
        host,
        runner: runner.map(|runner| runner.id),
        project: session
            .map_or_else(|| sanitize_name(&report.project), |session| session.project.to_string()),
        person: person.map(person_name).or_else(|| Some(sanitize_name(&payer?.person))).unwrap_or_default(),
        account: sanitize_name(&report.account),
        readings: Vec::new(),
        grants: Vec::new(),
        revision: 0,
        refusal: String::new(),
        stop: false,
        closed: false,
        changed_at: Millis(0),
        refused: None,
    })
}

impl Settlement<'_> {
    /// Records a reported total. Returns its item, and the amount by which it exceeds the largest total recorded so far for
    /// that ledger and item. A repeated report therefore costs nothing (rule S9 in docs/internals/protocol.md).
    fn record_total(&mut self, reported: &Reading) -> (Item, Usage) {
        let item = Item {
            model: sanitize_name(&reported.item.model),
            account: sanitize_name(&reported.item.account),
            ..reported.item
        };
        let (ledger, readings) = (sanitize_name(&reported.ledger), &mut self.meter.readings);
        if let Some(known) = readings.iter_mut().find(|known| known.ledger == ledger && known.item == item) {
            let increase = reported.usage.combine(known.usage, u64::saturating_sub);
            known.usage = known.usage.plus(increase);
            return (item, increase);
        }
        if readings.len() == READINGS_MAX {
            return (item, Usage::default());
        }
        readings.push(Reading { ledger, item: item.clone(), usage: reported.usage });
        if readings.len() == READINGS_MAX {
            let alert = format!(
                "session {} has used too many models to be counted further; restart it",
                self.meter.session
            );
            self.effects.events.push((String::new(), EventKind::SystemAlert, alert));
        }
        (item, reported.usage)
    }

    /// Adds usage that occurred at `used_at` to the budgets and to the bill. An unproxied runner is stopped or parked once a
    /// budget is spent.
    fn charge(&mut self, item: Item, usage: Usage, used_at: Millis, unproxied: bool) {
        // Usage that a subscription with the provider covers costs no money.
        let cost =
            Cost { tokens: usage.tokens(), micro_usd: if item.subscription { 0 } else { usage.micro_usd } };
        for budget in &mut self.budgets {
            let grant = self.meter.grants.iter_mut().find(|grant| budget.has_issued(grant));
            // Skip usage from before the budget's current period (`window`), unless the meter has a grant for the current
            // period. When the host asked for that grant, it reported all its usage up to that moment. So this usage occurred
            // after the grant request and belongs to the current period, whatever `used_at` says.
            if used_at < budget.window.since && grant.is_none() {
                continue;
            }
            let amount = budget.unit.measure(cost);
            budget.spent = budget.spent.saturating_add(amount);
            if let Some(grant) = grant {
                budget.granted = budget.granted.saturating_sub(amount.min(grant.left));
                grant.left = grant.left.saturating_sub(amount);
            }
            let request_refused = false;
            self.effects.add_warnings(budget, request_refused);
            if unproxied {
                self.effects.enforce(self.state, &self.meter, budget, cost);
            }
        }
        let line = Charge {
            day: used_at.0 / DAY_MS,
            project: self.meter.project.clone(),
            person: self.meter.person.clone(),
            host: self.state.host(self.meter.host).map(|host| host.name.to_string()).unwrap_or_default(),
            item,
            usage: Usage::default(),
        };
        let line = self.charges.entry(line.key()).or_insert(line);
        line.usage = line.usage.plus(usage);
    }

    /// Takes the meter's grants back and issues new ones (rule S10). If a model request is waiting, either all enforced budgets
    /// grant its cost or none does. If none does, the meter keeps only enough of its old grants for the model requests in flight.
    fn replace_grants(&mut self, request: GrantRequest) {
        let returned = std::mem::take(&mut self.meter.grants);
        let returned_amount = |budget: &Budget| {
            returned.iter().find(|grant| budget.has_issued(grant)).map_or(0, |grant| grant.left)
        };
        for budget in &mut self.budgets {
            budget.granted = budget.granted.saturating_sub(returned_amount(budget));
        }
        let is_covered = self.check_budgets_cover(request) && self.meter.readings.len() < READINGS_MAX;
        for budget in self.budgets.iter_mut().filter(|budget| budget.action != Action::Warn) {
            let (in_flight, waiting) =
                (budget.unit.measure(request.running), budget.unit.measure(request.next));
            let left = if is_covered && waiting > 0 {
                let needed = in_flight.saturating_add(waiting);
                // `free` is the amount that is neither spent nor granted. An earlier model request, of any session, might have had
                // to wait for grants to be returned. `reserved_for_waiting` is kept for that request, so the margin excludes it.
                needed
                    + (budget.free() - needed).saturating_sub(budget.reserved_for_waiting()) / GRANT_DIVISOR
            } else {
                in_flight.min(returned_amount(budget))
            };
            if left > 0 {
                budget.granted = budget.granted.saturating_add(left);
                // `opened` identifies the budget's current period. The grant is valid only in that period.
                self.meter.grants.push(Grant { budget: budget.key(), opened: budget.opened, left });
            }
        }
        if !returned.is_empty() || !self.meter.grants.is_empty() {
            self.meter.revision += 1;
        }
    }

    /// Returns whether every enforced budget covers the request. If one does not, records the reason in the meter. Also emits
    /// warnings. If the model request must wait for other sessions' grants, notes its cost in the budget's `wanted` field.
    fn check_budgets_cover(&mut self, request: GrantRequest) -> bool {
        // There are two reasons to refuse: a budget is exhausted, or its remainder is granted to other sessions. Each is stored
        // as a pair: whether the model request must fail instead of waiting, and the message for the user.
        let (mut all_cover, mut exhausted, mut granted_away) = (true, None, None);
        for budget in self.budgets.iter_mut().filter(|budget| budget.action != Action::Warn) {
            let waiting = budget.unit.measure(request.next);
            let needed = waiting.saturating_add(budget.unit.measure(request.running));
            // A budget whose period has ended grants nothing until the cluster has started its next period.
            let is_period_current = budget.window.contains(self.now);
            if waiting == 0 || (is_period_current && needed <= budget.free()) {
                continue;
            }
            all_cover = false;
            if is_period_current && waiting > budget.unspent() {
                let request_refused = true;
                self.effects.add_warnings(budget, request_refused);
                let message =
                    format!("{budget} does not cover the next request; `stratavore budget set` raises it");
                // `true` sorts after `false`, so `max` prefers a refusal that makes the model request fail.
                exhausted = exhausted.max(Some((budget.action == Action::Stop, message)));
            } else if is_period_current && waiting > budget.free() {
                budget.wanted = budget.reserved_for_waiting().max(waiting);
                granted_away = Some((false, format!("the rest of {budget} is granted to other sessions")));
            }
        }
        // `refused` is the cost of a model request that an exhausted budget has refused.
        self.meter.refused = exhausted.is_some().then_some(request.next);
        // `stop` says whether the model request must fail instead of waiting. `refusal` is the message for the user.
        (self.meter.stop, self.meter.refusal) = exhausted.or(granted_away).unwrap_or_default();
        all_cover
    }
}

impl Effects {
    /// Stops or parks a runner whose requests no proxy can hold back, if `budget` is spent and counts usage like `cost`.
    fn enforce(&mut self, state: &State, meter: &Meter, budget: &Budget, cost: Cost) {
        // `is_subject_to` is false if the budget only warns, or if an operator has exempted the runner from budgets.
        if budget.unit.measure(cost) == 0 || budget.unspent() > 0 || !meter.is_subject_to(state, budget) {
            return;
        }
        let spec = state.session(meter.session).and_then(|session| session.spec.session.as_deref());
        if spec.is_some_and(|spec| spec.never_calls_model(state)) {
            return;
        }
        let runner = meter.runner.filter(|_| meter.is_live(state));
        let reason = format!("{budget} is spent");
        if budget.action == Action::Stop {
            self.stop = runner.map(|runner| (runner, reason));
        } else {
            // The session resumes as soon as its budgets have anything left. Dollar budgets count only if it costs money.
            let cost_to_resume = Cost { tokens: 1, micro_usd: cost.micro_usd.min(1) };
            self.park = runner.map(|runner| (runner, reason, cost_to_resume));
        }
    }

    fn add_warnings(&mut self, budget: &mut Budget, request_refused: bool) {
        for (kind, reason) in budget.take_due_warnings(request_refused) {
            self.events.push((budget.scope.clone(), kind, reason));
        }
    }
}

/// A host reports the times in a provider's rate limit as durations from now. This function converts them to timestamps.
///
/// `until` is the time before which no model request should be sent. The report might be based on a response that was already in
/// flight when the provider told another host to wait. So a recently stored `until` is never moved earlier.
fn with_absolute_times(state: &State, now: Millis, reported: &Limit) -> Limit {
    let (account, model) = (sanitize_name(&reported.account), sanitize_name(&reported.model));
    // 0 means that there is no such time.
    let to_timestamp = |from_now: Millis| if from_now.0 == 0 { from_now } else { now.plus(from_now.0) };
    // A stored rate limit delays the account's other sessions for at most `SHARED_RATE_LIMIT_MS` after it was reported. An older
    // one no longer applies, so it is ignored here.
    let recent = now.minus(SHARED_RATE_LIMIT_MS)..=now;
    let stored = stored_limits(state, Some(&account))
        .find(|limit| limit.model == model && recent.contains(&limit.seen_at));
    let convert_window = |reported: &LimitWindow| LimitWindow {
        name: sanitize_name(&reported.name),
        percent_left: reported.percent_left.min(100),
        resets_at: to_timestamp(reported.resets_at),
    };
    let until = to_timestamp(reported.until).max(stored.map(|stored| stored.until).unwrap_or_default());
    Limit {
        account,
        model,
        until,
        windows: reported.windows.iter().take(LIMITS_MAX).map(convert_window).collect(),
        seen_at: now,
    }
}

/// Limits the length of a name that a host or a provider has sent, and replaces its control characters. The result is safe to
/// use in a row's key.
fn sanitize_name(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_BYTES_MAX)].replace(char::is_control, " ")
}
