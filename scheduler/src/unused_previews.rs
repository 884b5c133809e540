//! Chooses the unused preview that gives up its place to a waiting runner. A preview has nothing to save, and its next visit starts it
//! again, so it yields to a runner of any priority.

use stratavore_model::quota::{Scope, Usage};
use stratavore_model::{
    HostLoad, Millis, Need, RunnerId, RunnerRecord, RunnerState, State, Want, first_misfit_reason,
    fits_nowhere,
};

use crate::view::View;

const RUNNERS_EXAMINED_MAX: usize = 1000;

/// The next preview to stop. Previews stop one at a time, so that no more stop than necessary.
#[must_use]
pub fn preview_to_stop(state: &State, now: Millis) -> Option<RunnerId> {
    let mut unused = Vec::new();
    for row in state.previews() {
        let Some(runner) = row.owning_runner(state) else { continue };
        if runner.want != Want::Run && runner.state == RunnerState::Running {
            return None;
        }
        unused.extend(row.preview_report().is_some_and(|report| report.is_unused).then_some(runner));
    }
    if unused.is_empty() {
        return None;
    }
    unused.sort_by_key(|runner| runner.created_at);
    let view = View::of(state);
    let waiting = state.projects().flat_map(|project| state.live_runners_of(&project.name));
    waiting
        .filter(|runner| runner.state == RunnerState::Pending)
        .filter(|runner| !runner.run_details.awaits_predecessors && view.may_start(runner, now))
        .take(RUNNERS_EXAMINED_MAX)
        .find_map(|runner| obstacle(state, runner, &unused))
}

/// The oldest of the `unused` previews that holds quota or capacity which `runner` waits for.
fn obstacle(state: &State, runner: &RunnerRecord, unused: &[&RunnerRecord]) -> Option<RunnerId> {
    let need = Need::of(runner);
    if fits_nowhere(state.hosts(), &need) {
        return None;
    }
    if let Some(excess) = Usage::from_state(state).exceeded_quota(&runner.project, &runner.spec, 1) {
        let shares_quota = |preview: &&&RunnerRecord| {
            (excess.scope == Scope::Global || preview.project == runner.project)
                && excess.is_eased_by(state, preview)
        };
        return unused.iter().find(shares_quota).map(|preview| preview.id);
    }
    if state.placeable_hosts().any(|(host, load)| first_misfit_reason(host, &load, &need).is_none()) {
        return None;
    }
    let is_unused = |other: &RunnerRecord| unused.iter().any(|preview| preview.id == other.id);
    let makes_room = |preview: &&&RunnerRecord| {
        preview.host.and_then(|id| state.host(id)).is_some_and(|host| {
            let staying = state.runners_on(host.id).filter(|other| !is_unused(other));
            let load =
                staying.fold(HostLoad::default(), |load, other| load.with_runner(&Need::on(host, other)));
            first_misfit_reason(host, &load, &need).is_none()
        })
    };
    unused.iter().find(makes_room).map(|preview| preview.id)
}
