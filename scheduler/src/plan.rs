//! The plan: as many placements as one entry carries.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

use stratavore_model::command::PLACEMENTS_MAX;
use stratavore_model::{
    HostId, HostLoad, Labels, Millis, Misfit, Need, ProjectName, REVISED_SINCE, RunnerId, RunnerRecord,
    fits_nowhere, misfit, session,
};

use crate::batch;
use crate::filter::{Reason, reasons};
use crate::patience::{Preferred, prefer};
use crate::queue::Queue;
use crate::score::{Policy, Rank, rank};
use crate::view::View;

/// What the leader shall propose.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// In the order of the queue behind large ones that have waited long, at most [`PLACEMENTS_MAX`].
    pub assign: Vec<(RunnerId, HostId)>,
    /// Large ones that have waited long, and the host whose room is kept for each until it is enough.
    pub kept: Vec<(RunnerId, HostId)>,
    /// Who was looked at and fits nowhere.
    pub unplaced: Vec<Unplaced>,
    /// The bound was reached: plan again at once after this one is applied.
    pub more: bool,
    /// No slot is free on any host behind this plan, or the history has no room (P26): whoever else is queued was not
    /// looked at.
    pub full: bool,
}

/// A runner that fits nowhere now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unplaced {
    pub runner: RunnerId,
    /// Shared by all with the same needs. Empty: there is no host, it waits for hosts to report (P30), or for its next
    /// start by its restart policy.
    pub reasons: Arc<[Reason]>,
}

/// Plans placements for the queue of the view. `now` is the leader's time, not before the state's: it weighs waiting, and
/// ends the back-off of restarts.
#[must_use]
pub fn plan(view: &View<'_>, now: Millis) -> Plan {
    let mut planner = Planner::new(view, now);
    // Every runner takes a slot, so a long queue before a full cluster costs nothing.
    let mut free_slots = view.state.free_slots();
    let has_room = free_slots > 0 && !view.history_is_full;
    let preferred = if has_room { prefer(&mut planner, now) } else { Preferred::default() };
    free_slots = free_slots.saturating_sub(preferred.slots);
    let mut batches = BTreeSet::new();
    let mut placed: BTreeSet<_> = preferred.placed.iter().map(|(runner, _)| *runner).collect();
    let mut plan = Plan { assign: preferred.placed, kept: preferred.kept, ..Plan::default() };
    let mut queue = Queue::of(view.state, now);
    while let Some(next) = queue.next() {
        let runner = next.runner;
        if free_slots == 0 || view.history_is_full {
            plan.full = true;
            break;
        }
        let is_first_of_batch = runner.batch().is_some_and(|batch| batches.insert(batch));
        let batch = if is_first_of_batch { view.state.batch_of(runner).collect() } else { Vec::new() };
        if plan.assign.len() + batch.len().max(1) > PLACEMENTS_MAX {
            plan.more = true;
            break;
        }
        for (member, host) in batch::place(&mut planner, &batch, now) {
            free_slots = free_slots.saturating_sub(runner.spec.slots.into());
            plan.assign.push((member, host));
            placed.insert(member);
        }
        if placed.contains(&runner.id) {
            queue.done(&next, true);
            continue;
        }
        let found = if view.may_start(runner, now) && runner.batch().is_none() {
            planner.place_again(runner)
        } else {
            Err(Arc::from([]))
        };
        queue.done(&next, found.is_ok());
        match found {
            Ok(host) => {
                free_slots = free_slots.saturating_sub(Need::of(runner).slots.into());
                plan.assign.push((runner.id, host));
            }
            Err(reasons) => plan.unplaced.push(Unplaced { runner: runner.id, reasons }),
        }
    }
    if !(plan.full || plan.more) && view.state.is_at(REVISED_SINCE) {
        lend(&mut planner, &mut plan, now);
    }
    plan
}

/// Who waits for a quota place is looked at in this number per project.
const WAITING_LOOKED_AT: usize = 100;

