//! Room for large runners. What becomes free is a small part at a time, and somebody small takes it at once. So whoever has
//! waited long is given a host on which nobody as large runs: what becomes free there counts as his, until it is enough.
//!
//! Then the rest of that host is for others, and of equal runners one at a time is given a host. So most hosts go on as
//! before, and large runners keep out small ones as little as small ones do them.

use std::collections::BTreeSet;

use stratavore_model::queue::PRIORITY_STEP_MS;
use stratavore_model::{HostId, HostLoad, HostRecord, Millis, Need, RunnerId, RunnerRecord, misfit};

use crate::plan::{Planner, shape};
use crate::queue::Queue;
use crate::score::{lacking, size};

/// Most have found room by themselves until then.
pub(crate) const PATIENCE_MS: u64 = 5 * 60_000;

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
    let has_waited = |runner: &RunnerRecord| now.since(runner.created_at) >= PATIENCE_MS;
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
        // Size overtakes a higher priority only after the wait that this is worth.
        let steps = u64::try_from(highest.saturating_sub(runner.spec.priority)).unwrap_or(0);
        let waits = has_waited(runner)
            && now.since(runner.created_at) >= steps * PRIORITY_STEP_MS
            && runner.batch().is_none()
            && planner.view.may_start(runner, now)
            && shapes.insert(shape(&need));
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
                let ((host, _), load) = (planner.view.hosts[at], &planner.loads[at]);
                preferred.slots += u64::from(need.slots.min(host.slots.saturating_sub(load.slots)));
                preferred.kept.push((runner.id, host.id));
                planner.take(at, &need);
            }
            None => {}
        }
        queue.done(&next, placed);
    }
    preferred
}

enum Given {
    /// There is room.
    Now,
    /// What becomes free on this host of the view.
    Later(usize),
}

/// What a runner is given; none where it is as others are, and has its turn like them.
fn give(planner: &Planner<'_, '_>, runner: &RunnerRecord, need: &Need<'_>) -> Option<Given> {
    let hosts = planner.view.hosts.iter().map(|(host, _)| *host).zip(&planner.loads).enumerate();
    let would_do = |host: &HostRecord| {
        misfit(host, &HostLoad::default(), need).is_none()
            && runner.failed_on().all(|failed| failed != host.id)
    };
    // The one that lacks least comes first.
    let mut suitable: Vec<_> = hosts
        .filter(|(_, (host, _))| would_do(host))
        .map(|(at, (host, load))| (misfit(host, load, need).is_some(), lacking(host, load, need), at))
        .collect();
    suitable.sort_unstable();
    let is_largest = |at: usize| {
        let host = planner.view.hosts[at].0;
        let mut others = planner.view.state.runners_on(host.id);
        others.all(|other| size(host, &Need::of(other)) < size(host, need))
    };
    let has_room = suitable.first().is_some_and(|(is_full, ..)| !is_full);
    match suitable.into_iter().find(|(_, _, at)| is_largest(*at))? {
        (false, ..) => Some(Given::Now),
        (true, _, at) => (!has_room).then_some(Given::Later(at)),
    }
}
