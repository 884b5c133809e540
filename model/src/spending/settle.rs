//! Computes the effects of a host's usage report: charges, new grants, warnings, and runners to stop. It does not change the state, so a
//! node can also use it to skip reports that would change nothing.
//!
//! A meter is the row with the usage and grants of one epoch (one start) of a session. A grant is a part of a budget that a host may spend
//! without asking again. A host counts a runner's usage in a ledger, and reports the ledger's running totals. The proxy is the process on a
//! host that model requests go through. A parked session has released its host, and resumes later.

use std::collections::BTreeMap;

use uuid::Uuid;

use super::budget::name_of;
use super::{
    Action, Budget, Charge, Cost, Grant, Item, Limit, LimitWindow, Meter, REPLAY_MS, Reading, SHARED_WAIT_MS,
    Spending, Usage, limits, meter,
};
use crate::event::EventKind;
use crate::id::{Epoch, HostId, RunnerId};
use crate::state::State;
use crate::time::{DAY_MS, Millis};

/// A grant covers its request plus the budget's free remainder divided by this number. That is enough to keep working through an outage,
/// and leaves most for other sessions.
const GRANT_DIVISOR: u64 = 16;
/// The most totals that a meter stores. A meter that is full gets no further grants.
const READINGS_MAX: usize = 1024;
/// The most rate limits that are taken from one report, and the most windows from one limit.
const LIMITS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 128;

/// A ledger's running total for one model and account.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Total {
    /// The ledger, the model and account (the *item*), and the usage so far.
    pub reading: Reading,
    /// Age of its newest request. An age rather than a time, since the host's clock may be wrong.
    pub age_ms: u64,
}

/// The host has stopped using its grants, and requests new ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GrantRequest {
    /// The meter's revision, as the host knows it.
    pub revision: u64,
    /// The most that requests in flight can cost.
    pub running: Cost,
    /// The estimate of the request that waits, if one does.
    pub next: Cost,
}

/// A host's report on the usage of one epoch of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageReport {
    pub session: Uuid,
    pub epoch: Epoch,
    /// The session's project. It is used only if the cluster does not know the session, after a restore from a backup.
    pub project: String,
    /// The session's account at the model provider.
    pub account: String,
    pub totals: Vec<Total>,
    /// Whether the program bypasses the proxy. Its totals are then read from its transcript after each turn, and its requests cannot be
    /// held back.
    pub unproxied: bool,
    /// Set if the host wants new grants.
    pub ask: Option<GrantRequest>,
    /// The rate limits that the model provider has reported to the host.
    pub limits: Vec<Limit>,
    /// Whether the program and all its requests have ended.
    pub closed: bool,
}

impl UsageReport {
    /// Whether applying the report would change the state.
    #[must_use]
    pub fn changes_state(&self, state: &State, now: Millis, host: HostId) -> bool {
        !settle(state, now, host, self).rows.is_empty()
    }
}

/// The changes that the `ChargeUsage` command must make for one report.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The rows to write.
    pub(crate) rows: Vec<Spending>,
    /// The events to emit, each with the scope of its budget (such as `project:NAME`) and its reason.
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
    /// The budgets that the session spends.
    budgets: Vec<Budget>,
    /// The additions to the bill, by the key of their line.
    charges: BTreeMap<String, Charge>,
    effects: Effects,
}

/// Computes the effects of a report from `host`. There are none if the epoch belongs to another host.
pub(crate) fn settle(state: &State, now: Millis, host: HostId, report: &UsageReport) -> Effects {
    let stored_meter = meter(state, report.session, report.epoch);
    let found = stored_meter.cloned().or_else(|| new_meter(state, host, report));
    let Some(meter) = found.filter(|meter| meter.host == host) else { return Effects::default() };
    let budgets = meter.budgets(state).into_iter().cloned().collect();
    let mut settlement =
        Settlement { state, now, meter, budgets, charges: BTreeMap::new(), effects: Effects::default() };
    for total in &report.totals {
        let (item, increase) = settlement.record_total(&total.reading);
        // An old total without a stored meter may have been charged under a meter that was deleted since.
        if increase != Usage::default() && (stored_meter.is_some() || total.age_ms < REPLAY_MS) {
            settlement.charge(item, increase, now.minus(total.age_ms.min(REPLAY_MS)), report.unproxied);
        }
    }
    settlement.meter.closed |= report.closed;
    if settlement.meter.closed {
        // An empty request only returns the grants.
        settlement.grant(GrantRequest::default());
    } else if let Some(ask) = report.ask.filter(|ask| ask.revision == settlement.meter.revision) {
        settlement.grant(ask);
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
            .map(|reported| Spending::Limit(absolute_limit(state, now, reported))),
    );
    effects.rows.retain(|row| state.spending(&row.key()) != Some(row));
    effects
}

