//! Tests of usage reports, budgets and grants. `Lab` is an in-memory cluster. Prefixes such as `s9` in test names refer to rules
//! in docs/internals/protocol.md.

use proptest::prelude::*;

use super::*;
use crate::command::{
    ChargeUsage, Command, JoinSession, RecordPrograms, RenewBudgets, SetBudget, TrimSpending,
};
use crate::lab::Lab;
use crate::{Code, EventKind, Rejected, SessionSpec, Want, session};

const HOUR: u64 = 3_600_000;

struct Fixture {
    lab: Lab,
    host: HostId,
}

impl Fixture {
    fn new() -> Self {
        let mut lab = Lab::new();
        lab.create_project("web", 50).unwrap();
        let host = lab.add_connected_host("a", 50);
        lab.as_host(
            host,
            Command::RecordPrograms(RecordPrograms { host, features: vec!["program:x".into()] }),
        )
        .unwrap();
        Self { lab, host }
    }

    /// Starts a session on the host, and returns an empty usage report for it.
    fn session(&mut self) -> Result<UsageReport, Rejected> {
        let mut launch = self.lab.launch_command("web", 1);
        launch.spec.session = Some(Box::new(SessionSpec { needs: "program:x".into(), ..Default::default() }));
        let runner = launch.ids[0];
        self.lab.apply_as_admin(Command::Launch(launch))?;
        let epoch = self.lab.assign(runner, self.host).unwrap();
        let session =
            session::session_of_runner(&self.lab.state, self.lab.state.runner(runner).unwrap()).unwrap().id;
        self.lab.as_node(Command::JoinSession(JoinSession { session, epoch, after: None })).unwrap();
        let (project, account, totals, limits) = Default::default();
        Ok(UsageReport {
            session,
            epoch,
            project,
            account,
            totals,
            unproxied: false,
            ask: None,
            limits,
            closed: false,
            payer: None,
        })
    }

    fn set_budget(&mut self, scope: &str, unit: Unit, amount: u64, action: Action) {
        let since = self.lab.state.now();
        let (scope, time_zone, window) =
            (scope.into(), "UTC".into(), Window { since, until: since.plus(HOUR) });
        let set = SetBudget {
            scope,
            period: Period::Hourly,
            unit,
            amount,
            action: Some(action),
            time_zone,
            window,
        };
        self.lab.apply_as_admin(Command::SetBudget(set)).unwrap();
    }

    /// Applies a report, and returns the session's meter afterwards.
    fn report_usage(&mut self, report: &UsageReport) -> Meter {
        let command = Command::ChargeUsage(ChargeUsage { host: self.host, reports: vec![report.clone()] });
        self.lab.as_host(self.host, command).unwrap();
        find_meter(&self.lab.state, report.session, report.epoch).unwrap().clone()
    }

    fn budget(&self) -> &Budget {
        budgets(&self.lab.state, None).next().unwrap()
    }

    fn billed(&self) -> u64 {
        charges(&self.lab.state).map(|charge| charge.usage.tokens()).sum()
    }
}

/// A copy of `report` in which `ledger` has a running total of `input` tokens, at one micro-dollar each.
fn spent(report: &UsageReport, ledger: &str, input: u64) -> UsageReport {
    let usage = Usage { input, micro_usd: input, ..Usage::default() };
    let reading = Reading { ledger: ledger.into(), item: Item::default(), usage };
    UsageReport { totals: vec![Total { reading, age_ms: 0 }], ..report.clone() }
}

/// A copy of `report` that asks for a grant of `tokens`. `revision` is the meter's revision that the host knows.
fn with_grant_request(report: &UsageReport, revision: u64, tokens: u64) -> UsageReport {
    UsageReport {
        ask: Some(GrantRequest { revision, next: Cost { tokens, micro_usd: 0 }, ..GrantRequest::default() }),
        ..report.clone()
    }
}

