//! Tests that no kind of runner starves: large runners among small ones, batches, low priorities and projects with a low weight.
//! `Lab` is the `model` crate's test fixture, a state to which commands are applied.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../model/tests/lab/mod.rs"]
mod lab;

use std::collections::VecDeque;

use lab::Lab;
use stratavore_model::command::{Assign, Placement, SetResources, UpdateProject};
use stratavore_model::constraints::Constraints;
use stratavore_model::{Command, Exit, HostId, RunnerId, RunnerSpec, RunnerState};
use stratavore_scheduler::{View, explain, plan, plan_entries};

const MINUTE: u64 = 60_000;

/// A simulated cluster in which one runner ends each minute, the oldest first.
struct Farm {
    lab: Lab,
    running: VecDeque<(RunnerId, HostId)>,
}

impl Farm {
    fn new(hosts: usize, slots: u32) -> Self {
        let mut lab = Lab::new();
        for at in 0..hosts {
            lab.add_connected_host(&format!("h{at}"), slots);
        }
        for project in ["small", "large"] {
            lab.create_project(project, 10_000).unwrap();
        }
        Self { lab, running: VecDeque::new() }
    }

    fn launch(&mut self, project: &str, slots: u32) -> RunnerId {
        let mut launch = self.lab.launch_command(project, 1);
        launch.spec.slots = slots;
        let runner = launch.ids[0];
        self.lab.apply_as_admin(Command::Launch(launch)).unwrap();
        runner
    }

    fn launch_with(
        &mut self,
        project: &str,
        count: usize,
        change: impl FnOnce(&mut RunnerSpec),
    ) -> Vec<RunnerId> {
        let mut launch = self.lab.launch_command(project, count);
        change(&mut launch.spec);
        let runners = launch.ids.clone();
        self.lab.apply_as_admin(Command::Launch(launch)).unwrap();
        runners
    }

    fn launch_many(&mut self, count: usize, project: &str, slots: u32) {
        for _ in 0..count {
            self.launch(project, slots);
        }
    }

    /// Returns the runners that are placed now.
    fn place(&mut self) -> Vec<RunnerId> {
        let assign = plan(&View::of(&self.lab.state), self.lab.now).assign;
        self.running.extend(&assign);
        let placements = assign.iter().map(|&(runner, host)| Placement { runner, host }).collect();
        self.lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms: None })).unwrap();
        assign.into_iter().map(|(runner, _)| runner).collect()
    }

    /// Advances the time by a minute, and ends the oldest running runner.
    fn end_one(&mut self) {
        self.lab.advance_clock(MINUTE);
        let Some((runner, host)) = self.running.pop_front() else { return };
        let epoch = self.lab.state.runner(runner).unwrap().epoch.unwrap();
        let mut ended = self.lab.build_observation(runner, epoch, 1, RunnerState::Terminated);
        ended.exit = Some(Exit { code: Some(0), ..Exit::default() });
        self.lab.report(host, vec![ended]).unwrap();
    }

    fn explanation(&self, runner: RunnerId) -> String {
        explain(&View::of(&self.lab.state), runner, self.lab.now).unwrap().summary
    }

    fn is_placed(&self, runner: RunnerId) -> bool {
        self.lab.state.runner(runner).unwrap().state.is_placed()
    }
}

/// Each minute, ends one runner and launches a small one, until `runner` is placed. Returns the minutes that this took, and how many
/// runners were placed meanwhile.
fn run_until_placed(farm: &mut Farm, project: &str, runner: RunnerId) -> (u32, usize) {
    let mut placed = 0;
    for minute in 0..600 {
        if farm.is_placed(runner) {
            return (minute, placed);
        }
        farm.end_one();
        farm.launch(project, 1);
        placed += farm.place().len();
    }
    panic!("the runner was never placed: {}", farm.explanation(runner))
}

#[test]
fn a_runner_that_needs_half_a_host_is_not_starved_by_small_ones() {
    for project in ["small", "large"] {
        let mut farm = Farm::new(3, 8);
        farm.launch_many(30, "small", 1);
        farm.place();
        let large = farm.launch("large", 4);
        let (minutes, small) = run_until_placed(&mut farm, project, large);
        // About twelve runners must end before one host has four free slots. Most small runners are still placed meanwhile.
        assert!(minutes <= 40, "{minutes} minutes");
        assert!(small + 5 >= minutes as usize, "{small} small runners placed in {minutes} minutes");
    }
}

#[test]
fn a_runner_that_needs_a_whole_host_gets_one() {
    let mut farm = Farm::new(2, 4);
    farm.launch_many(12, "small", 1);
    farm.place();
    let large = farm.launch("large", 4);
    let (minutes, _) = run_until_placed(&mut farm, "small", large);
    assert!(minutes <= 40, "{minutes} minutes");
}

