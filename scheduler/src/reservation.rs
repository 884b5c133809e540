//! Keeps large runners from starving. Capacity becomes free a little at a time, and small runners take it immediately. So a runner that
//! has waited long reserves a host on which all runners are smaller than it. Capacity that becomes free there is held until the runner
//! fits.
//!
//! The rest of that host stays available to others, and of several runners with equal requirements only one has a reservation at a time.
//! So most hosts work as before, and small runners do not starve either.

use std::collections::BTreeSet;

use stratavore_model::constraints::{NO_AMOUNTS, adjust_amounts, count_runners_that_fit};
use stratavore_model::runner::queue::PRIORITY_STEP_MS;
use stratavore_model::{
    HostId, HostLoad, HostRecord, Millis, Need, RunnerId, RunnerRecord, first_misfit_reason,
};

use crate::planner::Planner;
use crate::queue::Queue;
use crate::score::{lacking, size, taken};

/// How long a runner must wait before capacity is reserved for it. Most runners are placed by then.
pub(crate) const RESERVE_AFTER_MS: u64 = 5 * 60_000;

/// How many queued runners are examined, in queue order.
const RUNNERS_EXAMINED_MAX: usize = 1000;

/// The placements and reservations that are made before the queue is processed in order.
#[derive(Debug, Default)]
pub(crate) struct EarlyPlacements {
    pub(crate) placed: Vec<(RunnerId, HostId)>,
    /// Runners with a reservation, each with its host.
    pub(crate) reservations: Vec<(RunnerId, HostId)>,
    /// The number of free slots that the placements and reservations take.
    pub(crate) slots: u64,
}

/// Places runners that have waited long and are larger than every runner on a host, or reserves that host's capacity for them.
pub(crate) fn place_or_reserve_large(planner: &mut Planner<'_, '_>, now: Millis) -> EarlyPlacements {
    let state = planner.view.state;
    let has_waited = |runner: &RunnerRecord| now.since(runner.created_at) >= RESERVE_AFTER_MS;
    let (mut early, mut seen_needs) = (EarlyPlacements::default(), BTreeSet::new());
    let oldest = state.queue().next().and_then(|id| state.runner(id));
    if !oldest.is_some_and(has_waited) {
        return early;
    }
    let mut queue = Queue::of(state, now);
    let mut highest_priority = i32::MIN;
    for _ in 0..RUNNERS_EXAMINED_MAX {
        let Some(next) = queue.next() else { break };
        let (runner, need) = (next.runner, Need::of(next.runner));
        if runner.spec.priority > highest_priority
            && planner.view.may_start(runner, now)
            && !planner.fits_nowhere(&need)
        {
            highest_priority = runner.spec.priority;
        }
        planner.quotas.visit(planner.view, runner, now);
        // A runner may overtake one with a higher priority only after waiting `PRIORITY_STEP_MS` for each step of difference.
        let steps = u64::try_from(highest_priority.saturating_sub(runner.spec.priority)).unwrap_or(0);
        let qualifies = has_waited(runner)
            && now.since(runner.created_at) >= steps * PRIORITY_STEP_MS
            && runner.batch().is_none()
            && planner.view.may_start(runner, now)
            && planner.quotas.may_skip_queue(runner)
            && seen_needs.insert(need.fingerprint());
        let availability = if qualifies { find_host(planner, runner, &need) } else { None };
        let mut placed = false;
        match availability {
            Some(Availability::Now) => {
                if let Ok(host) = planner.place_within_quota(runner) {
                    early.slots += u64::from(need.slots);
                    early.placed.push((runner.id, host));
                    placed = true;
                }
            }
            Some(Availability::Later(index)) => {
                let (host, load) = (planner.view.hosts[index].0, &planner.hosts.loads[index]);
                early.slots += u64::from(need.slots.min(host.slots.saturating_sub(load.slots)));
                early.reservations.push((runner.id, host.id));
                planner.take(index, &need);
            }
            None => {}
        }
        queue.advance(&next, placed);
    }
    planner.quotas.clear_reservations();
    early
}

/// If a runner has waited long for resources that the whole cluster shares, such as licences, counts them as taken, so that the runners
/// after it cannot get them.
pub(crate) fn reserve_shared<'a>(planner: &mut Planner<'_, 'a>, runner: &'a RunnerRecord, now: Millis) {
    let need = Need::of(runner);
    let shared = &need.constraints.shared;
    if planner.runners_allowed_by_shared(&need) == 0
        && now.since(runner.created_at) >= RESERVE_AFTER_MS
        && count_runners_that_fit(shared, planner.view.state.shared_resources(), &NO_AMOUNTS) > 0
        && !planner.fits_nowhere(&need)
    {
        let totals = planner.view.state.shared_resources();
        let short: Vec<_> = shared
            .iter()
            .filter(|(name, needed)| planner.shared.get(*name).unwrap_or(&0) + *needed > totals[*name])
            .collect();
        adjust_amounts(&mut planner.shared, short, true);
    }
}

enum Availability {
    /// The runner fits a host now.
    Now,
    /// The runner must wait for capacity on the host with this index in the view.
    Later(usize),
}

/// Looks for a suitable host on which every runner is smaller than this one. Returns `None` if there is no such host, or if the runner
/// would have to reserve one although it fits elsewhere now. The runner then waits for its turn in the queue.
fn find_host(planner: &Planner<'_, '_>, runner: &RunnerRecord, need: &Need<'_>) -> Option<Availability> {
    let (view, empty) = (planner.view, HostLoad::default());
    let is_suitable = |host: &HostRecord| {
        first_misfit_reason(host, &empty, need).is_none()
            && runner.hosts_that_failed_to_start().all(|failed| failed != host.id)
    };
    // The mean size of a host's runners rules out most hosts without examining each runner.
    let may_be_largest = |index: usize| {
        let (host, load) = &view.hosts[index];
        taken(host, load) < size(host, need) * u64::from(load.runners.max(1))
    };
    if !(0..view.hosts.len()).any(may_be_largest) {
        return None;
    }
    let (mut has_room, mut suitable) = (false, Vec::new());
    for (index, ((host, _), load)) in view.hosts.iter().zip(&planner.hosts.loads).enumerate() {
        if is_suitable(host) {
            let is_full = first_misfit_reason(host, load, need).is_some();
            has_room |= !is_full;
            suitable.extend(may_be_largest(index).then(|| (is_full, lacking(host, load, need), index)));
        }
    }
    // Hosts that fit now come first, then those that lack the least capacity.
    suitable.sort_unstable();
    let is_largest = |index: usize| {
        let host = view.hosts[index].0;
        view.state.runners_on(host.id).all(|other| size(host, &Need::of(other)) < size(host, need))
    };
    let (is_full, _, index) = suitable
        .into_iter()
        .take_while(|(is_full, ..)| !(*is_full && has_room))
        .find(|(.., index)| is_largest(*index))?;
    Some(if is_full { Availability::Later(index) } else { Availability::Now })
}
