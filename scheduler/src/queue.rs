//! Chooses the next project: a starved one first, else by priority, else by weighted dominant share. The model defines the order within
//! a project, since quota places are given in that same order.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use stratavore_model::constraints::{Amounts, count};
use stratavore_model::queue::InOrder;
use stratavore_model::{HostState, Millis, Need, QueuePlace, REVISED_SINCE, RunnerRecord, State};

use crate::plan::QUOTA_WAITERS_MAX;
use crate::reservation::STARVATION_MS;

/// A project that has waited this long without a start gets the next one, regardless of priorities and weights.
const STARVED_MS: u64 = 30 * 60_000;

/// The whole farm, in the unit of shares.
const WHOLE: u128 = 1 << 44;

/// The pending runners with a quota place, in placement order.
pub(crate) struct Queue<'a> {
    state: &'a State,
    now: Millis,
    /// Slots, milli CPU and bytes of the hosts that are ready.
    capacity: [u128; 3],
    /// Their countable resources, and the shared ones.
    named: Amounts,
    projects: Vec<Project<'a>>,
    heap: BinaryHeap<Reverse<QueueKey>>,
}

struct Project<'a> {
    /// The runner that represents the project in the heap.
    head: Option<&'a RunnerRecord>,
    placed: [u128; 3],
    weight: u32,
    served_at: Millis,
    named: Amounts,
    rest: InOrder<'a>,
    /// Counts the runners for which no host was left, by the fingerprint of their need.
    misses: BTreeMap<u64, usize>,
}

/// The least is next.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueKey {
    starved_ms: Reverse<u64>,
    priority: Reverse<i32>,
    share: u128,
    /// Under a global quota: a project for which quota was reserved must not lose it on a tie once the other runners have ended.
    unserved_ms: Reverse<u64>,
    queued: QueuePlace,
    project: usize,
}

/// The runner at the head of the queue; hand it back with the outcome.
pub(crate) struct Next<'a> {
    pub(crate) runner: &'a RunnerRecord,
    project: usize,
}

impl<'a> Queue<'a> {
    pub(crate) fn of(state: &'a State, now: Millis) -> Self {
        let projects = state.queues().filter_map(|(name, placed, rest)| {
            let project = state.project(name)?;
            let served_at = if state.is_at(REVISED_SINCE) { project.served_at } else { now };
            let (named, misses) = (state.resources_held(name).clone(), BTreeMap::new());
            Some(Project {
                head: None,
                placed,
                weight: project.weight.max(1),
                served_at,
                named,
                rest,
                misses,
            })
        });
        let (mut capacity, mut named) = ([0; 3], state.shared_resources().clone());
        for host in state.hosts().filter(|host| host.state == HostState::Ready) {
            capacity = sum(capacity, [host.slots.into(), host.cpu_milli.into(), host.memory_bytes.into()]);
            count(&mut named, &host.resources, true);
        }
        let mut queue =
            Self { state, now, capacity, named, projects: projects.collect(), heap: BinaryHeap::new() };
        for project in 0..queue.projects.len() {
            queue.enter(project);
        }
        queue
    }

    pub(crate) fn next(&mut self) -> Option<Next<'a>> {
        let Reverse(place) = self.heap.pop()?;
        Some(Next { runner: self.projects[place.project].head?, project: place.project })
    }

    /// No host is left for the runner's need. A queue of a million runners that fit nowhere must not cost a check of each; only as many
    /// are examined as can lend their quota places.
    pub(crate) fn miss(&mut self, next: &Next<'a>) {
        let (project, fingerprint) = (&mut self.projects[next.project], Need::of(next.runner).fingerprint());
        let misses = project.misses.entry(fingerprint).or_default();
        *misses += 1;
        if *misses >= QUOTA_WAITERS_MAX {
            project.rest.skip_all(fingerprint);
        }
    }

    /// The project's next runner moves up, with this one counted if it was placed.
    pub(crate) fn done(&mut self, next: &Next<'a>, placed: bool) {
        if placed {
            let project = &mut self.projects[next.project];
            (project.placed, project.served_at) =
                (sum(project.placed, next.runner.spec.resources()), self.now);
            count(&mut project.named, Need::of(next.runner).constraints.amounts(), true);
        }
        self.enter(next.project);
    }

    fn enter(&mut self, project: usize) {
        let entry = &mut self.projects[project];
        let Some(runner) = entry.rest.next() else { return };
        let waited = self.now.since(runner.created_at.max(entry.served_at));
        entry.head = Some(runner);
        let named = entry
            .named
            .iter()
            .filter_map(|(name, held)| Some((u128::from(*held), u128::from(*self.named.get(name)?))));
        let uses = entry.placed.into_iter().zip(self.capacity).chain(named);
        let shares = uses.filter_map(|(placed, all)| placed.saturating_mul(WHOLE).checked_div(all));
        let has_global_quota = self.state.global_quotas() != stratavore_model::Quotas::default();
        self.heap.push(Reverse(QueueKey {
            starved_ms: Reverse(if waited >= STARVED_MS { waited } else { 0 }),
            priority: Reverse(runner.spec.priority),
            share: shares.max().unwrap_or(0) / u128::from(entry.weight),
            unserved_ms: Reverse(if has_global_quota && waited >= STARVATION_MS { waited } else { 0 }),
            queued: runner.queued,
            project,
        }));
    }
}

fn sum(one: [u128; 3], other: [u128; 3]) -> [u128; 3] {
    std::array::from_fn(|at| one[at] + other[at])
}