#[test]
fn many_large_runners_do_not_starve_a_small_one() {
    let mut farm = Farm::new(1, 8);
    farm.launch_many(50, "large", 4);
    farm.place();
    farm.lab.advance_clock(10 * MINUTE);
    for _ in 0..3 {
        let small = farm.launch("small", 1);
        let waited = (0..120).find(|_| {
            farm.launch("large", 4);
            farm.place();
            farm.end_one();
            farm.is_placed(small)
        });
        assert!(waited.is_some(), "{}", farm.explanation(small));
    }
}

#[test]
fn explanations_mention_reserved_capacity() {
    let mut farm = Farm::new(1, 4);
    farm.launch_many(4, "small", 1);
    farm.place();
    let large = farm.launch("large", 2);
    farm.lab.advance_clock(10 * MINUTE);
    farm.end_one();
    let small = farm.launch("small", 1);
    assert!(farm.place().is_empty());
    let kept = "1 of 1 hosts would do and are full; it is large and has waited long, so capacity that becomes free on h0 is reserved";
    assert!(farm.explanation(large).contains(kept), "{}", farm.explanation(large));
    let name = &farm.lab.state.runner(large).unwrap().name;
    let blocked = format!("or keep their room for {name}, which is larger and has waited long");
    assert!(farm.explanation(small).contains(&blocked), "{}", farm.explanation(small));
    farm.end_one();
    assert_eq!(farm.place(), [large]);
}

#[test]
fn a_low_priority_runner_waits_for_the_documented_time() {
    // Within a project, one step of priority equals an hour of waiting. A different project gets a start at least every half hour.
    for (project, minutes) in [("small", 59..=61), ("large", 29..=31)] {
        let mut farm = Farm::new(1, 1);
        let low = farm.launch_with(project, 1, |spec| spec.priority = -1)[0];
        let normal = farm.launch("small", 1);
        assert_eq!(farm.place(), [normal]);
        let (waited, _) = run_until_placed(&mut farm, "small", low);
        assert!(minutes.contains(&waited), "{project}: {waited} minutes");
    }
}

#[test]
fn a_batch_starts_all_at_once_and_is_not_starved_by_single_runners() {
    let mut farm = Farm::new(2, 4);
    farm.launch_many(6, "small", 1);
    farm.place();
    let batch = farm.launch_with("large", 6, |spec| spec.together = true);
    assert!(farm.place().is_empty());
    assert!(
        farm.explanation(batch[3]).contains("6 start together, and there is room for 2"),
        "{}",
        farm.explanation(batch[3])
    );
    // An outdated plan that places the whole batch must be refused.
    let hosts: Vec<_> = farm.lab.state.hosts().map(|host| host.id).collect();
    let placements =
        batch.iter().zip(hosts.iter().cycle()).map(|(&runner, &host)| Placement { runner, host }).collect();
    farm.lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms: None })).unwrap();
    assert!(!farm.is_placed(batch[0]));
    let (minutes, _) = run_until_placed(&mut farm, "small", batch[0]);
    assert!(minutes <= 12 && batch.iter().all(|runner| farm.is_placed(*runner)), "{minutes} minutes");
}

#[test]
fn an_oversized_batch_reserves_nothing_and_two_batches_do_not_split_a_quota() {
    let mut farm = Farm::new(1, 8);
    let huge = farm.launch_with("large", 9, |spec| spec.together = true)[0];
    farm.lab.advance_clock(60 * MINUTE);
    assert!(farm.explanation(huge).contains("would take only 8"));
    farm.lab.create_project("narrow", 3).unwrap();
    farm.launch("narrow", 1);
    assert_eq!(farm.place().len(), 1);
    let first = farm.launch_with("narrow", 3, |spec| spec.together = true);
    farm.launch_with("narrow", 3, |spec| (spec.together, spec.priority) = (true, 5));
    assert!(farm.place().is_empty());
    farm.end_one();
    assert_eq!(farm.place(), first);
}

