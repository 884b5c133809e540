use std::sync::Arc;

use super::*;
use crate::command::{
    ArchiveSession, AskAboutTask, ChargeUsage, ChooseAttempt, DrainHost, JoinSession, SetBudget, StopOverdue,
};
use crate::forge::{ContributionStatus, Publishing};
use crate::lab::tasks::{FEATURES, contest, task};
use crate::lab::{Lab, lab_at_cluster_version};
use crate::session::change::{Change, ChangeAction};
use crate::session::check_run::CHECK_RUNS_FEATURE;
use crate::session::outage::{Outage, Service};
use crate::session::plan::Plan;
use crate::session::report::TaskReport;
use crate::session::{Mode, Summary, Workspace};
use crate::spending::{Cost, GrantRequest, Period, Unit, UsageReport, Window};
use crate::workflow::{ChoiceRule, Task};
use crate::{Command, Exit, HostId, OnDisconnect, Parent, RowKey, RunnerSpec, SessionSpec};

const HOUR_MS: u64 = 3_600_000;

struct Farm {
    lab: Lab,
    host: HostId,
}

/// A coding agent's task with a cost limit of $2 and a time limit of an hour.
pub(super) fn agent(name: &str) -> Task {
    let mut agent = task(name, &[]);
    agent.spec.max_runtime_ms = HOUR_MS;
    agent.spec.session = Some(Box::new(SessionSpec {
        agent: "claude".into(),
        needs: "sessions".into(),
        mode: Some(Mode::Task),
        workspace: Workspace::Worktree,
        cost_limit: Some(2_000_000),
        ..SessionSpec::default()
    }));
    agent
}

fn check_report(status: CheckStatus) -> Box<CheckReport> {
    Box::new(CheckReport { state: status.as_str().into(), ..CheckReport::default() })
}

/// The stage, the kind of the reason, and the kind of the first action.
fn words(status: &Status<'_>) -> String {
    let reason = status.reason.as_ref().map_or("-", Reason::kind);
    format!("{} {reason} {}", status.stage.as_str(), status.actions.first().map_or("-", Action::kind))
}

impl Farm {
    fn new(tasks: Vec<Task>) -> Self {
        Self::in_lab(Lab::new(), tasks)
    }

    fn in_lab(mut lab: Lab, tasks: Vec<Task>) -> Self {
        lab.create_project("tasks", 5).unwrap();
        let host = lab.add_connected_host("a", 9);
        lab.connect_with_features(host, &FEATURES);
        lab.launch_tasks(tasks).unwrap();
        Self { lab, host }
    }

    fn words(&self, name: &str) -> String {
        words(&self.lab.session_named(name).status(&self.lab.state))
    }

    fn start(&mut self) {
        let (runner, session) = (self.lab.runner_of("job").id, self.lab.session_named("job").id);
        let epoch = self.lab.assign(runner, self.host).unwrap();
        self.lab.as_node(Command::JoinSession(JoinSession { session, epoch, after: None })).unwrap();
        let running = self.lab.build_observation(runner, epoch, 1, RunnerState::Running);
        self.lab.report(self.host, vec![running]).unwrap();
    }

    /// Starts it, and lets its host report this activity.
    fn start_as(&mut self, activity: &str, change: impl FnOnce(&mut Summary)) {
        self.start();
        self.lab.store_task_with("job", |summary| {
            (summary.activity, summary.task, summary.closed) = (activity.into(), true, false);
            change(summary);
        });
    }

    /// Starts it, and lets it ask for a request that costs this much.
    fn request(&mut self, micro_usd: u64) {
        self.start_as("parked", |_| {});
        let report = UsageReport {
            session: self.lab.session_named("job").id,
            epoch: self.lab.runner_of("job").epoch.unwrap(),
            project: String::new(),
            account: String::new(),
            totals: Vec::new(),
            unproxied: false,
            ask: Some(GrantRequest { next: Cost { tokens: 1, micro_usd }, ..GrantRequest::default() }),
            limits: Vec::new(),
            closed: false,
            payer: None,
        };
        let charge = ChargeUsage { host: self.host, reports: vec![report] };
        self.lab.as_host(self.host, Command::ChargeUsage(charge)).unwrap();
    }

