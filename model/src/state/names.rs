//! Indexes runners by name, and by the ids of the requests that launched or stopped them. Each index is one set of tuples, because a map
//! with a set for each name would add much overhead: a fifth of the memory that a waiting runner takes.

use std::collections::BTreeSet;
use std::sync::Arc;

use uuid::Uuid;

use super::State;
use crate::id::{RunnerId, RunnerName};
use crate::runner::RunnerRecord;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Names {
    /// The `bool` says whether the runner has ended, so that the live runner of a name sorts first.
    by_name: BTreeSet<(RunnerName, bool, RunnerId)>,
    /// The `u32` is the runner's index within its launch, since one launch may create several runners.
    by_request: BTreeSet<(Uuid, u32, RunnerId)>,
}

impl Names {
    /// Updates the indexes when a runner's row changes from `before` to `after`.
    pub(super) fn update(&mut self, before: Option<&RunnerRecord>, after: Option<&RunnerRecord>) {
        let name = |runner: &RunnerRecord| [Some((runner.name.clone(), !runner.is_live(), runner.id))];
        replace(&mut self.by_name, before.map(name), after.map(name));
        let requests = |runner: &RunnerRecord| {
            [runner.request_id, runner.stop_request_id]
                .map(|request| Some((request?, runner.ordinal, runner.id)))
        };
        replace(&mut self.by_request, before.map(requests), after.map(requests));
    }
}

/// Replaces one runner's `old` tuples in `set` with its `new` ones. The outer `Option` is `None` if the runner has no row.
fn replace<T: Ord, const N: usize>(
    set: &mut BTreeSet<T>,
    old: Option<[Option<T>; N]>,
    new: Option<[Option<T>; N]>,
) {
    if old != new {
        for tuple in old.iter().flatten().flatten() {
            set.remove(tuple);
        }
        set.extend(new.into_iter().flatten().flatten());
    }
}

/// The id that sorts before all others, for the start of a range.
fn lowest_id() -> RunnerId {
    RunnerId::from_random([0; RunnerId::LENGTH])
}

impl State {
    /// All runners of this name; at most one of them is live, and that is the first.
    pub fn runners_named<'a>(
        &'a self,
        name: &RunnerName,
    ) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        let (from, name) =
            (self.index.names.by_name.range((name.clone(), false, lowest_id())..), name.clone());
        from.take_while(move |(other, ..)| *other == name).filter_map(|(.., id)| self.runner(*id))
    }

    /// The live runner of this name.
    #[must_use]
    pub fn live_runner_named(&self, name: &RunnerName) -> Option<&RunnerRecord> {
        self.runners_named(name).next().filter(|runner| runner.is_live())
    }

    /// Runners launched, stopped or restarted under a request id, in the order of the launch.
    pub fn runners_by_request(&self, request: Uuid) -> impl Iterator<Item = &RunnerRecord> {
        let from = self.index.names.by_request.range((request, 0, lowest_id())..);
        from.take_while(move |(other, ..)| *other == request).filter_map(|(.., id)| self.runner(*id))
    }

    /// Makes a runner that was read from disk share one allocation of its spec (the launch settings) with the other runners of its launch,
    /// as they did when they were created. This saves memory.
    pub(super) fn share_with_launch(&self, loaded: &mut Arc<RunnerRecord>) {
        let Some(loaded) = Arc::get_mut(loaded) else { return };
        let sibling = loaded.request_id.and_then(|request| self.runners_by_request(request).next());
        if let Some(sibling) = sibling.filter(|sibling| sibling.spec == loaded.spec) {
            loaded.spec = Arc::clone(&sibling.spec);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Row;
    use crate::lab::Lab;

    #[test]
    fn a_state_that_is_read_again_has_one_spec_for_each_launch() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        // `v7(0)` makes a UUID v7 with the current time.
        let (launch, request) = (lab.launch_command("web", 2), lab.v7(0));
        let runners = launch.ids.clone();
        lab.apply(crate::lab::admin(), Some(request), crate::Command::Launch(launch));
        // Like decoding from disk, this gives each runner its own copy of the spec.
        let decoded = |row: Row| match row {
            Row::Runner(runner) => {
                let (spec, request_id) = (Arc::new((*runner.spec).clone()), Some(Uuid::from_u128(1)));
                RunnerRecord { spec, request_id, ..(*runner).clone() }.into()
            }
            other => other,
        };
        let state = State::from_rows(lab.state.rows().map(decoded));
        let spec = |at: usize| &state.runner(runners[at]).unwrap().spec;
        assert!(Arc::ptr_eq(spec(0), spec(1)));
        assert_eq!(state.digest(), State::digest_of(lab.state.rows().map(decoded)));
    }
}