#[test]
fn s9_a_total_is_charged_once_in_any_order_and_a_new_ledger_is_charged_in_full() {
    let mut fixture = Fixture::new();
    let base = fixture.session().unwrap();
    for (ledger, total) in [("a", 10), ("a", 30), ("a", 10), ("b", 5), ("a", 30)] {
        fixture.report_usage(&spent(&base, ledger, total));
    }
    assert_eq!(fixture.billed(), 35);
    let other_host = fixture.lab.add_connected_host("b", 1);
    let is_change = |host, total| {
        spent(&base, "a", total).changes_state(&fixture.lab.state, fixture.lab.state.now(), host)
    };
    assert_eq!(
        [is_change(fixture.host, 30), is_change(fixture.host, 31), is_change(other_host, 31)],
        [false, true, false]
    );

    // A total of this age may have been charged to a meter that is gone by now, so it is not charged.
    let mut forgotten = spent(&fixture.session().unwrap(), "a", 7);
    forgotten.totals[0].age_ms = METER_RETENTION_MS;
    fixture.report_usage(&forgotten);
    fixture.report_usage(&forgotten);
    let trim = TrimSpending { charges_kept: 0 };
    assert!(trim.is_due(&fixture.lab.state));
    fixture.lab.apply_as_system(Command::TrimSpending(trim)).unwrap();
    assert_eq!((fixture.billed(), trim.is_due(&fixture.lab.state)), (35, false));
    assert_eq!(Vec::from_iter(fixture.lab.state.billed_tokens()), [("web", 35)]);
    assert_eq!(
        [0..1, 1..u64::MAX].map(|days| Bill::for_days(&fixture.lab.state, days).charges().count()),
        [1, 0]
    );
}

#[test]
fn every_scope_has_to_cover_a_request_and_each_warning_comes_once() {
    let mut fixture = Fixture::new();
    let base = fixture.session().unwrap();
    let all = session_scopes("web", &crate::lab::admin(), base.session);
    for too_small in &all {
        for scope in &all {
            let amount = if scope == too_small { 99 } else { 1000 };
            fixture.set_budget(scope, Unit::Tokens, amount, Action::Park);
        }
        let meter = fixture.report_usage(&with_grant_request(&base, 0, 100));
        assert!(meter.grants.is_empty() && meter.refusal.contains(too_small) && !meter.stop, "{meter:?}");
        assert!(!with_grant_request(&base, 0, 100).changes_state(
            &fixture.lab.state,
            fixture.lab.state.now(),
            fixture.host
        ));
    }
    let warnings = [749, 750, 899, 900, 999].map(|total| {
        fixture.report_usage(&spent(&base, "a", total));
        fixture.lab.events_of(EventKind::BudgetWarned)
    });
    assert_eq!(warnings, [0, 3, 3, 6, 6]);
}

#[test]
fn an_idle_grant_is_recalled_for_a_waiting_session_and_voided_by_a_lower_budget() {
    let mut fixture = Fixture::new();
    let (idle, busy) = (fixture.session().unwrap(), fixture.session().unwrap());
    fixture.set_budget(GLOBAL, Unit::Tokens, 1000, Action::Stop);
    assert!(
        !fixture.report_usage(&with_grant_request(&idle, 0, 600)).allowances(&fixture.lab.state)[0].recalled
    );
    let waits = fixture.report_usage(&with_grant_request(&busy, 0, 600));
    assert!(waits.refusal.contains("other sessions") && !waits.stop);
    assert!(fixture.report_usage(&idle).allowances(&fixture.lab.state)[0].recalled);
    fixture.report_usage(&with_grant_request(&idle, 1, 0));
    assert_eq!(
        fixture.report_usage(&with_grant_request(&busy, 0, 600)).allowances(&fixture.lab.state)[0].left,
        600
    );
    fixture.set_budget(GLOBAL, Unit::Tokens, 0, Action::Stop);
    assert_eq!(fixture.report_usage(&busy).allowances(&fixture.lab.state)[0].left, 0);
    assert!(fixture.report_usage(&with_grant_request(&busy, 1, 1)).stop);
    assert_eq!(fixture.session().unwrap_err().code, Code::BudgetExhausted);
}