    fn set_budget(&mut self, amount: u64) {
        self.set_budget_in(Unit::MicroUsd, amount);
    }

    fn set_budget_in(&mut self, unit: Unit, amount: u64) {
        let since = self.lab.state.now();
        let budget = SetBudget {
            scope: "global".into(),
            period: Period::Hourly,
            unit,
            amount,
            action: None,
            time_zone: "UTC".into(),
            window: Window { since, until: since.plus(HOUR_MS) },
        };
        self.lab.apply_as_admin(Command::SetBudget(budget)).unwrap();
    }

    fn kill(&mut self, name: &str, force: bool) {
        self.lab.kill(&[self.lab.runner_of(name).id], force).unwrap();
    }

    fn confirm_stop(&mut self, reason: &str) {
        let runner = self.lab.runner_of("job");
        let mut ended =
            self.lab.build_observation(runner.id, runner.epoch.unwrap(), 2, RunnerState::Terminated);
        ended.exit = Some(Exit { reason: reason.into(), ..Exit::default() });
        self.lab.report(self.host, vec![ended]).unwrap();
        self.lab.store_task("job", 1);
    }

    fn end(&mut self, code: i32, files_changed: u32, report: TaskReport) {
        self.lab.run_task(self.host, "job", code);
        self.lab.store_task_with("job", |summary| {
            (summary.files_changed, summary.report) = (files_changed, Some(report.into()));
        });
    }

    fn stop(&mut self) {
        self.start();
        self.kill("job", false);
        self.confirm_stop("killed");
    }

    /// Resumes it. The run ends with `code`, and only the code 10 means that its checks fail.
    fn resume(&mut self, action: Option<ChangeAction>, code: i32) {
        self.lab
            .connect_with_features(self.host, &[&FEATURES[..], &[CHECK_RUNS_FEATURE, "changes"]].concat());
        let mut launch = self.lab.launch_command("tasks", 1);
        launch.name = "job".parse().ok();
        launch.spec = (*self.lab.session_named("job").spec).clone();
        let own = launch.spec.session.as_mut().unwrap();
        own.resumes = true;
        own.run.action = action.map(Box::new);
        self.lab.apply_as_admin(Command::Launch(launch)).unwrap();
        self.lab.run_task(self.host, "job", code);
        self.lab.store_task_with("job", |summary| {
            summary.files_changed = 1;
            summary.activity = if code == 0 { "idle" } else { "failed" }.into();
            summary.checks =
                Some(check_report(if code == 10 { CheckStatus::Failed } else { CheckStatus::Passed }));
        });
    }

    fn check(&mut self, code: i32) {
        self.resume(Some(ChangeAction::Check), code);
    }

    fn update(&mut self, code: i32) {
        self.resume(Some(ChangeAction::Fetch { url: "u".into(), branch: None }), code);
    }

    /// Its host reports that no request is unfinished.
    fn store_change(&mut self) {
        let change = Change { tree: Some("t".into()), ..Change::default() };
        self.lab.store_task_with("job", |summary| summary.change = Some(change.into()));
    }

    fn overrun(&mut self) {
        self.start();
        self.lab.advance_clock(2 * HOUR_MS);
        self.lab.apply_as_system(Command::StopOverdue(StopOverdue {})).unwrap();
        self.confirm_stop("max_runtime");
    }

    /// Like the following methods, it bypasses `apply`.
    fn trim_runner(&mut self) {
        let runner = self.lab.runner_of("job").id;
        self.lab.state.remove(&RowKey::Runner(runner));
    }

    fn edit_spec(&mut self, name: &str, edit: impl FnOnce(&mut RunnerSpec)) {
        let mut session = self.lab.session_named(name).clone();
        edit(Arc::make_mut(&mut session.spec));
        self.lab.state.put(session.into());
    }

