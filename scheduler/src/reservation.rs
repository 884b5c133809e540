//! Reserves capacity for large runners. Capacity becomes free a little at a time, and small runners take it immediately. So a runner
//! that has waited long is given a host that runs nothing as large: capacity freed there is reserved for it until it is enough.
//!
//! The rest of that host is then available to others, and only one of several equal runners is given a host at a time. So most hosts
//! work as before, and neither large nor small runners starve the other kind.

use std::collections::BTreeSet;

use stratavore_model::constraints::{NOTHING, count, enough_for};
use stratavore_model::queue::PRIORITY_STEP_MS;
use stratavore_model::{HostId, HostLoad, HostRecord, Millis, Need, RunnerId, RunnerRecord, misfit};

use crate::planner::Planner;
use crate::queue::Queue;
use crate::score::{lacking, size, taken};

/// Most runners have found capacity without a reservation by then.
pub(crate) const STARVATION_MS: u64 = 5 * 60_000;

/// How many queued runners are examined, in queue order.
const LOOKED_AT: usize = 1000;

/// The placements and reservations made before the queue has its turn.
#[derive(Debug, Default)]
pub(crate) struct Preferred {
    pub(crate) placed: Vec<(RunnerId, HostId)>,
    /// Runners whose host does not have enough capacity yet.
    pub(crate) kept: Vec<(RunnerId, HostId)>,
    /// Free slots that this takes.
    pub(crate) slots: u64,
}

/// Places runners that have waited long and are larger than every runner on a host, or reserves that host's capacity for them.
pub(crate) fn prefer(planner: &mut Planner<'_, '_>, now: Millis) -> Preferred {
    let state = planner.view.state;
    let has_waited = |runner: &RunnerRecord| now.since(runner.created_at) >= STARVATION_MS;
    let (mut preferred, mut shapes) = (Preferred::default(), BTreeSet::new());
    let longest = state.queue().next().and_then(|id| state.runner(id));
    if !longest.is_some_and(has_waited) {
        return preferred;
    }
    let mut queue = Queue::of(state, now);
    let mut highest = i32::MIN;
    for _ in 0..LOOKED_AT {
        let Some(next) = queue.next() else { break };
        let (runner, need) = (next.runner, Need::of(next.runner));
        if runner.spec.priority > highest
            && planner.view.may_start(runner, now)
            && !planner.fits_nowhere(&need)
        {
            highest = runner.spec.priority;
        }
        planner.quotas.pass(planner.view, runner, now);
        // Size overtakes a higher priority only after the wait that the priority difference is worth.
        let steps = u64::try_from(highest.saturating_sub(runner.spec.priority)).unwrap_or(0);
        let waits = has_waited(runner)
            && now.since(runner.created_at) >= steps * PRIORITY_STEP_MS
            && runner.batch().is_none()
            && planner.view.may_start(runner, now)
            && planner.quotas.can_spare(runner)
            && shapes.insert(need.fingerprint());
        let given = if waits { give(planner, runner, &need) } else { None };
        let mut placed = false;
        match given {
            Some(Given::Now) => {
                if let Ok(host) = planner.place_again(runner) {
                    preferred.slots += u64::from(need.slots);
                    preferred.placed.push((runner.id, host));
                    placed = true;
                }
            }
            Some(Given::Later(at)) => {
                let (host, load) = (planner.view.hosts[at].0, &planner.hosts.loads[at]);
                preferred.slots += u64::from(need.slots.min(host.slots.saturating_sub(load.slots)));
                preferred.kept.push((runner.id, host.id));
                planner.take(at, &need);
            }
            None => {}
        }
        queue.done(&next, placed);
    }
    planner.quotas.rewind();
    preferred
}

/// Reserves the free shared resources for a runner that has waited long for more of them, against the runners after it.
pub(crate) fn keep_shared<'a>(planner: &mut Planner<'_, 'a>, runner: &'a RunnerRecord, now: Millis) {
    let need = Need::of(runner);
    let shared = &need.constraints.shared;
    if planner.shared_room(&need) == 0
        && now.since(runner.created_at) >= STARVATION_MS
        && enough_for(shared, planner.view.state.shared_resources(), &NOTHING) > 0
        && !planner.fits_nowhere(&need)
    {
        let all = planner.view.state.shared_resources();
        let short: Vec<_> = shared
            .iter()
            .filter(|(name, needed)| planner.shared.get(*name).unwrap_or(&0) + *needed > all[*name])
            .collect();
        count(&mut planner.shared, short, true);
    }
}

enum Given {
    /// There is room.
    Now,
    /// The capacity that becomes free on this host of the view.
    Later(usize),
}

/// What a runner is given; none if it is no different from the others, and waits its turn like them.
fn give(planner: &Planner<'_, '_>, runner: &RunnerRecord, need: &Need<'_>) -> Option<Given> {
    let (view, empty) = (planner.view, HostLoad::default());
    let would_do = |host: &HostRecord| {
        misfit(host, &empty, need).is_none() && runner.failed_on().all(|failed| failed != host.id)
    };
    // The mean size of a host's runners rules out most hosts without examining each runner.
    let may_be_largest = |at: usize| {
        let (host, load) = &view.hosts[at];
        taken(host, load) < size(host, need) * u64::from(load.runners.max(1))
    };
    if !(0..view.hosts.len()).any(may_be_largest) {
        return None;
    }
    let (mut has_room, mut suitable) = (false, Vec::new());
    for (at, ((host, _), load)) in view.hosts.iter().zip(&planner.hosts.loads).enumerate() {
        if would_do(host) {
            let is_full = misfit(host, load, need).is_some();
            has_room |= !is_full;
            suitable.extend(may_be_largest(at).then(|| (is_full, lacking(host, load, need), at)));
        }
    }
    // The host that lacks least comes first.
    suitable.sort_unstable();
    let is_largest = |at: usize| {
        let host = view.hosts[at].0;
        view.state.runners_on(host.id).all(|other| size(host, &Need::of(other)) < size(host, need))
    };
    let (is_full, _, at) = suitable
        .into_iter()
        .take_while(|(is_full, ..)| !(*is_full && has_room))
        .find(|(.., at)| is_largest(*at))?;
    Some(if is_full { Given::Later(at) } else { Given::Now })
}