/// Places runners that wait for a quota place, as many as there are in their project whom no host would take: those would
/// use the quota up and run never. Apply moves the places.
fn lend(planner: &mut Planner<'_, '_>, plan: &mut Plan, now: Millis) {
    let view = planner.view;
    let state = view.state;
    let mut lenders: BTreeMap<&ProjectName, usize> = BTreeMap::new();
    for runner in plan.unplaced.iter().filter_map(|unplaced| state.runner(unplaced.runner)) {
        if runner.spec.god.is_empty()
            && state.waiting(&runner.project).next().is_some()
            && planner.fits_nowhere(&Need::of(runner))
        {
            *lenders.entry(&runner.project).or_default() += 1;
        }
    }
    for (project, mut places) in lenders {
        let waiting = state.waiting(project).take(WAITING_LOOKED_AT).filter_map(|id| state.runner(id));
        for runner in waiting.filter(|runner| view.may_start(runner, now) && runner.batch().is_none()) {
            if places == 0 || plan.assign.len() == PLACEMENTS_MAX {
                break;
            }
            if let Ok(host) = planner.place_again(runner) {
                plan.assign.push((runner.id, host));
                places -= 1;
            }
        }
    }
}

/// Where up to `count` runners of one need would go that are not in the state yet, best first. Fewer than asked for when
/// the hosts fill up; none while others wait, who come first. `now` as in [`plan`]; who backs off does not count.
#[must_use]
pub fn plan_ahead(view: &View<'_>, need: &Need<'_>, count: usize, now: Millis) -> Vec<HostId> {
    if view.state.queue().len() > view.state.backing_off(now).count() {
        return Vec::new();
    }
    let mut planner = Planner::new(view, now);
    (0..count.min(PLACEMENTS_MAX)).map_while(|_| planner.place(need, &[]).ok()).collect()
}

/// So many runners that wait for another start because a host could not carry out the last one are not their own fault: new
/// ones go elsewhere, though that host is the emptiest.
const FAILING_SINCE: u32 = 3;

/// Whether starts succeed there, before all else.
type Place = (bool, Rank);

/// Runners with equal needs share their candidates.
pub(crate) type Shape<'a> = (u32, u64, u64, Option<HostId>, &'a Labels, Option<&'a String>);

enum Candidates {
    /// Hosts that passed every predicate when last seen, best on top; ranks may be out of date.
    Open(BinaryHeap<(Place, usize)>),
    /// Nothing fits any more: within a plan hosts only fill up.
    Exhausted(Arc<[Reason]>),
}

pub(crate) fn shape<'a>(need: &Need<'a>) -> Shape<'a> {
    (need.slots, need.cpu_milli, need.memory_bytes, need.pinned, need.labels, need.feature)
}

pub(crate) struct Planner<'v, 'a> {
    pub(crate) view: &'v View<'a>,
    /// Of the view's hosts, with this plan's placements, and with whoever has room kept for him.
    pub(crate) loads: Vec<HostLoad>,
    shapes: BTreeMap<Shape<'a>, Candidates>,
    /// Needs that were asked about, and whether no host would meet them even if it were empty.
    nowhere: BTreeMap<Shape<'a>, bool>,
    /// Where the last start of runners that back off has failed, and of how many.
    failures: BTreeMap<HostId, u32>,
}

impl<'v, 'a> Planner<'v, 'a> {
    pub(crate) fn new(view: &'v View<'a>, now: Millis) -> Self {
        let loads = view.hosts.iter().map(|(_, load)| *load).collect();
        let mut failures: BTreeMap<HostId, u32> = BTreeMap::new();
        let waiting = view.state.backing_off(now).filter_map(|(_, id)| view.state.runner(id));
        for host in waiting.filter_map(|runner| runner.failed_on().next()) {
            *failures.entry(host).or_default() += 1;
        }
        Self { view, loads, shapes: BTreeMap::new(), nowhere: BTreeMap::new(), failures }
    }

    /// Where a runner goes, if it can be elsewhere than where its last starts failed.
    pub(crate) fn place_again(&mut self, runner: &'a RunnerRecord) -> Result<HostId, Arc<[Reason]>> {
        // A host that shuts down counts as ready until its lease is over.
        let down = runner
            .earlier
            .last()
            .filter(|start| start.exit.reason == "host_shutdown")
            .map(|start| start.host);
        let (need, failed) = (Need::of(runner), runner.failed_on().chain(down).collect::<Vec<_>>());
        let preferred =
            session::of_runner(self.view.state, runner).and_then(|session| session.preferred_host());
        if need.pinned.is_none()
            && preferred.is_some_and(|host| !failed.contains(&host))
            && let Ok(host) = self.place(&Need { pinned: preferred, ..need }, &[])
        {
            return Ok(host);
        }
        self.place(&need, &failed)
    }

