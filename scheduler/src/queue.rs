//! The order in which pending runners are placed. This module chooses the next project: a starved one first, otherwise the one whose next
//! runner has the highest priority, otherwise the one with the lowest dominant share. That share is the largest fraction of any one
//! resource that the project uses, divided by the project's weight.
//!
//! The `model` crate defines the order within a project, because it admits runners to the project's quota in the same order.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use stratavore_model::constraints::{Amounts, adjust_amounts};
use stratavore_model::runner::queue::RunnersInStartOrder;
use stratavore_model::{HostState, Millis, Need, QueuePlace, RunnerRecord, State};

use crate::plan::QUOTA_WAITERS_MAX;
use crate::reservation::RESERVE_AFTER_MS;

/// A project is starved after waiting this long without a start. It then gets the next start, regardless of priorities and weights.
const STARVED_MS: u64 = 30 * 60_000;

/// The fixed-point value of a share of 100 %.
const FULL_SHARE: u128 = 1 << 44;

/// The pending runners that their project's quota has admitted, in placement order.
pub(crate) struct Queue<'a> {
    state: &'a State,
    now: Millis,
    /// The total slots, thousandths of CPU cores and bytes of memory of the ready hosts.
    capacity: [u128; 3],
    /// The totals of the named resources, such as GPUs: those of the ready hosts, and those that the whole cluster shares.
    named_resources: Amounts,
    projects: Vec<Project<'a>>,
    heap: BinaryHeap<Reverse<QueueKey>>,
}

struct Project<'a> {
    /// The runner that represents the project in the heap.
    head: Option<&'a RunnerRecord>,
    /// The slots, CPU and memory of the project's placed runners, in the units of `Queue::capacity`.
    placed: [u128; 3],
    weight: u32,
    /// When a runner of the project was last placed.
    served_at: Millis,
    named_resources: Amounts,
    rest: RunnersInStartOrder<'a>,
    /// How many runners found no host, by the hash of their requirements.
    infeasible_counts: BTreeMap<u64, usize>,
}

/// The sort key of a project. The project with the smallest key is next.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueKey {
    starved_ms: Reverse<u64>,
    priority: Reverse<i32>,
    share: u128,
    /// The project's waiting time, if it is long and there is a global quota. This breaks ties, so that a project does not lose the quota
    /// that was reserved for it once the other runners have ended and all shares are equal.
    unserved_ms: Reverse<u64>,
    queued: QueuePlace,
    project: usize,
}

/// The runner at the head of the queue. Pass it to [`Queue::advance`] afterwards, or its project yields no more runners.
pub(crate) struct Next<'a> {
    pub(crate) runner: &'a RunnerRecord,
    project: usize,
}

impl<'a> Queue<'a> {
    pub(crate) fn of(state: &'a State, now: Millis) -> Self {
        let projects = state.queues().filter_map(|(name, placed, rest)| {
            let project = state.project(name)?;
            let served_at = project.served_at;
            let (named_resources, infeasible_counts) = (state.resources_held(name).clone(), BTreeMap::new());
            Some(Project {
                head: None,
                placed,
                weight: project.weight.max(1),
                served_at,
                named_resources,
                rest,
                infeasible_counts,
            })
        });
        let (mut capacity, mut named_resources) = ([0; 3], state.shared_resources().clone());
        for host in state.hosts().filter(|host| host.state == HostState::Ready) {
            capacity = sum(capacity, [host.slots.into(), host.cpu_milli.into(), host.memory_bytes.into()]);
            adjust_amounts(&mut named_resources, &host.resources, true);
        }
        let mut queue = Self {
            state,
            now,
            capacity,
            named_resources,
            projects: projects.collect(),
            heap: BinaryHeap::new(),
        };
        for project in 0..queue.projects.len() {
            queue.push_next_runner(project);
        }
        queue
    }

    pub(crate) fn next(&mut self) -> Option<Next<'a>> {
        let Reverse(key) = self.heap.pop()?;
        Some(Next { runner: self.projects[key.project].head?, project: key.project })
    }

    /// Records that no host is left for this runner. After [`QUOTA_WAITERS_MAX`] such runners with equal requirements, the rest are
    /// skipped, so that a million of them cost little. The plan needs to see that many, because each can give its place in the quota to
    /// another runner.
    pub(crate) fn record_infeasible(&mut self, next: &Next<'a>) {
        let (project, fingerprint) = (&mut self.projects[next.project], Need::of(next.runner).fingerprint());
        let runners = project.infeasible_counts.entry(fingerprint).or_default();
        *runners += 1;
        if *runners >= QUOTA_WAITERS_MAX {
            project.rest.skip_fingerprint(fingerprint);
        }
    }

    /// Queues the project's next runner. If `next` was placed, its resources are first added to the project's share.
    pub(crate) fn advance(&mut self, next: &Next<'a>, placed: bool) {
        if placed {
            let project = &mut self.projects[next.project];
            (project.placed, project.served_at) =
                (sum(project.placed, next.runner.spec.resources()), self.now);
            adjust_amounts(&mut project.named_resources, Need::of(next.runner).constraints.amounts(), true);
        }
        self.push_next_runner(next.project);
    }

    fn push_next_runner(&mut self, project: usize) {
        let entry = &mut self.projects[project];
        let Some(runner) = entry.rest.next() else { return };
        let waited = self.now.since(runner.created_at.max(entry.served_at));
        entry.head = Some(runner);
        let named_resources = entry.named_resources.iter().filter_map(|(name, held)| {
            Some((u128::from(*held), u128::from(*self.named_resources.get(name)?)))
        });
        let uses = entry.placed.into_iter().zip(self.capacity).chain(named_resources);
        let shares = uses.filter_map(|(placed, all)| placed.saturating_mul(FULL_SHARE).checked_div(all));
        let has_global_quota = self.state.global_quotas() != stratavore_model::Quotas::default();
        self.heap.push(Reverse(QueueKey {
            starved_ms: Reverse(if waited >= STARVED_MS { waited } else { 0 }),
            priority: Reverse(runner.spec.priority),
            share: shares.max().unwrap_or(0) / u128::from(entry.weight),
            unserved_ms: Reverse(if has_global_quota && waited >= RESERVE_AFTER_MS { waited } else { 0 }),
            queued: runner.queued,
            project,
        }));
    }
}

fn sum(one: [u128; 3], other: [u128; 3]) -> [u128; 3] {
    std::array::from_fn(|at| one[at] + other[at])
}
