//! Tests preemption: which sessions are parked for which runners, and which runner gets the freed capacity. `Lab` is the `model`
//! crate's test fixture, a state to which commands are applied.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../model/tests/lab/mod.rs"]
mod lab;

use lab::Lab;
use stratavore_model::command::{
    Assign, ChargeUsage, JoinSession, Launch, Placement, RecordMemoryPressure, RecordPrograms,
    RecordQuietTasks, RecordSessionSummaries, SessionNote, SetBudget, SetResourceQuotas, UseTerminal,
};
use stratavore_model::session::parking::{PROTECTED_MS, QUIET_MS};
use stratavore_model::session::{self, Summary};
use stratavore_model::spending::{Cost, GLOBAL, GrantRequest, Period, Unit, UsageReport, Window};
use stratavore_model::{Command, Exit, HostId, RunnerId, RunnerRecord, RunnerState, SessionSpec};
use stratavore_scheduler::preempt::preemptions;
use stratavore_scheduler::{View, explain, plan};

const REQUIRED_FEATURE: &str = "program:claude";
const NOBODY: [RunnerId; 0] = [];

/// A cluster with one host.
struct Farm {
    lab: Lab,
    host: HostId,
}

impl Farm {
    fn new(slots: u32) -> Self {
        let mut lab = Lab::new();
        lab.create_project("web", 100).unwrap();
        let host = lab.add_connected_host("a", slots);
        lab.as_host(
            host,
            Command::RecordPrograms(RecordPrograms { host, features: vec![REQUIRED_FEATURE.into()] }),
        )
        .unwrap();
        Self { lab, host }
    }

    fn runner(&self, id: RunnerId) -> RunnerRecord {
        self.lab.state.runner(id).unwrap().clone()
    }

    fn launch(&mut self, priority: i32, slots: u32, is_session: bool) -> RunnerId {
        self.lab.advance_clock(1);
        let mut launch = self.lab.launch_command("web", 1);
        let session = is_session
            .then(|| Box::new(SessionSpec { needs: REQUIRED_FEATURE.into(), ..Default::default() }));
        (launch.spec.priority, launch.spec.slots, launch.spec.session) = (priority, slots, session);
        let id = launch.ids[0];
        self.lab.apply_as_admin(Command::Launch(launch)).unwrap();
        id
    }

    fn start_idle_session(&mut self, priority: i32, slots: u32) -> RunnerId {
        let id = self.launch(priority, slots, true);
        assert_eq!(self.place(), [id]);
        id
    }

    /// Places waiting runners and reports them as running, with their sessions idle. Returns the placed runners.
    fn place(&mut self) -> Vec<RunnerId> {
        let assign = plan(&View::of(&self.lab.state), self.lab.now).assign;
        let placements = assign.iter().map(|&(runner, host)| Placement { runner, host }).collect();
        self.lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms: None })).unwrap();
        for (id, host) in assign.iter().copied() {
            let epoch = self.runner(id).epoch.unwrap();
            self.lab
                .report(host, vec![self.lab.build_observation(id, epoch, 1, RunnerState::Running)])
                .unwrap();
            if let Some(spec) = &self.runner(id).spec.session {
                self.lab
                    .as_node(Command::JoinSession(JoinSession { session: spec.id, epoch, after: None }))
                    .unwrap();
                self.update_summary(id, |summary| summary.activity = "idle".into());
            }
        }
        assign.into_iter().map(|(runner, _)| runner).collect()
    }

    fn update_summary(&mut self, id: RunnerId, change: impl FnOnce(&mut Summary)) {
        let (runner, host) = (self.runner(id), self.host);
        let session = session::session_of_runner(&self.lab.state, &runner).unwrap();
        let mut summary = Summary { tree: "/srv".into(), ..session.summary.clone() };
        change(&mut summary);
        let notes = vec![SessionNote { session: session.id, epoch: runner.epoch.unwrap(), summary }];
        self.lab
            .as_host(host, Command::RecordSessionSummaries(RecordSessionSummaries { host, notes }))
            .unwrap();
    }

    /// Applies the scheduler's preemptions, and returns their victims.
    fn preempt_now(&mut self) -> Vec<RunnerId> {
        let mut victims = Vec::new();
        for preempt in preemptions(&View::of(&self.lab.state), self.lab.now) {
            victims.extend(&preempt.victims);
            self.lab.apply_as_system(Command::Preempt(preempt)).unwrap();
        }
        victims
    }

    /// Waits until idle sessions have been quiet long enough to be parked, and then preempts.
    fn preempt(&mut self) -> Vec<RunnerId> {
        self.lab.advance_clock(QUIET_MS);
        self.preempt_now()
    }

    fn end(&mut self, id: RunnerId, reason: &str) {
        let mut ended =
            self.lab.build_observation(id, self.runner(id).epoch.unwrap(), 2, RunnerState::Terminated);
        ended.exit = Some(Exit { reason: reason.into(), ..Exit::default() });
        self.lab.report(self.host, vec![ended]).unwrap();
    }

    fn set_budget(&mut self, amount: u64) {
        let since = self.lab.state.now();
        let (scope, time_zone, window) =
            (GLOBAL.into(), "UTC".into(), Window { since, until: since.plus(3_600_000) });
        let set = SetBudget {
            scope,
            period: Period::Hourly,
            unit: Unit::Tokens,
            amount,
            action: None,
            time_zone,
            window,
        };
        self.lab.apply_as_admin(Command::SetBudget(set)).unwrap();
    }

    fn explanation(&self, id: RunnerId) -> String {
        explain(&View::of(&self.lab.state), id, self.lab.now).unwrap().summary
    }
}

