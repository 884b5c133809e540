//! Tests quotas in plans: no planned placement is refused, shares stay fair, and no runner starves. `Lab` is the `model` crate's test
//! fixture, a state to which commands are applied.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../model/tests/lab/mod.rs"]
mod lab;

use std::collections::VecDeque;

use lab::Lab;
use stratavore_model::command::{Assign, Placement, SetResourceQuotas};
use stratavore_model::{Command, Exit, HostId, Reply, RunnerId, RunnerState};
use stratavore_scheduler::{View, explain, plan};

const MINUTE: u64 = 60_000;
const UNIT: u64 = 16 << 20;

/// A cluster with ample hosts, and a global memory quota that is counted in multiples of [`UNIT`].
struct Farm {
    lab: Lab,
    running: VecDeque<(RunnerId, HostId)>,
}

impl Farm {
    fn new(units: u64) -> Self {
        let mut lab = Lab::new();
        (0..20).for_each(|index| _ = lab.add_connected_host(&format!("h{index}"), 50));
        ["web", "api"].iter().for_each(|name| _ = lab.create_project(name, 1000).unwrap());
        let set = SetResourceQuotas { memory_bytes: Some(units * UNIT), ..Default::default() };
        lab.apply_as_admin(Command::SetResourceQuotas(set)).unwrap();
        Self { lab, running: VecDeque::new() }
    }

    fn launch(&mut self, project: &str, count: usize, units: u64, together: bool) -> Vec<RunnerId> {
        let mut launch = self.lab.launch_command(project, count);
        (launch.spec.memory_bytes, launch.spec.together) = (units * UNIT, together);
        let ids = launch.ids.clone();
        self.lab.apply_as_admin(Command::Launch(launch)).unwrap();
        ids
    }

    fn place(&mut self) -> Vec<RunnerId> {
        let planned = plan(&View::of(&self.lab.state), self.lab.now).assign;
        let placements = planned.iter().map(|&(runner, host)| Placement { runner, host }).collect();
        let reply =
            self.lab.apply_as_system(Command::Assign(Assign { placements, task_hold_ms: None })).unwrap();
        assert!(matches!(&reply, Reply::Assigned { refused, .. } if refused.is_empty()), "{reply:?}");
        self.running.extend(&planned);
        planned.into_iter().map(|(runner, _)| runner).collect()
    }

    /// Advances the time by a minute, and ends the oldest running runner.
    fn end_one(&mut self) {
        self.lab.advance_clock(MINUTE);
        let (runner, host) = self.running.pop_front().unwrap();
        let epoch = self.lab.state.runner(runner).unwrap().epoch.unwrap();
        let mut ended = self.lab.build_observation(runner, epoch, 1, RunnerState::Terminated);
        ended.exit = Some(Exit { code: Some(0), reason: "exited".into(), ..Exit::default() });
        self.lab.report(host, vec![ended]).unwrap();
    }
}

#[test]
fn a_project_that_comes_later_gets_its_half_of_a_global_quota_at_once() {
    let mut farm = Farm::new(8);
    farm.launch("web", 40, 1, false);
    assert_eq!(farm.place().len(), 8);
    farm.lab.advance_clock(10 * MINUTE);
    let later = farm.launch("api", 40, 1, false);
    for _ in 0..3 {
        farm.end_one();
        assert!(matches!(farm.place()[..], [one] if later.contains(&one)));
    }
    for _ in 0..20 {
        farm.end_one();
        assert_eq!(farm.place().len(), 1);
    }
    assert_eq!(farm.running.iter().filter(|(runner, _)| later.contains(runner)).count(), 4);
}

#[test]
fn freed_quota_is_reserved_for_a_large_runner_or_batch_that_has_waited_long() {
    for (count, units) in [(1, 4), (4, 1)] {
        let mut farm = Farm::new(4);
        let small = farm.launch("web", 40, 1, false);
        farm.place();
        let large = farm.launch("api", count, units, count > 1);
        let minutes = (1..20).find(|minute| {
            farm.end_one();
            let placed = farm.place();
            if *minute == 5 {
                let why = explain(&View::of(&farm.lab.state), small[39], farm.lab.now).unwrap().summary;
                assert!(why.contains("global quota max-memory is kept for api-1"), "{why}");
            }
            placed == large
        });
        assert_eq!(minutes, Some(8));
    }
}
