//! The plan: which runner goes to which host, in queue order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stratavore_model::command::PLACEMENTS_MAX;
use stratavore_model::{HostId, Millis, Need, ProjectName, REVISED_SINCE, RunnerId};

use crate::batch;
use crate::filter::Reason;
use crate::planner::Planner;
use crate::queue::Queue;
use crate::reservation::{Preferred, keep_shared, prefer};
use crate::view::View;

/// Maximum entries that the leader fills from one plan. Each plan examines all hosts again, and runners launched meanwhile wait for the
/// next.
pub const ENTRIES_MAX: usize = 32;

/// A plan that has placed a runner ends after examining this many hosts, since apply waits for it.
const EFFORT_MAX: usize = 2_000_000;

/// The placements for the leader to propose.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// In queue order, after the large runners that have waited long.
    pub assign: Vec<(RunnerId, HostId)>,
    /// Where in `assign` further entries begin.
    breaks: Vec<usize>,
    /// Large runners that have waited long, each with the host whose capacity is reserved until it is enough.
    pub kept: Vec<(RunnerId, HostId)>,
    /// Runners that were examined and fit nowhere. Of many with the same needs, only the first few are examined.
    pub unplaced: Vec<Unplaced>,
    /// The limit was reached: plan again immediately after this plan is applied.
    pub more: bool,
    /// No slot is free on any host after this plan, or the history is full (P26): the remaining queued runners were not examined.
    pub full: bool,
}

impl Plan {
    /// `assign` in parts of at most [`PLACEMENTS_MAX`], with no batch split.
    pub fn entries(&self) -> impl Iterator<Item = &[(RunnerId, HostId)]> {
        let starts = std::iter::once(0).chain(self.breaks.iter().copied());
        let ends = self.breaks.iter().copied().chain([self.assign.len()]);
        starts.zip(ends).map(|(start, end)| &self.assign[start..end]).filter(|entry| !entry.is_empty())
    }

    /// Makes room for `count` more in one entry, unless that takes more than `entries`.
    fn has_room(&mut self, count: usize, entries: usize) -> bool {
        let fits = self.assign.len() - self.breaks.last().unwrap_or(&0) + count <= PLACEMENTS_MAX;
        let begins_next = !fits && self.breaks.len() + 1 < entries;
        if begins_next {
            self.breaks.push(self.assign.len());
        }
        fits || begins_next
    }
}

/// A runner that fits nowhere now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unplaced {
    pub runner: RunnerId,
    /// Shared by all with the same needs. Empty: there is no host, it waits for a quota, for hosts to report (P30), or for its next
    /// start by its restart policy.
    pub reasons: Arc<[Reason]>,
}

/// Plans the placements of one entry for the queue of the view. `now` is the leader's time, not before the state's: it weighs waiting, and
/// ends the back-off of restarts.
#[must_use]
pub fn plan(view: &View<'_>, now: Millis) -> Plan {
    plan_entries(view, now, 1)
}

/// As [`plan`], for up to this many entries.
#[must_use]
pub fn plan_entries(view: &View<'_>, now: Millis, entries: usize) -> Plan {
    let nominated = view.nominees.placements(view.state);
    if !nominated.is_empty() && !view.history_is_full {
        return Plan { assign: nominated, more: true, ..Plan::default() };
    }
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
        if !plan.has_room(batch.len().max(1), entries)
            || (planner.effort > EFFORT_MAX && !plan.assign.is_empty())
        {
            plan.more = true;
            break;
        }
        if !placed.contains(&runner.id) && !planner.quotas.admits(view, runner, batch.len().max(1), now) {
            queue.done(&next, false);
            plan.unplaced.push(Unplaced { runner: runner.id, reasons: Arc::from([]) });
            continue;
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
            planner.place_admitted(runner)
        } else {
            Err(Arc::from([]))
        };
        if found.as_ref().is_err_and(|reasons| !reasons.is_empty()) {
            keep_shared(&mut planner, runner, now);
            if planner.is_known_infeasible(&Need::of(runner)) {
                queue.miss(&next);
            }
        }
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

/// How many runners waiting for a quota place are examined per project.
pub(crate) const QUOTA_WAITERS_MAX: usize = 100;

/// Places runners that wait for a quota place, one for each runner of their project that fits no host: those would use up the quota and
/// never run. Apply moves the quota places.
fn lend(planner: &mut Planner<'_, '_>, plan: &mut Plan, now: Millis) {
    let view = planner.view;
    let state = view.state;
    let mut lenders: BTreeMap<&ProjectName, usize> = BTreeMap::new();
    for runner in plan.unplaced.iter().filter_map(|unplaced| state.runner(unplaced.runner)) {
        if runner.spec.god.is_empty()
            && state.waiting(&runner.project).next().is_some()
            && (stratavore_model::quota::never_fits(state, runner) || planner.fits_nowhere(&Need::of(runner)))
        {
            *lenders.entry(&runner.project).or_default() += 1;
        }
    }
    for (project, mut places) in lenders {
        let waiting = state.waiting(project).take(QUOTA_WAITERS_MAX);
        for runner in waiting.filter(|runner| view.may_start(runner, now) && runner.batch().is_none()) {
            if places == 0 || !plan.has_room(1, 1) {
                break;
            }
            if let Ok(host) = planner.place_again(runner) {
                plan.assign.push((runner.id, host));
                places -= 1;
            }
        }
    }
}

/// Where up to `count` runners of one need that are not in the state yet would go, best first. Fewer than requested when the hosts fill
/// up; none while other runners wait, since those come first. `now` as in [`plan`]; runners in back-off do not count.
#[must_use]
pub fn plan_speculatively<'a>(view: &View<'a>, need: &Need<'a>, count: usize, now: Millis) -> Vec<HostId> {
    if view.state.queue().len() > view.state.backing_off(now).count() {
        return Vec::new();
    }
    let mut planner = Planner::new(view, now);
    (0..count.min(PLACEMENTS_MAX)).map_while(|_| planner.place(need).ok()).collect()
}