#[test]
fn the_youngest_session_of_the_lowest_priority_is_parked_and_only_one_per_runner() {
    let mut farm = Farm::new(4);
    let [old, young, higher, _equal] = [-2, -2, -1, 0].map(|priority| farm.start_idle_session(priority, 1));
    for expected in [&[young][..], &[old], &[higher], &[]] {
        farm.launch(0, 1, false);
        assert_eq!(farm.preempt(), expected);
        assert_eq!(farm.preempt(), NOBODY);
    }
}

#[test]
fn one_large_victim_is_better_than_two_small_ones() {
    let mut farm = Farm::new(4);
    let [large, ..] = [2, 1, 1].map(|slots| farm.start_idle_session(0, slots));
    farm.launch(1, 2, false);
    assert_eq!(farm.preempt(), [large]);
}

#[test]
fn plain_commands_tasks_and_attached_or_working_sessions_are_not_parked() {
    let mut farm = Farm::new(4);
    farm.launch(-9, 1, false);
    farm.place();
    let [task, attached, working] = [(); 3].map(|()| farm.start_idle_session(-9, 1));
    farm.update_summary(task, |summary| summary.task = true);
    farm.update_summary(attached, |summary| summary.attached = true);
    farm.update_summary(working, |summary| summary.activity = "working".into());
    let urgent = farm.launch(9, 1, false);
    assert_eq!(farm.preempt(), NOBODY);
    assert!(
        farm.explanation(urgent).ends_with("web-4 on a is to be parked for it between turns"),
        "{}",
        farm.explanation(urgent)
    );

    farm.update_summary(working, |summary| summary.activity = "idle".into());
    farm.lab.advance_clock(QUIET_MS);
    let planned = preemptions(&View::of(&farm.lab.state), farm.lab.now).swap_remove(0);
    farm.lab
        .apply_as_admin(Command::UseTerminal(UseTerminal { runner: working, how: "send".into() }))
        .unwrap();
    farm.lab
        .apply_as_system(Command::Preempt(planned))
        .expect_err("the victim received input after the preemption was planned");
    assert_eq!(farm.preempt(), [working]);
}

#[test]
fn freed_capacity_goes_to_the_preempting_runner_and_resumed_sessions_are_protected() {
    let mut farm = Farm::new(2);
    let [one, other] = [(); 2].map(|()| farm.start_idle_session(0, 1));
    let urgent = farm.launch(5, 2, false);
    assert_eq!(farm.preempt(), [one, other]);
    assert_eq!(farm.explanation(urgent), "preempting: web-1, web-2 on a are being parked for it");
    assert!(farm.explanation(one).ends_with("to be parked: preempted for web-3"));
    farm.end(one, "parked");
    assert_eq!(
        (farm.place(), farm.preempt()),
        (vec![], vec![]),
        "the one free slot is reserved for the urgent runner"
    );
    farm.end(other, "parked");
    assert_eq!(farm.place(), [urgent]);
    farm.end(urgent, "exited");
    assert_eq!(farm.place(), [one, other]);

    farm.launch(5, 1, false);
    assert_eq!(farm.preempt(), NOBODY);
    farm.lab.advance_clock(PROTECTED_MS);
    assert_eq!(farm.preempt(), [other]);
    farm.lab.kill(&[other], false).unwrap();
    farm.end(other, "parked");
    assert!(!farm.runner(other).is_live(), "a killed session does not resume");
}