    /// The best host; one of `avoided` only if no other will do.
    fn place(&mut self, need: &Need<'a>, avoided: &[HostId]) -> Result<HostId, Arc<[Reason]>> {
        let shape = shape(need);
        let mut heap = match self.shapes.remove(&shape) {
            None => self.candidates(need),
            Some(Candidates::Open(heap)) => heap,
            Some(Candidates::Exhausted(reasons)) => {
                self.shapes.insert(shape, Candidates::Exhausted(Arc::clone(&reasons)));
                return Err(reasons);
            }
        };
        let Some(at) = self.best_but(&mut heap, need, avoided) else {
            let reasons: Arc<[Reason]> = reasons(self.view, &self.loads, need).into();
            self.shapes.insert(shape, Candidates::Exhausted(Arc::clone(&reasons)));
            return Err(reasons);
        };
        self.take(at, need);
        heap.push((self.rank(at), at));
        self.shapes.insert(shape, Candidates::Open(heap));
        Ok(self.view.hosts[at].0.id)
    }

    pub(crate) fn fits_nowhere(&mut self, need: &Need<'a>) -> bool {
        let hosts = self.view.hosts.iter().map(|(host, _)| *host);
        *self.nowhere.entry(shape(need)).or_insert_with(|| fits_nowhere(hosts, need))
    }

    fn rank(&self, at: usize) -> Place {
        let host = self.view.hosts[at].0;
        let starts = self.failures.get(&host.id).is_none_or(|runners| *runners < FAILING_SINCE);
        (starts, rank(self.view.policy, host, &self.loads[at]))
    }

    fn candidates(&self, need: &Need<'_>) -> BinaryHeap<(Place, usize)> {
        let hosts = self.view.hosts.iter().enumerate();
        let fits = hosts.filter(|(at, (host, _))| misfit(host, &self.loads[*at], need).is_none());
        fits.map(|(at, _)| (self.rank(at), at)).collect()
    }

    fn best_but(
        &self,
        heap: &mut BinaryHeap<(Place, usize)>,
        need: &Need<'_>,
        avoided: &[HostId],
    ) -> Option<usize> {
        let is_avoided = |at: &usize| avoided.contains(&self.view.hosts[*at].0.id);
        let (mut best, mut passed_over) = (self.best(heap, need), Vec::new());
        while let Some(at) = best.filter(is_avoided) {
            passed_over.push(at);
            best = self.best(heap, need);
        }
        if best.is_none() && !passed_over.is_empty() {
            best = Some(passed_over.remove(0));
        }
        heap.extend(passed_over.into_iter().map(|at| (self.rank(at), at)));
        best
    }

    /// Takes the best host out of the heap. Ranks are brought up to date when they come to the top: spreading, they
    /// only fall, so nothing better hides below; bin-packing, `take` has entered the risen ones anew.
    fn best(&self, heap: &mut BinaryHeap<(Place, usize)>, need: &Need<'_>) -> Option<usize> {
        while let Some((stored, at)) = heap.pop() {
            let current = self.rank(at);
            if misfit(self.view.hosts[at].0, &self.loads[at], need).is_some_and(Misfit::is_resource) {
                continue;
            }
            if stored == current {
                return Some(at);
            }
            if self.view.policy == Policy::Spread {
                heap.push((current, at));
            }
        }
        None
    }

    pub(crate) fn take(&mut self, at: usize, need: &Need<'_>) {
        self.loads[at] = self.loads[at].with(need);
        if self.view.policy == Policy::BinPack {
            self.enter_anew(at);
        }
    }

    /// Bin-packing, a host that took a runner rises for all other shapes too.
    fn enter_anew(&mut self, at: usize) {
        let ((host, _), load) = (self.view.hosts[at], self.loads[at]);
        let rank = self.rank(at);
        for ((slots, cpu_milli, memory_bytes, pinned, labels, feature), candidates) in &mut self.shapes {
            let need = Need {
                slots: *slots,
                cpu_milli: *cpu_milli,
                memory_bytes: *memory_bytes,
                labels,
                pinned: *pinned,
                feature: *feature,
            };
            if let Candidates::Open(heap) = candidates
                && misfit(host, &load, &need).is_none()
            {
                heap.push((rank, at));
            }
        }
    }
}
