//! Computes a plan: which pending runner goes to which host, in queue order. The leader proposes the plan as one or more Raft log
//! entries.
//!
//! A `Need` is what a runner requires of a host. Only admitted runners are in the queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stratavore_model::command::PLACEMENTS_MAX;
use stratavore_model::{HostId, Millis, Need, ProjectName, RunnerId};

use crate::batch;
use crate::filter::Reason;
use crate::planner::Planner;
use crate::queue::Queue;
use crate::reservation::{EarlyPlacements, place_or_reserve_large, reserve_shared};
use crate::view::View;

/// The most log entries that the leader fills from one plan. A larger plan saves examining all hosts again, but delays the runners that
/// are launched meanwhile.
pub const ENTRIES_MAX: usize = 32;

/// A plan that has placed a runner ends after this many examinations of a host. Planning holds the state's lock, so no entry can be
/// applied meanwhile.
const HOSTS_EXAMINED_MAX: usize = 2_000_000;

/// The placements for the leader to propose.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// The placements. Large runners that have waited long come first, and the rest follow in queue order.
    pub assign: Vec<(RunnerId, HostId)>,
    /// The positions in `assign` at which the second and later log entries begin.
    entry_starts: Vec<usize>,
    /// Large runners that have waited long, each with the host whose free capacity is reserved until the runner fits.
    pub reservations: Vec<(RunnerId, HostId)>,
    /// Runners that were examined and not placed. Of many runners with the same need, only the first hundred of a project are examined.
    pub unplaced: Vec<Unplaced>,
    /// Whether more runners may be placeable. If so, the leader should plan again as soon as this plan is applied.
    pub more: bool,
    /// Whether the rest of the queue was skipped, because no slot is left or the event log is too full for more starts (rule P26 in
    /// docs/internals/protocol.md).
    pub full: bool,
}

impl Plan {
    /// Splits `assign` into one slice per log entry, each with at most [`PLACEMENTS_MAX`] placements. A batch is never split.
    pub fn entries(&self) -> impl Iterator<Item = &[(RunnerId, HostId)]> {
        let starts = std::iter::once(0).chain(self.entry_starts.iter().copied());
        let ends = self.entry_starts.iter().copied().chain([self.assign.len()]);
        starts.zip(ends).map(|(start, end)| &self.assign[start..end]).filter(|entry| !entry.is_empty())
    }

    /// Whether `count` more placements fit into one log entry. If the current entry is too full, this begins a new one, unless the plan
    /// would then have more than `entries`.
    fn fit_into_entries(&mut self, count: usize, entries: usize) -> bool {
        let fits = self.assign.len() - self.entry_starts.last().unwrap_or(&0) + count <= PLACEMENTS_MAX;
        let begins_next = !fits && self.entry_starts.len() + 1 < entries;
        if begins_next {
            self.entry_starts.push(self.assign.len());
        }
        fits || begins_next
    }
}

/// A runner that cannot be placed now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unplaced {
    pub runner: RunnerId,
    /// Why the hosts do not fit. Empty if there is no host, or if the runner waits for something else: a quota, the rest of its batch,
    /// the delay before a restart, or the reports of hosts after a restore (rule P30).
    pub reasons: Arc<[Reason]>,
}

/// Plans as many placements as fit into one log entry. `now` is the leader's time, which must not be before the state's time. It
/// determines how long runners have waited, and whether their delay before a restart is over.
#[must_use]
pub fn plan(view: &View<'_>, now: Millis) -> Plan {
    plan_entries(view, now, 1)
}