#[test]
fn five_projects_share_three_unequal_hosts_by_their_weights() {
    let mut farm = Farm::new(0, 0);
    farm.lab.checks_invariants = false;
    for (name, slots) in [("a", 40), ("b", 70), ("c", 130)] {
        farm.lab.add_connected_host(name, slots);
    }
    let weights = [1_u32, 2, 2, 3, 4];
    let projects: Vec<_> = (0..5).map(|at| format!("p{at}")).collect();
    for (at, (project, weight)) in (0..).zip(projects.iter().zip(weights)) {
        farm.lab.create_project(project, 10_000).unwrap();
        let update = UpdateProject {
            project: project.parse().unwrap(),
            path: None,
            sets_command: false,
            command: Vec::new(),
            agent: String::new(),
            weight: Some(weight),
            time_zone: None,
            isolation: None,
            sandbox: None,
            tells_overlaps: None,
            gathers_evidence: None,
            unsandboxed_tasks: None,
            reviewer: None,
            repository: None,
        };
        farm.lab.apply_as_admin(Command::UpdateProject(update)).unwrap();
        // Each project launches more runners than it can get, and some projects have larger runners than others.
        (0..100 * weight).for_each(|number| _ = farm.launch(project, 1 + number % (1 + at % 3)));
    }
    let (mut started, mut slot_minutes) = (0, [0_u128; 5]);
    while started < 500 {
        started += farm.place().len();
        slot_minutes
            .iter_mut()
            .zip(farm.lab.state.queues())
            .for_each(|(sum, (_, placed, _))| *sum += placed[0]);
        farm.running.rotate_left(37);
        farm.end_one();
    }
    let all: u128 = slot_minutes.iter().sum();
    let percent: Vec<_> =
        slot_minutes.iter().zip(weights).map(|(got, weight)| got * 1200 / all / u128::from(weight)).collect();
    println!("percent of the fair share: {percent:?}");
    assert!(percent.iter().all(|percent| (90..110).contains(percent)), "{percent:?}");
}

#[test]
fn a_projects_share_is_measured_by_its_dominant_resource() {
    let mut farm = Farm::new(1, 12);
    let quarter = farm.lab.state.hosts().next().unwrap().memory_bytes / 4;
    let heavy = farm.launch_with("large", 12, |spec| spec.memory_bytes = quarter);
    farm.launch_many(12, "small", 1);
    // The shares are equal when one project has three quarters of the memory and the other three quarters of the slots.
    assert_eq!(farm.place().iter().filter(|runner| heavy.contains(runner)).count(), 3);
}

fn needing(resource: &str, amount: u64) -> impl FnOnce(&mut RunnerSpec) {
    let constraints = Constraints { resources: [(resource.into(), amount)].into(), ..Constraints::default() };
    move |spec| spec.constraints = Some(constraints.into())
}

/// Sets the amount of a resource on a host, or for the whole cluster if `host` is empty.
fn declare(farm: &mut Farm, host: &str, resource: &str, amount: u64) {
    let set = SetResources { host: host.into(), amounts: [(resource.into(), amount)].into() };
    farm.lab.apply_as_admin(Command::SetResources(set)).unwrap();
}

#[test]
fn a_runner_that_needs_all_gpus_is_not_starved_by_those_that_need_one() {
    for host in ["h0", ""] {
        let mut farm = Farm::new(1, 100);
        declare(&mut farm, host, "gpu", 4);
        farm.launch_with("small", 4, needing("gpu", 1));
        farm.place();
        let large = farm.launch_with("small", 1, needing("gpu", 4))[0];
        let waited = (0..20).find(|_| {
            farm.end_one();
            farm.launch_with("small", 1, needing("gpu", 1));
            farm.place();
            farm.is_placed(large)
        });
        assert!(waited.is_some_and(|minutes| minutes < 10), "{waited:?}: {}", farm.explanation(large));
    }
}

#[test]
fn a_named_resource_counts_in_the_fair_share_and_for_a_whole_batch() {
    let mut farm = Farm::new(1, 100);
    declare(&mut farm, "", "licence", 12);
    let heavy = farm.launch_with("large", 12, needing("licence", 3));
    farm.launch_with("small", 12, needing("licence", 1));
    assert_eq!(farm.place().iter().filter(|runner| heavy.contains(runner)).count(), 2);
    declare(&mut farm, "", "seat", 2);
    let batch = farm.launch_with("small", 3, |spec| {
        needing("seat", 1)(spec);
        spec.together = true;
    });
    assert!(
        farm.place().is_empty() && farm.explanation(batch[0]).contains("would take only 2"),
        "{}",
        farm.explanation(batch[0])
    );
}

#[test]
fn only_a_hundred_infeasible_runners_are_examined_and_a_later_one_is_placed() {
    let mut farm = Farm::new(1, 4);
    farm.lab.checks_invariants = false;
    farm.launch_with("small", 1000, |spec| spec.slots = 5);
    let last = farm.launch("small", 1);
    let plan = plan(&View::of(&farm.lab.state), farm.lab.now);
    assert_eq!((plan.unplaced.len(), plan.assign[0].0), (100, last));
}

#[test]
fn a_long_plan_is_cut_into_entries_between_batches() {
    let mut farm = Farm::new(1, 5000);
    farm.lab.checks_invariants = false;
    for _ in 0..4 {
        farm.launch_with("small", 600, |spec| spec.together = true);
    }
    let plan = plan_entries(&View::of(&farm.lab.state), farm.lab.now, 3);
    assert_eq!((plan.entries().map(<[_]>::len).collect::<Vec<_>>(), plan.more), (vec![600; 3], true));
}