#[test]
fn a_session_without_budget_is_parked_first_and_resumes_only_with_budget() {
    let mut farm = Farm::new(2);
    let (blocked, _idle) = (farm.start_idle_session(9, 1), farm.start_idle_session(-9, 1));
    farm.lab.advance_clock(QUIET_MS);
    farm.set_budget(99);
    let (runner, host) = (farm.runner(blocked), farm.host);
    let (project, account, totals, limits) = Default::default();
    let ask = Some(GrantRequest { next: Cost { tokens: 100, micro_usd: 0 }, ..GrantRequest::default() });
    let (session, epoch) = (runner.spec.session.as_ref().unwrap().id, runner.epoch.unwrap());
    let report = UsageReport {
        payer: None,
        session,
        epoch,
        project,
        account,
        totals,
        unproxied: false,
        ask,
        limits,
        closed: false,
    };
    farm.lab.as_host(host, Command::ChargeUsage(ChargeUsage { host, reports: vec![report] })).unwrap();
    farm.update_summary(blocked, |summary| summary.activity = "parked".into());
    let waiting = farm.launch(0, 1, false);
    assert_eq!(farm.preempt_now(), [blocked]);
    farm.end(blocked, "parked");
    assert_eq!((farm.place(), farm.preempt()), (vec![waiting], vec![]));
    farm.end(waiting, "exited");
    assert_eq!(farm.place(), NOBODY);
    assert!(farm.lab.assign(blocked, host).unwrap_err().contains("budget"));
    farm.set_budget(100);
    assert_eq!(farm.place(), [blocked]);
}

#[test]
fn a_session_ended_for_memory_waits_for_the_pressure_to_end_and_gives_up_after_four_kills() {
    let mut farm = Farm::new(1);
    let (id, host) = (farm.start_idle_session(0, 1), farm.host);
    farm.end(id, "memory_pressure");
    assert_eq!(
        farm.explanation(id),
        "parked: memory ran short on a; it goes on in 8 s, on a host that has memory"
    );
    farm.lab.advance_clock(8000);
    for (memory, placed) in [(true, &[][..]), (false, &[id])] {
        farm.lab
            .as_host(
                host,
                Command::RecordMemoryPressure(RecordMemoryPressure { host, memory_pressure: memory }),
            )
            .unwrap();
        assert_eq!(farm.place(), placed);
    }
    let restarted = [(); 4].map(|()| {
        farm.end(id, "oom");
        farm.lab.advance_clock(300_000);
        farm.place() == [id]
    });
    assert_eq!(restarted, [true, true, true, false]);
}

#[test]
fn no_session_is_parked_for_a_runner_that_a_quota_blocks() {
    let mut farm = Farm::new(2);
    let [_, young] = [(); 2].map(|()| farm.start_idle_session(0, 1));
    farm.launch(5, 1, false);
    for (runners, expected) in [(2, &[][..]), (3, &[young])] {
        let (project, cpu_milli, memory_bytes, configured) = Default::default();
        let quotas =
            SetResourceQuotas { project, runners: Some(runners), cpu_milli, memory_bytes, configured };
        farm.lab.apply_as_admin(Command::SetResourceQuotas(quotas)).unwrap();
        assert_eq!(farm.preempt(), expected);
    }
}

#[test]
fn tasks_wait_for_a_busy_host_and_nothing_else_does() {
    let mut farm = Farm::new(100);
    let host = farm.host;
    let mut hello =
        farm.lab.connect_command(host, &farm.lab.state.host(host).unwrap().boot_id, 2, None, Vec::new());
    hello.facts.features = vec![REQUIRED_FEATURE.into(), "busy-tasks:2".into()];
    farm.lab.as_host(host, Command::HostConnect(hello)).unwrap();
    let task = |farm: &mut Farm, change: fn(&mut Launch)| {
        let mut launch = farm.lab.launch_command("web", 1);
        let session = SessionSpec {
            needs: REQUIRED_FEATURE.into(),
            mode: Some(session::Mode::Task),
            ..Default::default()
        };
        launch.spec.session = Some(session.into());
        change(&mut launch);
        let id = launch.ids[0];
        farm.lab.apply_as_admin(Command::Launch(launch)).unwrap();
        id
    };
    let [a, b, c, d] = [(); 4].map(|()| task(&mut farm, |_| ()));
    assert_eq!(farm.place(), [a, b]);
    assert_eq!(farm.explanation(c), "no_capacity: 1 of 1 hosts would do, and are busy with other tasks");
    assert!(farm.lab.assign(c, host).unwrap_err().contains("busy"));

    let chat = farm.launch(-1, 1, true);
    let others = [
        farm.launch(0, 1, false),
        task(&mut farm, |it| it.spec.cpu_milli = 1),
        task(&mut farm, |it| it.spec.together = true),
        task(&mut farm, |it| it.no_queue = true),
        chat,
    ];
    assert_eq!(farm.place(), others);
    [a, b].iter().for_each(|id| farm.update_summary(*id, |summary| summary.activity = "working".into()));
    assert_eq!(farm.preempt(), NOBODY);

    farm.lab
        .as_host(host, Command::RecordQuietTasks(RecordQuietTasks { host, runners: vec![a, chat, a, d] }))
        .unwrap();
    assert_eq!(farm.place(), [c]);
    farm.end(a, "exited");
    assert_eq!(farm.place(), NOBODY, "the quiet task has made room already");
    farm.end(b, "exited");
    assert_eq!(farm.place(), [d]);
}
