//! Batches whose runners all start together (gang scheduling).

use stratavore_model::constraints::{Amounts, NOTHING, enough_for};
use stratavore_model::{HostId, HostLoad, Millis, Need, RunnerId, RunnerRecord, misfit};

use crate::planner::Planner;
use crate::reservation::STARVATION_MS;
use crate::view::View;

/// Hosts for the whole batch, or none. A batch that has waited long reserves the capacity that it finds anyway, so that runners after it
/// in the queue do not use up each slot as it becomes free.
pub(crate) fn place<'a>(
    planner: &mut Planner<'_, 'a>,
    batch: &[&'a RunnerRecord],
    now: Millis,
) -> Vec<(RunnerId, HostId)> {
    let view = planner.view;
    let is_ready = batch.iter().all(|runner| runner.admitted && view.may_start(runner, now));
    let Some(first) = batch.first().filter(|_| is_ready) else { return Vec::new() };
    let fits =
        room(view, first, batch.len(), &planner.shared, |at| planner.hosts.loads[at].clone()) == batch.len();
    if !fits
        && (now.since(first.created_at) < STARVATION_MS
            || room(view, first, batch.len(), &NOTHING, |_| HostLoad::default()) < batch.len())
    {
        return Vec::new();
    }
    let placed =
        batch.iter().map_while(|runner| Some((runner.id, planner.place_again(runner).ok()?))).collect();
    if fits { placed } else { Vec::new() }
}

/// How many runners like `runner` fit on the hosts, given these loads and this use of shared resources, up to `most`.
fn room(
    view: &View<'_>,
    runner: &RunnerRecord,
    most: usize,
    shared: &Amounts,
    load: impl Fn(usize) -> HostLoad,
) -> usize {
    let need = &Need::of(runner);
    let places = view.hosts.iter().enumerate().flat_map(|(at, (host, _))| {
        std::iter::successors(Some(load(at)), |load| Some(load.with(need)))
            .take_while(|load| misfit(host, load, need).is_none())
    });
    places.take(most.min(enough_for(&need.constraints.shared, view.state.shared_resources(), shared))).count()
}

/// Why the batch of `runner` cannot start; none if it can, or if there is no batch.
pub(crate) fn why(view: &View<'_>, runner: &RunnerRecord) -> Option<String> {
    let (size, project) = (view.state.batch_of(runner).count(), &runner.project);
    let admitted = view.state.batch_of(runner).filter(|runner| runner.admitted).count();
    let now = room(view, runner, size, view.state.shared_in_use(), |at| view.hosts[at].1.clone());
    let ever = room(view, runner, size, &NOTHING, |_| HostLoad::default());
    if admitted < size {
        Some(format!(
            "quota_reached: {size} start together, and project {project} has quota for {admitted} of them"
        ))
    } else if ever < size {
        Some(format!(
            "no_capacity: {size} start together, and even empty the ready hosts would take only {ever}"
        ))
    } else {
        (now < size).then(|| format!("no_capacity: {size} start together, and there is room for {now}"))
    }
}