#[test]
fn s10_a_grant_and_what_was_spent_of_it_stay_in_their_window() {
    let mut fixture = Fixture::new();
    let base = fixture.session().unwrap();
    fixture.set_budget(GLOBAL, Unit::Tokens, 1000, Action::Park);
    fixture.report_usage(&with_grant_request(&base, 0, 600));
    let since = fixture.budget().window.until;
    let window = Window { since, until: since.plus(HOUR) };
    let renew =
        Command::RenewBudgets(RenewBudgets { period: Period::Hourly, time_zone: "UTC".into(), window });
    fixture.lab.apply_as_system(renew.clone()).unwrap();
    assert_ne!(fixture.budget().window, window, "the budget is not renewed before its window ends");
    fixture.lab.advance_clock(HOUR);
    fixture.lab.apply_as_system(renew.clone()).unwrap();
    let mut late = spent(&base, "a", 100);
    late.totals[0].age_ms = HOUR / 2;
    assert_eq!(fixture.report_usage(&late).allowances(&fixture.lab.state)[0].left, 0);
    fixture.report_usage(&spent(&base, "a", 130));
    fixture.lab.apply_as_system(renew).unwrap();
    assert_eq!((fixture.budget().spent, fixture.budget().granted, fixture.billed()), (30, 0, 130));
}

#[test]
fn s10_what_is_spent_of_a_grant_counts_whatever_the_hosts_clock_says() {
    let mut fixture = Fixture::new();
    let base = fixture.session().unwrap();
    fixture.set_budget(GLOBAL, Unit::Tokens, 1000, Action::Park);
    fixture.report_usage(&with_grant_request(&base, 0, 600));
    // The host's clock has jumped ahead, so the usage seems older than the budget's window.
    let mut skewed = spent(&base, "a", 600);
    skewed.totals[0].age_ms = 2 * HOUR;
    assert_eq!(fixture.report_usage(&skewed).allowances(&fixture.lab.state)[0].left, 25);
    assert_eq!(fixture.budget().spent, 600);
}