/// Like [`plan`], but fills up to `entries` log entries.
#[must_use]
pub fn plan_entries(view: &View<'_>, now: Millis, entries: usize) -> Plan {
    // Runners for which sessions were preempted go first, once the capacity for them is free.
    let nominated = view.nominees.placements(view.state);
    if !nominated.is_empty() && !view.history_is_full {
        return Plan { assign: nominated, more: true, ..Plan::default() };
    }
    let mut planner = Planner::new(view, now);
    // Every runner takes a slot. So the loop stops when none is free, and a long queue costs nothing in a full cluster.
    let mut free_slots = view.state.free_slots();
    let can_place = free_slots > 0 && !view.history_is_full;
    let early =
        if can_place { place_or_reserve_large(&mut planner, now) } else { EarlyPlacements::default() };
    free_slots = free_slots.saturating_sub(early.slots);
    let mut batches = BTreeSet::new();
    let mut placed: BTreeSet<_> = early.placed.iter().map(|(runner, _)| *runner).collect();
    let mut plan = Plan { assign: early.placed, reservations: early.reservations, ..Plan::default() };
    let mut queue = Queue::of(view.state, now);
    while let Some(next) = queue.next() {
        let runner = next.runner;
        if free_slots == 0 || view.history_is_full {
            plan.full = true;
            break;
        }
        let is_first_of_batch = runner.batch().is_some_and(|batch| batches.insert(batch));
        let batch = if is_first_of_batch { view.state.batch_of(runner).collect() } else { Vec::new() };
        if !plan.fit_into_entries(batch.len().max(1), entries)
            || (planner.hosts_examined > HOSTS_EXAMINED_MAX && !plan.assign.is_empty())
        {
            plan.more = true;
            break;
        }
        if !placed.contains(&runner.id)
            && !planner.quotas.check_or_reserve(view, runner, batch.len().max(1), now)
        {
            queue.advance(&next, false);
            plan.unplaced.push(Unplaced { runner: runner.id, reasons: Arc::from([]) });
            continue;
        }
        for (member, host) in batch::place(&mut planner, &batch, now) {
            free_slots = free_slots.saturating_sub(runner.spec.slots.into());
            plan.assign.push((member, host));
            placed.insert(member);
        }
        if placed.contains(&runner.id) {
            queue.advance(&next, true);
            continue;
        }
        let found = if view.may_start(runner, now) && runner.batch().is_none() {
            planner.place_admitted(runner)
        } else {
            Err(Arc::from([]))
        };
        if found.as_ref().is_err_and(|reasons| !reasons.is_empty()) {
            reserve_shared(&mut planner, runner, now);
            if planner.is_known_infeasible(&Need::of(runner)) {
                queue.record_infeasible(&next);
            }
        }
        queue.advance(&next, found.is_ok());
        match found {
            Ok(host) => {
                free_slots = free_slots.saturating_sub(Need::of(runner).slots.into());
                plan.assign.push((runner.id, host));
            }
            Err(reasons) => plan.unplaced.push(Unplaced { runner: runner.id, reasons }),
        }
    }
    if !(plan.full || plan.more) {
        lend_quota_places(&mut planner, &mut plan, now);
    }
    plan
}

/// How many runners that are not admitted yet are examined per project.
pub(crate) const QUOTA_WAITERS_MAX: usize = 100;

/// An admitted runner that can never fit would hold its place in the quota forever. For each such runner, this places one runner of the
/// same project that is not admitted yet. Applying the entry moves the place from the one to the other. Runners launched with `--god` are
/// exempt from quotas, so they have no place to lend.
fn lend_quota_places(planner: &mut Planner<'_, '_>, plan: &mut Plan, now: Millis) {
    let view = planner.view;
    let state = view.state;
    let mut lenders: BTreeMap<&ProjectName, usize> = BTreeMap::new();
    for runner in plan.unplaced.iter().filter_map(|unplaced| state.runner(unplaced.runner)) {
        if runner.spec.exemption.is_empty()
            && state.waiting(&runner.project).next().is_some()
            && (stratavore_model::quota::exceeds_quota_alone(state, runner)
                || planner.fits_nowhere(&Need::of(runner)))
        {
            *lenders.entry(&runner.project).or_default() += 1;
        }
    }
    for (project, mut places) in lenders {
        let waiting = state.waiting(project).take(QUOTA_WAITERS_MAX);
        for runner in waiting.filter(|runner| view.may_start(runner, now) && runner.batch().is_none()) {
            if places == 0 || !plan.fit_into_entries(1, 1) {
                break;
            }
            if let Ok(host) = planner.place_within_quota(runner) {
                plan.assign.push((runner.id, host));
                places -= 1;
            }
        }
    }
}

/// Chooses hosts for up to `count` runners with this need that are not in the state yet, so that they can be launched and placed in one
/// step. Returns fewer hosts if the capacity runs out. Returns none if other runners are queued, since those come first; runners that
/// wait before a restart do not count. `now` is as in [`plan`].
#[must_use]
pub fn plan_speculatively<'a>(view: &View<'a>, need: &Need<'a>, count: usize, now: Millis) -> Vec<HostId> {
    if view.state.queue().len() > view.state.runners_in_back_off(now).count() {
        return Vec::new();
    }
    let mut planner = Planner::with_launch(view, Some(need), now);
    (0..count.min(PLACEMENTS_MAX)).map_while(|_| planner.place(need).ok()).collect()
}
