//! Room for large runners. What becomes free is a small part at a time, and somebody small takes it at once. So whoever has
//! waited long is given a host on which nobody as large runs: what becomes free there counts as his, until it is enough.
//!
//! Then the rest of that host is for others, and of equal runners one at a time is given a host. So most hosts go on as
//! before, and large runners keep out small ones as little as small ones do them.

use std::collections::BTreeSet;

use stratavore_model::constraints::{NOTHING, count, enough_for};
use stratavore_model::queue::PRIORITY_STEP_MS;
use stratavore_model::{HostId, HostLoad, HostRecord, Millis, Need, RunnerId, RunnerRecord, misfit};

use crate::planner::Planner;
use crate::queue::Queue;
use crate::score::{lacking, size, taken};

/// Most have found room by themselves until then.
pub(crate) const STARVATION_MS: u64 = 5 * 60_000;

/// Of the queue, in its order.
const LOOKED_AT: usize = 1000;

/// What is settled before the queue has its turn.
#[derive(Debug, Default)]
pub(crate) struct Preferred {
    pub(crate) placed: Vec<(RunnerId, HostId)>,
    /// Whose host has not room enough yet.
    pub(crate) kept: Vec<(RunnerId, HostId)>,
    /// Free slots that this takes.
    pub(crate) slots: u64,
}

/// Places those who have waited long and are larger than all that a host carries, or keeps its room for them.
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
        // Size overtakes a higher priority only after the wait that this is worth.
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

/// Keeps what is free of the shared resources from those behind a runner that has waited long for more of them.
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
    /// What becomes free on this host of the view.
    Later(usize),
}

/// What a runner is given; none where it is as others are, and has its turn like them.
fn give(planner: &Planner<'_, '_>, runner: &RunnerRecord, need: &Need<'_>) -> Option<Given> {
    let (view, empty) = (planner.view, HostLoad::default());
    let would_do = |host: &HostRecord| {
        misfit(host, &empty, need).is_none() && runner.failed_on().all(|failed| failed != host.id)
    };
    // Its runners' mean size rules most hosts out without a look at them.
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
    // The one that lacks least comes first.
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