#[test]
fn a_subscription_counts_in_no_dollar_budget_and_a_runner_without_proxy_is_stopped() {
    let mut fixture = Fixture::new();
    let base = UsageReport { unproxied: true, ..fixture.session().unwrap() };
    fixture.set_budget(GLOBAL, Unit::MicroUsd, 10, Action::Park);
    let mut subscribed = spent(&base, "a", 50);
    subscribed.totals[0].reading.item.subscription = true;
    for (report, dollars, want) in
        [(subscribed, 0, Want::Run), (spent(&base, "a", 10), 10, Want::Stop { force: false })]
    {
        let runner = fixture.report_usage(&report).runner.unwrap();
        assert_eq!((fixture.budget().spent, fixture.lab.state.runner(runner).unwrap().want), (dollars, want));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    /// Each host spends up to the grant that it last heard of, and any earlier report may arrive again.
    #[test]
    fn s10_hosts_never_hold_more_than_the_budget(steps in prop::collection::vec((0..4_usize, 0..4, 0..300_u64), 80)) {
        let mut fixture = Fixture::new();
        fixture.set_budget(GLOBAL, Unit::Tokens, 2000, Action::Park);
        // For each host: its report, the revision that it knows, its total, and the total up to which it believes it may spend.
        let mut hosts = [(); 4].map(|()| (fixture.session().unwrap(), 0, 0, 0));
        let mut sent: Vec<UsageReport> = Vec::new();
        for (host, step, n) in steps {
            let (report, revision, total, ceiling) = &mut hosts[host];
            match step {
                0 => *total = u64::min(*total + n, *ceiling),
                1 if !sent.is_empty() => drop(fixture.report_usage(&sent[n as usize % sent.len()])),
                _ => {
                    sent.push(with_grant_request(&spent(report, "a", *total), *revision, n));
                    let meter = fixture.report_usage(sent.last().unwrap());
                    (*revision, *ceiling) = (meter.revision, *total + meter.allowances(&fixture.lab.state)[0].left);
                }
            }
            let (believed, budget) = (hosts.iter().map(|host| host.3).sum::<u64>(), fixture.budget());
            let granted = meters(&fixture.lab.state, None).flat_map(|meter| &meter.grants).map(|grant| grant.left);
            prop_assert_eq!(granted.sum::<u64>(), budget.granted);
            prop_assert!((believed..=2000).contains(&(budget.spent + budget.granted)), "{believed} {budget:?}");
        }
    }
}

#[test]
fn a_command_that_is_no_session_is_charged_to_its_project_and_person() {
    let mut fixture = Fixture::new();
    for scope in [GLOBAL, "project:web", "user:admin"] {
        fixture.set_budget(scope, Unit::Tokens, 100, Action::Stop);
    }
    let payer = Some(Payer { person: "admin".into(), runner: None });
    let base = UsageReport {
        session: Uuid::from_u128(7),
        project: "web".into(),
        payer,
        ..fixture.session().unwrap()
    };
    fixture.report_usage(&spent(&base, "a", 90));
    assert_eq!(budgets(&fixture.lab.state, None).map(|budget| budget.spent).collect::<Vec<_>>(), [90; 3]);
    let line = charges(&fixture.lab.state).next().unwrap();
    assert_eq!((&*line.project, &*line.person), ("web", "admin"));
    assert!(fixture.report_usage(&with_grant_request(&base, 0, 11)).stop);
}

#[test]
fn a_spent_dollar_budget_refuses_a_launch_only_if_it_would_spend_dollars() {
    let mut fixture = Fixture::new();
    fixture.set_budget(GLOBAL, Unit::MicroUsd, 0, Action::Stop);
    for (login, is_refused) in
        [("ANTHROPIC_API_KEY", true), ("CLAUDE_CODE_OAUTH_TOKEN", false), ("OTHER", false)]
    {
        let mut launch = fixture.lab.launch_command("web", 1);
        launch.spec.session = Some(Box::new(SessionSpec { needs: "program:x".into(), ..Default::default() }));
        launch.spec.env.push((login.into(), "x".into()));
        assert_eq!(fixture.lab.apply_as_admin(Command::Launch(launch)).is_err(), is_refused, "{login}");
    }
}

#[test]
fn the_budget_of_a_deleted_parent_binds_its_descendants_until_they_are_gone_too() {
    let mut fixture = Fixture::new();
    let [top, middle, child] = [(); 3].map(|()| fixture.session().unwrap());
    // The rows are edited by hand, and the runners of removed sessions stay.
    fixture.lab.checks_invariants = false;
    let mut session = fixture.lab.state.session(child.session).unwrap().clone();
    let mut runner = fixture.lab.state.runner(session.runner.unwrap()).unwrap().clone();
    let parent = crate::Parent { runner: runner.id, sessions: vec![middle.session, top.session] };
    Arc::make_mut(&mut session.spec).parent = Some(parent.into());
    runner.spec = Arc::clone(&session.spec);
    fixture.lab.state.put(session.into());
    fixture.lab.state.put(runner.into());
    let scope = format!("session:{}", top.session);
    fixture.set_budget(&scope, Unit::Tokens, 10, Action::Stop);
    let delete = |fixture: &mut Fixture, session| {
        fixture.lab.state.remove(&crate::RowKey::Session(session));
        fixture.lab.apply_as_system(Command::TrimSpending(TrimSpending { charges_kept: 9 })).unwrap();
    };

    delete(&mut fixture, top.session);
    delete(&mut fixture, middle.session);
    assert!(fixture.report_usage(&with_grant_request(&child, 0, 11)).refusal.contains(&scope));
    assert_eq!(project_of_scope(&fixture.lab.state, &scope).unwrap().as_str(), "web");
    fixture.set_budget(&scope, Unit::Tokens, 20, Action::Stop);
    assert_eq!(fixture.report_usage(&with_grant_request(&child, 0, 11)).refusal, "");

    delete(&mut fixture, child.session);
    assert_eq!(budgets(&fixture.lab.state, None).count(), 0);
}
