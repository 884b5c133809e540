//! Which project is next: one that has gone without for long, else by priority, else by weighted dominant share.
//! The order within a project is the model's, since quota places are given in the same one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use stratavore_model::{HostState, Millis, QueuePlace, REVISED_SINCE, RunnerId, RunnerRecord, State};

/// A project that has waited so long without a start has the next one, whatever the priorities and weights are.
const STARVED_MS: u64 = 30 * 60_000;

/// The whole farm, in the unit of shares.
const WHOLE: u128 = 1 << 44;

/// The pending runners with a quota place, in the order in which they shall be placed.
pub(crate) struct Queue<'a> {
    state: &'a State,
    now: Millis,
    /// Slots, milli CPU and bytes of the hosts that are ready.
    capacity: [u128; 3],
    projects: Vec<Project<'a>>,
    heap: BinaryHeap<Reverse<Place>>,
}

struct Project<'a> {
    placed: [u128; 3],
    weight: u32,
    served_at: Millis,
    rest: Box<dyn Iterator<Item = RunnerId> + 'a>,
}

/// The least is next.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    starved_ms: Reverse<u64>,
    priority: Reverse<i32>,
    share: u128,
    queued: QueuePlace,
    runner: RunnerId,
    project: usize,
}

/// Somebody at the head of the queue; hand it back with what became of it.
pub(crate) struct Next<'a> {
    pub(crate) runner: &'a RunnerRecord,
    project: usize,
}

impl<'a> Queue<'a> {
    pub(crate) fn of(state: &'a State, now: Millis) -> Self {
        let projects = state.queues().filter_map(|(name, placed, rest)| {
            let project = state.project(name)?;
            let served_at = if state.is_at(REVISED_SINCE) { project.served_at } else { now };
            Some(Project { placed, weight: project.weight.max(1), served_at, rest: Box::new(rest) })
        });
        let ready = state.hosts().filter(|host| host.state == HostState::Ready);
        let capacity = ready
            .map(|host| [host.slots.into(), host.cpu_milli.into(), host.memory_bytes.into()])
            .fold([0; 3], sum);
        let mut queue = Self { state, now, capacity, projects: projects.collect(), heap: BinaryHeap::new() };
        for project in 0..queue.projects.len() {
            queue.enter(project);
        }
        queue
    }

    pub(crate) fn next(&mut self) -> Option<Next<'a>> {
        let Reverse(place) = self.heap.pop()?;
        Some(Next { runner: self.state.runner(place.runner)?, project: place.project })
    }

    /// The project's next one takes its place in line, with this one counted if it was placed.
    pub(crate) fn done(&mut self, next: &Next<'a>, placed: bool) {
        if placed {
            let project = &mut self.projects[next.project];
            (project.placed, project.served_at) =
                (sum(project.placed, next.runner.spec.resources()), self.now);
        }
        self.enter(next.project);
    }

    fn enter(&mut self, project: usize) {
        let entry = &mut self.projects[project];
        let Some(runner) = entry.rest.next().and_then(|id| self.state.runner(id)) else { return };
        let waited = self.now.since(runner.created_at.max(entry.served_at));
        let shares = entry
            .placed
            .iter()
            .zip(self.capacity)
            .filter_map(|(placed, all)| placed.saturating_mul(WHOLE).checked_div(all));
        self.heap.push(Reverse(Place {
            starved_ms: Reverse(if waited >= STARVED_MS { waited } else { 0 }),
            priority: Reverse(runner.spec.priority),
            share: shares.max().unwrap_or(0) / u128::from(entry.weight),
            queued: runner.queued,
            runner: runner.id,
            project,
        }));
    }
}

fn sum(one: [u128; 3], other: [u128; 3]) -> [u128; 3] {
    std::array::from_fn(|at| one[at] + other[at])
}