/// Creates the meter for a first report. A host sends one before the program starts, so the session's row must name this host and epoch.
/// The exception is an epoch from before a restore, which may have lost both meter and session.
fn new_meter(state: &State, host: HostId, report: &UsageReport) -> Option<Meter> {
    let session = state.session(report.session);
    let resume_point =
        session.and_then(|session| session.resume_point).filter(|point| point.epoch == report.epoch);
    let predates_restore = (1..state.incarnation()).contains(&report.epoch.incarnation);
    let runner = session.and_then(|session| state.runner(session.runner?));
    let person =
        runner.map(|runner| &runner.created_by).or_else(|| session.map(|session| &session.created_by));
    resume_point.map_or(predates_restore, |point| point.host == host).then(|| Meter {
        session: report.session,
        epoch: report.epoch,
        host,
        runner: runner.map(|runner| runner.id),
        project: session
            .map_or_else(|| sanitize_name(&report.project), |session| session.project.to_string()),
        person: person.map(name_of).unwrap_or_default(),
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
    /// Records a reported total, and returns by how much it exceeds the largest one so far. A repeated report therefore costs nothing
    /// (rule S9 in docs/protocol.md).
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

    /// Adds usage from the time `at` to the budgets and to the bill. An unproxied runner is stopped or parked once a budget is spent.
    fn charge(&mut self, item: Item, usage: Usage, at: Millis, unproxied: bool) {
        let cost =
            Cost { tokens: usage.tokens(), micro_usd: if item.subscription { 0 } else { usage.micro_usd } };
        for budget in &mut self.budgets {
            let grant = self.meter.grants.iter_mut().find(|grant| budget.issued(grant));
            // Skip usage from an earlier period, unless the meter has a grant in this one. The host reported all earlier usage when it
            // asked for that grant, so the rest belongs to this period, whatever the host's clock says.
            if at < budget.window.since && grant.is_none() {
                continue;
            }
            let amount = budget.unit.of(cost);
            budget.spent = budget.spent.saturating_add(amount);
            if let Some(grant) = grant {
                budget.granted = budget.granted.saturating_sub(amount.min(grant.left));
                grant.left = grant.left.saturating_sub(amount);
            }
            let request_refused = false;
            self.effects.warn(budget, request_refused);
            if unproxied
                && amount > 0
                && budget.unspent() == 0
                && self.meter.is_subject_to(self.state, budget)
            {
                let runner = self.meter.runner.filter(|_| self.meter.is_live(self.state));
                let reason = format!("{budget} is spent");
                if budget.action == Action::Stop {
                    self.effects.stop = runner.map(|runner| (runner, reason));
                } else {
                    let cost_to_resume = Cost { tokens: 1, micro_usd: cost.micro_usd.min(1) };
                    self.effects.park = runner.map(|runner| (runner, reason, cost_to_resume));
                }
            }
        }
        let line = Charge {
            day: at.0 / DAY_MS,
            project: self.meter.project.clone(),
            person: self.meter.person.clone(),
            host: self.state.host(self.meter.host).map(|host| host.name.to_string()).unwrap_or_default(),
            item,
            usage: Usage::default(),
        };
        let line = self.charges.entry(line.key()).or_insert(line);
        line.usage = line.usage.plus(usage);
    }

    /// Takes the grants back, and issues new ones from every budget or from none (rule S10).
    fn grant(&mut self, ask: GrantRequest) {
        let returned = std::mem::take(&mut self.meter.grants);
        let held = |budget: &Budget| {
            returned.iter().find(|grant| budget.issued(grant)).map_or(0, |grant| grant.left)
        };
        for budget in &mut self.budgets {
            budget.granted = budget.granted.saturating_sub(held(budget));
        }
        let is_covered = self.covers(ask) && self.meter.readings.len() < READINGS_MAX;
        for budget in self.budgets.iter_mut().filter(|budget| budget.action != Action::Warn) {
            let (running, next) = (budget.unit.of(ask.running), budget.unit.of(ask.next));
            let left = if is_covered && next > 0 {
                let needed = running.saturating_add(next);
                // `free` is neither spent nor granted. `awaited` is kept for a request that waits for other sessions to return grants.
                needed + (budget.free() - needed).saturating_sub(budget.awaited()) / GRANT_DIVISOR
            } else {
                running.min(held(budget))
            };
            if left > 0 {
                budget.granted = budget.granted.saturating_add(left);
                self.meter.grants.push(Grant { budget: budget.key(), opened: budget.opened, left });
            }
        }
        if !returned.is_empty() || !self.meter.grants.is_empty() {
            self.meter.revision += 1;
        }
    }

    /// Whether every budget covers the request. If not, this records the reason in the meter.
    fn covers(&mut self, ask: GrantRequest) -> bool {
        // The two kinds of refusal each hold whether the request must fail instead of waiting, and the message for the user.
        let (mut covers, mut exhausted, mut granted_away) = (true, None, None);
        for budget in self.budgets.iter_mut().filter(|budget| budget.action != Action::Warn) {
            let next = budget.unit.of(ask.next);
            let needed = next.saturating_add(budget.unit.of(ask.running));
            let is_current = budget.window.contains(self.now);
            if next == 0 || (is_current && needed <= budget.free()) {
                continue;
            }
            covers = false;
            if is_current && next > budget.unspent() {
                let request_refused = true;
                self.effects.warn(budget, request_refused);
                let sentence =
                    format!("{budget} does not cover the next request; `stratavore budget set` raises it");
                exhausted = exhausted.max(Some((budget.action == Action::Stop, sentence)));
            } else if is_current && next > budget.free() {
                budget.wanted = budget.awaited().max(next);
                granted_away = Some((false, format!("the rest of {budget} is granted to other sessions")));
            }
        }
        self.meter.refused = exhausted.is_some().then_some(ask.next);
        (self.meter.stop, self.meter.refusal) = exhausted.or(granted_away).unwrap_or_default();
        covers
    }
}

impl Effects {
    fn warn(&mut self, budget: &mut Budget, request_refused: bool) {
        for (kind, reason) in budget.warnings(request_refused) {
            self.events.push((budget.scope.clone(), kind, reason));
        }
    }
}

/// Converts a provider's rate limit, whose times are relative to the report, to cluster time. A recent wait is never shortened: the
/// report may stem from a response that was already in flight when another host was told to wait.
fn absolute_limit(state: &State, now: Millis, reported: &Limit) -> Limit {
    let (account, model) = (sanitize_name(&reported.account), sanitize_name(&reported.model));
    let absolute = |from_now: Millis| if from_now.0 == 0 { from_now } else { now.plus(from_now.0) };
    let recent = now.minus(SHARED_WAIT_MS)..=now;
    let stored =
        limits(state, Some(&account)).find(|limit| limit.model == model && recent.contains(&limit.seen_at));
    let window = |reported: &LimitWindow| LimitWindow {
        name: sanitize_name(&reported.name),
        percent_left: reported.percent_left.min(100),
        resets_at: absolute(reported.resets_at),
    };
    let until = absolute(reported.until).max(stored.map(|stored| stored.until).unwrap_or_default());
    Limit {
        account,
        model,
        until,
        windows: reported.windows.iter().take(LIMITS_MAX).map(window).collect(),
        seen_at: now,
    }
}

/// Sanitizes a name for use in a key, whatever a host or a provider sends.
fn sanitize_name(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_BYTES_MAX)].replace(char::is_control, " ")
}
