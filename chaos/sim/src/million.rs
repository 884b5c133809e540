//! `stratavore-sim million`: measures how long the planner takes for the largest queue on a large farm, alone and in memory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_model::command::{Assign, LabelHost, Placement};
use stratavore_model::constraints::{Constraints, Group};
use stratavore_model::{Changes, Command, RunnerSpec};
use stratavore_scheduler::{ENTRIES_MAX, View, plan_entries};

use crate::decisions::lab::Lab;

const HOSTS: usize = 10_000;
const PROJECTS: usize = 20;
const LAUNCHES: usize = 1_000;
const PER_LAUNCH: usize = 1_000;

/// Prints lines of "name value unit". Each project is one group, or with `group_per_launch` each of the launches.
pub fn run(group_per_launch: bool) {
    let mut lab = farm();
    for at in 0..LAUNCHES {
        let mut launch = lab.launch_command(&format!("p{}", at % PROJECTS), PER_LAUNCH);
        constrain(&mut launch.spec, at, group_per_launch);
        lab.apply_as_admin(Command::Launch(launch)).expect("a launch");
        forget(&mut lab);
    }
    // Long enough for the planner to check which runners need a reservation.
    lab.advance_clock(10 * 60_000);
    let (mut placed, mut took, mut longest) = (0, Duration::ZERO, Duration::ZERO);
    while lab.state.queue().len() > 0 {
        let started = Instant::now();
        let plan = plan_entries(&View::of(&lab.state), lab.now, ENTRIES_MAX);
        (took, longest) = (took + started.elapsed(), longest.max(started.elapsed()));
        assert!(!plan.assign.is_empty(), "all runners fit, but planning stopped after {placed}");
        placed += plan.assign.len();
        for entry in plan.entries() {
            let placements = entry.iter().map(|&(runner, host)| Placement { runner, host }).collect();
            lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms: None }))
                .expect("placements");
            forget(&mut lab);
        }
    }
    assert_eq!(placed, LAUNCHES * PER_LAUNCH, "every runner is placed exactly once");
    let name = if group_per_launch { "scheduler_thousand_groups" } else { "scheduler_million" };
    println!("{name} {:.3} s", took.as_secs_f64());
    println!("{name}_longest_plan {:.3} ms", longest.as_secs_f64() * 1e3);
    println!("{name}_memory {:.0} MiB", peak_kib() / 1024.0);
}

/// Hosts of three sizes in five zones and 250 racks, of four kinds; every tenth is a spot instance.
fn farm() -> Lab {
    let mut lab = Lab::new();
    lab.checks_invariants = false;
    for at in 0..HOSTS {
        let host = format!("h{at}");
        lab.add_connected_host(&host, [64, 128, 192][at % 3]);
        let labels =
            [("zone", at / 40 % 5), ("rack", at / 40), ("kind", at % 4), ("spot", usize::from(at % 10 == 0))];
        let set = labels.map(|(key, value)| (key.to_owned(), value.to_string())).into();
        lab.apply_as_admin(Command::LabelHost(LabelHost { host, set, remove: Vec::new() })).expect("labels");
    }
    for at in 0..PROJECTS {
        lab.create_project(&format!("p{at}"), 100_000).expect("a project");
    }
    lab
}

/// Gives a launch its constraints: one kind of host, a spread, and an affinity (against its own group, for
/// another group, or against spot instances).
fn constrain(spec: &mut RunnerSpec, at: usize, group_per_launch: bool) {
    let one = |text: String| vec![text.parse().expect("a condition")];
    let (group, variant) = if group_per_launch { (at, at) } else { (0, at % PROJECTS) };
    let mut constraints = Constraints {
        group: Some(Group::named(format!("g{group}"))),
        spread: ["zone", "rack", "host"][variant / 3 % 3].into(),
        ..Constraints::default()
    };
    match variant % 3 {
        0 if group_per_launch => constraints.forbid = one(format!("group:g{group}")),
        // Only `avoid` is possible here, because a project has more runners than there are hosts.
        0 => constraints.avoid = one(format!("group:g{group}")),
        1 => constraints.prefer = one(format!("group:g{}", group.saturating_sub(PROJECTS))),
        _ => constraints.avoid = one("spot=1".into()),
    }
    spec.labels.insert("kind".into(), (at % 4).to_string());
    spec.constraints = Some(Arc::new(constraints));
}

/// Drops the log and the changes, which a real node keeps on disk, so that they do not count as memory use.
fn forget(lab: &mut Lab) {
    lab.log.clear();
    lab.changes = Changes::new();
}

fn peak_kib() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.trim_end_matches("kB").trim().parse().ok())
        .expect("VmHWM (peak memory use) in /proc/self/status")
}
