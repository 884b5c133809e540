//! Places batches (gang scheduling).
//!
//! Shared resources, such as licences, are counted for the whole cluster instead of per host.

use stratavore_model::constraints::{Amounts, NO_AMOUNTS, count_runners_that_fit};
use stratavore_model::{HostId, HostLoad, Millis, Need, RunnerId, RunnerRecord, first_misfit_reason};

use crate::planner::Planner;
use crate::reservation::RESERVE_AFTER_MS;
use crate::view::View;

/// Returns a host for every runner of the batch, or nothing. If the batch does not fit but has waited long, it still takes the free
/// capacity in `planner`. Otherwise the runners after it in the queue would use up each slot as it becomes free.
pub(crate) fn place<'a>(
    planner: &mut Planner<'_, 'a>,
    batch: &[&'a RunnerRecord],
    now: Millis,
) -> Vec<(RunnerId, HostId)> {
    let view = planner.view;
    let is_ready = batch.iter().all(|runner| runner.admitted && view.may_start(runner, now));
    let Some(first) = batch.first().filter(|_| is_ready) else { return Vec::new() };
    let fits =
        count_fitting(view, first, batch.len(), &planner.shared, |index| planner.hosts.loads[index].clone())
            == batch.len();
    if !fits
        && (now.since(first.created_at) < RESERVE_AFTER_MS
            || count_fitting(view, first, batch.len(), &NO_AMOUNTS, |_| HostLoad::default()) < batch.len())
    {
        return Vec::new();
    }
    let placed = batch
        .iter()
        .map_while(|runner| Some((runner.id, planner.place_within_quota(runner).ok()?)))
        .collect();
    if fits { placed } else { Vec::new() }
}

/// How many runners like `runner` fit on the hosts, up to `limit`. `load` gives the load of the host at an index, and `shared` is the
/// amount of shared resources in use.
fn count_fitting(
    view: &View<'_>,
    runner: &RunnerRecord,
    limit: usize,
    shared: &Amounts,
    load: impl Fn(usize) -> HostLoad,
) -> usize {
    let need = &Need::of(runner);
    let places = view.hosts.iter().enumerate().flat_map(|(index, (host, _))| {
        std::iter::successors(Some(load(index)), |load| Some(load.with_runner(need)))
            .take_while(|load| first_misfit_reason(host, load, need).is_none())
    });
    places
        .take(limit.min(count_runners_that_fit(
            &need.constraints.shared,
            view.state.shared_resources(),
            shared,
        )))
        .count()
}

/// Explains why the batch of `runner` cannot start. Returns `None` if it can, or if the runner is not in a batch.
pub(crate) fn why_waiting(view: &View<'_>, runner: &RunnerRecord) -> Option<String> {
    let (size, project) = (view.state.batch_of(runner).count(), &runner.project);
    let admitted = view.state.batch_of(runner).filter(|runner| runner.admitted).count();
    let fitting_now =
        count_fitting(view, runner, size, view.state.shared_in_use(), |index| view.hosts[index].1.clone());
    let fitting_when_empty = count_fitting(view, runner, size, &NO_AMOUNTS, |_| HostLoad::default());
    if admitted < size {
        Some(format!(
            "quota_reached: {size} start together, and project {project} has quota for {admitted} of them"
        ))
    } else if fitting_when_empty < size {
        Some(format!(
            "no_capacity: {size} start together, and even empty the ready hosts would take only {fitting_when_empty}"
        ))
    } else {
        (fitting_now < size)
            .then(|| format!("no_capacity: {size} start together, and there is room for {fitting_now}"))
    }
}
