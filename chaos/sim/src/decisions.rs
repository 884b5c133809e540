//! `stratavore-sim decisions`: an in-memory benchmark of runner placement, which the leader computes between two commits.

use std::time::{Duration, Instant};

use stratavore_model::command::{Assign, Placement};
use stratavore_model::{Command, State};
use stratavore_scheduler::{Plan, View, plan};

use lab::Lab;

#[path = "../../../model/tests/lab/mod.rs"]
pub(crate) mod lab;

/// The number of hosts that the performance target refers to.
const HOSTS: usize = 5_000;
/// Slots of each host: twice what is placed below, so that planning never runs out of room.
const SLOTS: u32 = 20;
/// Runners that are placed, over several projects that share fairly.
const RUNNERS: usize = 50_000;
const PROJECTS: usize = 10;
/// Runners per launch: the most that one log entry carries.
const PER_LAUNCH: usize = 1_000;
/// The number of one-runner placements that are timed for the 99th percentile.
const SINGLES: usize = 500;
/// Queued runners that cannot be placed on any host.
const STUCK: usize = 95_000;

/// Prints the decisions per second for a long queue, and the time for a single decision, as lines of "name value unit".
pub fn run() {
    let mut lab = farm();
    for at in 0..RUNNERS / PER_LAUNCH {
        lab.launch(&format!("p{}", at % PROJECTS), PER_LAUNCH);
    }
    let (mut placed, mut took) = (0, Duration::ZERO);
    loop {
        let (plan, round) = timed(&lab.state);
        took += round;
        placed += plan.assign.len();
        commit(&mut lab, &plan);
        if !plan.more {
            break;
        }
    }
    assert_eq!(placed, RUNNERS, "the hosts have enough slots for every runner");
    println!("scheduler_decisions {:.3} 1/s", placed as f64 / took.as_secs_f64());
    let single = (0..SINGLES).map(|_| {
        lab.launch("p0", 1);
        let (plan, took) = timed(&lab.state);
        assert_eq!(plan.assign.len(), 1);
        commit(&mut lab, &plan);
        took
    });
    println!("scheduler_single_p99 {:.3} ms", percentile(single.collect(), 99));
    println!("scheduler_full_cluster_plan {:.3} ms", percentile(full_cluster(), 50));
    println!("scheduler_misfits_plan {:.3} ms", percentile(misfits(), 50));
}

/// The given percentile of `times`, in milliseconds.
fn percentile(mut times: Vec<Duration>, percent: usize) -> f64 {
    times.sort_unstable();
    times[times.len().saturating_sub(1) * percent / 100].as_secs_f64() * 1e3
}

fn farm() -> Lab {
    let mut lab = Lab::new();
    lab.checks_invariants = false;
    for at in 0..HOSTS {
        lab.add_connected_host(&format!("h{at}"), SLOTS);
    }
    for at in 0..PROJECTS {
        lab.create_project(&format!("p{at}"), 100_000).expect("a project");
    }
    lab
}

fn timed(state: &State) -> (Plan, Duration) {
    let started = Instant::now();
    let plan = plan(&View::of(state), state.now());
    (plan, started.elapsed())
}

fn commit(lab: &mut Lab, plan: &Plan) {
    let placements = plan.assign.iter().map(|(runner, host)| Placement { runner: *runner, host: *host });
    lab.apply_as_system(Command::Assign(Assign { placements: placements.collect(), task_hold_ms: None }))
        .expect("placements");
}

/// Times planning while every slot is taken and a long queue waits.
fn full_cluster() -> Vec<Duration> {
    let mut lab = Lab::new();
    lab.checks_invariants = false;
    lab.add_connected_host("only", 1);
    lab.create_project("p0", 100_000).expect("a project");
    for _ in 0..STUCK / PER_LAUNCH {
        lab.launch("p0", PER_LAUNCH);
    }
    let (plan, _) = timed(&lab.state);
    commit(&mut lab, &plan);
    samples(&lab.state)
}

/// Times planning while there is free capacity, but no runner in a long queue fits.
fn misfits() -> Vec<Duration> {
    let mut lab = Lab::new();
    lab.checks_invariants = false;
    lab.add_connected_host("only", SLOTS);
    lab.create_project("p0", 100_000).expect("a project");
    for _ in 0..STUCK / PER_LAUNCH {
        let mut launch = lab.launch_command("p0", PER_LAUNCH);
        launch.spec.labels.insert("gpu".into(), "yes".into());
        lab.apply_as_admin(Command::Launch(launch)).expect("a launch");
    }
    samples(&lab.state)
}

fn samples(state: &State) -> Vec<Duration> {
    let one = |_| {
        let (plan, took) = timed(state);
        assert!(plan.assign.is_empty());
        took
    };
    (0..20).map(one).collect()
}