    fn add_pull(&mut self, state: ContributionState) {
        let publishing = Publishing { pull: "p".into(), ..Publishing::default() };
        self.edit_spec("job", |spec| spec.session.as_mut().unwrap().publishing = Some(publishing.into()));
        let session = self.lab.session_named("job");
        let pull = ContributionRecord {
            id: "p".into(),
            project: session.project.clone(),
            revision: 1,
            sessions: vec![session.id],
            schedule: String::new(),
            requests: 0,
            status: ContributionStatus { state, ..ContributionStatus::default() },
            notes: String::new(),
            question: String::new(),
            updated_at: self.lab.now,
            wording: None,
        };
        self.lab.state.put(pull.into());
    }
}

type Case = (&'static str, fn(&mut Farm));

fn check(cases: &[Case]) {
    for (index, (expected, prepare)) in cases.iter().enumerate() {
        let mut farm = Farm::new(vec![agent("job")]);
        prepare(&mut farm);
        assert_eq!(farm.words("job"), *expected, "case {index}");
    }
}

#[test]
fn a_task_that_has_not_ended_says_what_it_waits_for() {
    check(&[
        ("working waiting_for_host follow", |_| {}),
        ("working - follow", |farm| farm.start_as("working", |_| {})),
        ("needs_you terminal_dialog follow", |farm| farm.start_as("waiting", |_| {})),
        ("working rate_limit follow", |farm| farm.start_as("throttled", |_| {})),
        ("working usage_limit follow", |farm| {
            let until_ms = farm.lab.now.plus(HOUR_MS).0;
            farm.start_as("throttled", |summary| {
                (summary.until_ms, summary.detail) = (until_ms, "limit".into())
            });
        }),
        ("working outage follow", |farm| {
            let error = "500".into();
            let outage =
                Outage { service: Service::Provider, error, failures: 1, retry_at_ms: None, deadline_ms: 1 };
            farm.start_as("throttled", |summary| summary.outage = Some(outage.into()));
        }),
        ("needs_you cost_limit inbox", |farm| farm.request(3_000_000)),
        ("needs_you budget budgets", |farm| {
            farm.set_budget(450_000);
            farm.request(500_000);
        }),
        ("needs_you budget budgets", |farm| farm.set_budget_in(Unit::Tokens, 0)),
        ("needs_you budget budgets", |farm| {
            farm.set_budget_in(Unit::Tokens, 0);
            farm.start_as("starting", |_| {});
        }),
        ("working waiting_for_host follow", |farm| {
            farm.set_budget_in(Unit::Tokens, 0);
            farm.set_budget_in(Unit::Tokens, 1000);
        }),
        ("working resuming follow", |farm| {
            farm.set_budget(450_000);
            farm.request(500_000);
            farm.set_budget(900_000);
        }),
        ("working stopping follow", |farm| {
            farm.request(3_000_000);
            farm.kill("job", false);
        }),
        ("needs_you no_progress inbox", |farm| {
            farm.start_as("working", |_| {});
            let runner = farm.lab.runner_of("job").id;
            let ask = AskAboutTask { runner, concern: Concern::NoProgress, text: "Wait?".into() };
            farm.lab.apply_as_system(Command::AskAboutTask(ask)).unwrap();
        }),
        ("working paused unpause", |farm| {
            let mut runner = farm.lab.runner_of("job").clone();
            runner.run_details.is_paused = true;
            farm.lab.state.put(runner.into());
        }),
        ("needs_you host_lost hosts", |farm| {
            farm.start();
            farm.lab.mark_unreachable(farm.host).unwrap();
        }),
        ("done stopped hosts", |farm| {
            farm.start();
            farm.lab.mark_unreachable(farm.host).unwrap();
            farm.kill("job", true);
        }),
    ]);
}

#[test]
fn checks_are_not_shown_as_running_while_the_task_waits() {
    for (activity, is_host_lost, expected) in [
        ("working", false, CheckStatus::Running),
        ("waiting", false, CheckStatus::Missing),
        ("parked", false, CheckStatus::Missing),
        ("throttled", false, CheckStatus::Missing),
        ("working", true, CheckStatus::Missing),
    ] {
        let mut farm = Farm::new(vec![agent("job")]);
        farm.start_as(activity, |summary| summary.checks = Some(check_report(CheckStatus::Running)));
        if is_host_lost {
            farm.lab.mark_unreachable(farm.host).unwrap();
        }
        assert_eq!(farm.lab.session_named("job").shown_checks(&farm.lab.state).0, expected, "{activity}");
    }
}

#[test]
fn a_task_that_has_ended_needs_a_person_unless_one_has_ended_it() {
    check(&[
        ("review changes diff", |farm| farm.end(0, 1, TaskReport::default())),
        ("done no_changes message", |farm| farm.end(0, 0, TaskReport::default())),
        ("needs_you failed continue", |farm| farm.end(1, 1, TaskReport::default())),
        ("needs_you failed fresh", |farm| {
            farm.end(1, 1, TaskReport { cause: Some("context".into()), ..TaskReport::default() });
        }),
        ("needs_you key continue", |farm| {
            farm.end(1, 0, TaskReport { cause: Some("key".into()), ..TaskReport::default() });
        }),
        ("needs_you needs_answer answer", |farm| {
            farm.end(0, 0, TaskReport { answer: "Which one?".into(), ..TaskReport::default() });
            assert_eq!(farm.lab.session_named("job").shown_state(&farm.lab.state), SessionState::Resting);
        }),
        ("needs_you plan read_plan", |farm| {
            let mut planner = agent("job");
            planner.spec.session.as_mut().unwrap().plan = Some(Plan::Unapproved);
            *farm = Farm::new(vec![planner]);
            farm.end(0, 0, TaskReport { answer: "1. Do it.".into(), ..TaskReport::default() });
        }),
        ("needs_you unstored logs", |farm| {
            farm.lab.run_task(farm.host, "job", 0);
            farm.lab.advance_clock(HOUR_MS);
            // Any entry moves the cluster's clock.
            farm.lab.cordon("a", true).unwrap();
        }),
        ("done stopped continue", |farm| {
            farm.request(3_000_000);
            farm.kill("job", false);
            farm.confirm_stop("killed");
        }),
        ("done stopped continue", |farm| {
            farm.kill("job", false);
            farm.trim_runner();
        }),
        ("needs_you time_limit continue", Farm::overrun),
        ("needs_you time_limit continue", |farm| {
            farm.overrun();
            farm.trim_runner();
        }),
        ("done archived -", |farm| {
            farm.end(1, 1, TaskReport::default());
            let archive = ArchiveSession { session: farm.lab.session_named("job").id, is_archived: true };
            farm.lab.apply_as_admin(Command::ArchiveSession(archive)).unwrap();
        }),
    ]);
}

#[test]
fn a_stopped_task_stays_stopped_until_it_works_again() {
    check(&[
        ("done stopped continue", |farm| {
            farm.stop();
            farm.check(0);
            farm.update(0);
        }),
        ("done stopped continue", |farm| {
            farm.stop();
            let stopped = farm.lab.runner_of("job").id;
            farm.check(10);
            farm.lab.state.remove(&RowKey::Runner(stopped));
            let (session, state) = (farm.lab.session_named("job"), &farm.lab.state);
            assert_eq!(session.shown_state(state), SessionState::Resting);
            assert_eq!(session.shown_checks(state).0, CheckStatus::Failed);
        }),
        ("needs_you time_limit continue", |farm| {
            farm.overrun();
            farm.check(0);
        }),
        ("needs_you update_failed update", |farm| {
            farm.stop();
            farm.update(11);
        }),
        ("review changes diff", |farm| {
            farm.stop();
            farm.check(0);
            farm.resume(None, 0);
        }),
        // It was stopped during its checks.
        ("review changes diff", |farm| {
            farm.stop();
            farm.store_change();
            farm.check(0);
        }),
        ("review changes diff", |farm| {
            *farm = Farm::in_lab(lab_at_cluster_version(10), vec![agent("job")]);
            farm.stop();
            farm.check(0);
        }),
    ]);
}

#[test]
fn a_pull_request_is_in_the_inbox_only_when_it_is_ready_or_stuck() {
    use ContributionState::{Closed, Draft, Merged, Ready, Resting, Stuck};
    for (code, state, expected, is_in_inbox) in [
        (0, Draft, "pull_request pull_open pull_request", false),
        (0, Ready, "pull_request pull_ready pull_request", true),
        (0, Stuck, "needs_you pull_stuck inbox", true),
        (0, Resting, "review changes diff", true),
        (0, Closed, "done pull_closed pull", false),
        (0, Merged, "done merged -", false),
        (1, Draft, "pull_request failed continue", false),
        (1, Ready, "needs_you failed continue", true),
        (1, Stuck, "needs_you pull_stuck continue", true),
        (1, Closed, "done pull_closed continue", false),
    ] {
        let mut farm = Farm::new(vec![agent("job")]);
        farm.end(code, 1, TaskReport::default());
        farm.add_pull(state);
        let status = farm.lab.session_named("job").status(&farm.lab.state);
        assert_eq!((words(&status).as_str(), status.is_in_inbox()), (expected, is_in_inbox), "{state:?}");
    }
}

#[test]
fn g9_a_merge_makes_a_task_done_only_if_nothing_of_its_last_run_is_open() {
    use crate::forge::LeftOut::{Files, Reply, Turn, Undecided};
    type End = fn(&mut Farm);
    let succeeds: End = |farm| farm.end(0, 1, TaskReport::default());
    let fails: End = |farm| farm.end(1, 1, TaskReport::default());
    let fails_checks: End = |farm| {
        farm.end(0, 1, TaskReport::default());
        farm.resume(None, 10);
    };
    for (end, left_out, is_woken, expected) in [
        (fails, None, false, "done merged -"),
        (succeeds, Some(Reply), false, "done merged -"),
        (fails, Some(Reply), false, "needs_you failed continue"),
        (fails_checks, Some(Reply), false, "needs_you checks_failed continue"),
        (fails, Some(Undecided), false, "needs_you failed continue"),
        (fails, Some(Files), false, "needs_you failed continue"),
        (fails_checks, Some(Turn), false, "needs_you checks_failed continue"),
        (succeeds, Some(Files), false, "review changes diff"),
        (fails, Some(Files), true, "review changes diff"),
    ] {
        let mut farm = Farm::new(vec![agent("job")]);
        end(&mut farm);
        farm.add_pull(ContributionState::Merged);
        farm.edit_spec("job", |spec| {
            spec.session.as_mut().unwrap().publishing.as_mut().unwrap().woken = is_woken;
        });
        let mut pull = farm.lab.state.contribution("p").unwrap().clone();
        pull.status.detail = left_out.map_or("", |one| one.detail()).into();
        farm.lab.state.put(pull.into());
        let status = farm.lab.session_named("job").status(&farm.lab.state);
        assert_eq!(words(&status), expected, "{left_out:?} {is_woken}");
    }
}

#[test]
fn attempts_ask_for_attention_once() {
    let stages = |farm: &Farm| {
        ["part-1", "part-2", "part-3"].map(|name| {
            let status = farm.lab.session_named(name).status(&farm.lab.state);
            (status.stage, status.reason.as_ref().map(Reason::kind).unwrap())
        })
    };
    let other = (Stage::Done, "other_attempts");
    for (code, expected) in [
        (0, [(Stage::Review, "choice"), other, other]),
        (1, [other, other, (Stage::NeedsYou, "attempts_failed")]),
    ] {
        let mut farm = Farm::new(vec![contest("part", &[], ChoiceRule::Manual)]);
        farm.lab.finish_task(farm.host, "part-1", code);
        assert_eq!(stages(&farm)[0], (Stage::Working, "other_attempts"));
        farm.lab.finish_task(farm.host, "part-2", 1);
        farm.lab.advance_clock(1000);
        farm.lab.finish_task(farm.host, "part-3", 1);
        assert_eq!(stages(&farm), expected);
    }

    let mut farm = Farm::new(vec![contest("part", &[], ChoiceRule::Manual)]);
    farm.lab.finish_task(farm.host, "part-1", 0);
    farm.lab.finish_task(farm.host, "part-2", 1);
    let chosen = farm.lab.session_named("part-1").id;
    farm.lab.apply_as_admin(Command::ChooseAttempt(ChooseAttempt { session: chosen })).unwrap();
    let rejected = (Stage::Done, "rejected");
    assert_eq!(stages(&farm), [(Stage::Review, "changes"), rejected, rejected]);
    let rival = farm.lab.session_named("part-2").id;
    assert!(farm.lab.session_named("part-1").relatives(&farm.lab.state).contains(&rival));
}

#[test]
fn work_counts_as_handed_on_only_while_a_successor_brings_it_to_a_person() {
    let cases: [Case; 5] = [
        ("done handed_on diff", |_| {}),
        ("done handed_on diff", |farm| farm.lab.finish_task(farm.host, "next", 0)),
        ("review changes diff", |farm| farm.kill("next", false)),
        ("review changes diff", |farm| {
            farm.lab.run_task(farm.host, "next", 0);
            farm.lab.store_task("next", 0);
        }),
        ("review changes diff", |farm| {
            farm.lab.store_task_with("job", |summary| {
                (summary.checkpoint, summary.files_changed) = ("new".into(), 2)
            });
        }),
    ];
    for (index, (expected, prepare)) in cases.into_iter().enumerate() {
        let mut farm = Farm::new(vec![task("job", &[]), task("next", &["job"])]);
        assert_eq!(farm.words("next"), "working predecessors follow");
        farm.lab.finish_task(farm.host, "job", 0);
        prepare(&mut farm);
        assert_eq!(farm.words("job"), expected, "case {index}");
    }

    let mut farm = Farm::new(vec![task("job", &[]), task("next", &["job"])]);
    farm.lab.finish_task(farm.host, "job", 1);
    assert_eq!([farm.words("job"), farm.words("next")], ["needs_you failed rerun", "done skipped -"]);
}

#[test]
fn a_child_needs_a_person_only_once_its_parent_has_ended() {
    let mut farm = Farm::new(vec![agent("parent"), agent("job")]);
    farm.lab.finish_task(farm.host, "job", 1);
    let parent = Parent {
        runner: farm.lab.runner_of("parent").id,
        sessions: vec![farm.lab.session_named("parent").id],
    };
    farm.edit_spec("job", |spec| spec.parent = Some(parent.into()));
    assert_eq!(farm.words("job"), "done read_by_parent continue");
    assert_eq!(
        farm.lab.session_named("parent").relatives(&farm.lab.state),
        [farm.lab.session_named("job").id]
    );
    farm.lab.checks_invariants = false;
    farm.kill("parent", false);
    assert_eq!(farm.words("job"), "needs_you failed continue");
}

#[test]
fn a_drain_is_named_at_every_step_and_a_quota_in_the_queue() {
    let mut lab = Lab::new();
    lab.create_project("web", 1).unwrap();
    let (a, b) = lab.two_hosts(4);
    let (runner, epoch) = lab.place_runner(a, OnDisconnect::Stop, true);
    let step = |lab: &Lab| match lab.state.runner(runner).unwrap().status(&lab.state).reason {
        Some(Reason::Waits(Wait::Drain { host, step })) if host.id == a => Some(step),
        _ => None,
    };
    assert_eq!(step(&lab), None);
    lab.apply_as_admin(Command::DrainHost(DrainHost { host: "a".into(), accept_loss: false })).unwrap();
    assert_eq!(step(&lab), Some(DrainStep::Leaving));
    lab.report(a, vec![lab.build_observation(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
    assert_eq!(step(&lab), Some(DrainStep::WaitingForHost));
    lab.assign(runner, b).unwrap();
    assert_eq!(step(&lab), Some(DrainStep::Moved));
    lab.cordon("a", false).unwrap();
    assert_eq!(step(&lab), None);

    let second = lab.launch("web", 1)[0];
    assert_eq!(words(&lab.state.runner(second).unwrap().status(&lab.state)), "working quota -");
}
