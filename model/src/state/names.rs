//! Indexes runners by name, and by the ids of the requests that launched, stopped or restarted them.
//!
//! Each index is a single set of tuples. A map with a separate set for each name would use much more memory: the set for one name
//! would account for about a fifth of all the memory that a queued runner needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use uuid::Uuid;

use super::State;
use crate::id::{RunnerId, RunnerName};
use crate::runner::RunnerRecord;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct RunnerLookup {
    /// The `bool` says whether the runner has ended, so that a live runner sorts before the ended runners of the same name.
    by_name: BTreeSet<(RunnerName, bool, RunnerId)>,
    /// One launch can create several runners. The `u32` is the runner's position among them.
    by_request: BTreeSet<(Uuid, u32, RunnerId)>,
}

impl RunnerLookup {
    /// Updates the indexes when a runner's row changes from `before` to `after`.
    pub(super) fn update(&mut self, before: Option<&RunnerRecord>, after: Option<&RunnerRecord>) {
        let name_tuples = |runner: &RunnerRecord| [Some((runner.name.clone(), !runner.is_live(), runner.id))];
        replace_tuples(&mut self.by_name, before.map(name_tuples), after.map(name_tuples));
        let request_tuples = |runner: &RunnerRecord| {
            // `stop_request_id` is the last request that asked to stop or to restart the runner.
            [runner.request_id, runner.stop_request_id]
                .map(|request| Some((request?, runner.ordinal, runner.id)))
        };
        replace_tuples(&mut self.by_request, before.map(request_tuples), after.map(request_tuples));
    }
}

/// Replaces one runner's `old` tuples in `set` with its `new` ones. `old` is `None` if the runner is being added, and `new` is
/// `None` if it is being removed. An array element is `None` if the runner lacks the request id for that tuple.
fn replace_tuples<T: Ord, const N: usize>(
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
    /// All runners of this name; at most one of them is live, and that one comes first.
    pub fn runners_named<'a>(
        &'a self,
        name: &RunnerName,
    ) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        let (tuples, name) =
            (self.index.names.by_name.range((name.clone(), false, lowest_id())..), name.clone());
        tuples.take_while(move |(other, ..)| *other == name).filter_map(|(.., id)| self.runner(*id))
    }

    /// The live runner of this name.
    #[must_use]
    pub fn live_runner_named(&self, name: &RunnerName) -> Option<&RunnerRecord> {
        self.runners_named(name).next().filter(|runner| runner.is_live())
    }

    /// The runners that the request with this id launched, stopped or restarted, ordered by their position within their launch.
    pub fn runners_by_request(&self, request: Uuid) -> impl Iterator<Item = &RunnerRecord> {
        let tuples = self.index.names.by_request.range((request, 0, lowest_id())..);
        tuples.take_while(move |(other, ..)| *other == request).filter_map(|(.., id)| self.runner(*id))
    }

    /// Saves memory after a runner has been read from disk. The runners of one launch are created with a single `Arc` for their
    /// spec, but decoding gives each its own copy. This function makes `loaded` share the spec again.
    pub(super) fn share_spec_within_launch(&self, loaded: &mut Arc<RunnerRecord>) {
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
    fn runners_of_one_launch_share_their_spec_after_loading() {
        let mut lab = Lab::new();
        lab.create_project("web", 9).unwrap();
        let (launch, request) = (lab.launch_command("web", 2), lab.request_id_with_age(0));
        let runners = launch.ids.clone();
        lab.apply(crate::lab::admin(), Some(request), crate::Command::Launch(launch));
        // Like decoding from disk, this gives each runner its own copy of the spec. It also sets a fixed request id, which
        // decoding does not do. The value is arbitrary: runners count as one launch if they have the same request id.
        let as_if_decoded = |row: Row| match row {
            Row::Runner(runner) => {
                let (spec, request_id) = (Arc::new((*runner.spec).clone()), Some(Uuid::from_u128(1)));
                RunnerRecord { spec, request_id, ..(*runner).clone() }.into()
            }
            other => other,
        };
        let state = State::from_rows(lab.state.rows().map(as_if_decoded));
        let spec = |index: usize| &state.runner(runners[index]).unwrap().spec;
        assert!(Arc::ptr_eq(spec(0), spec(1)));
        assert_eq!(state.digest(), State::digest_of(lab.state.rows().map(as_if_decoded)));
    }
}
