//! Injects deliberate bugs (mutants) that corrupt the state: the product's `apply` runs, and then a table is
//! altered. `MUTANTS.md` describes them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stratavore_model::{
    Changes, Command, DAY_MS, Entry, HostState, LogPosition, Millis, Outcome, ProjectName, Row, RunnerId,
    RunnerRecord, RunnerState, State,
};

use super::Mutant;

/// A host that is unresponsive for this long is treated as no longer wanted.
const SILENT_MS: u64 = 7 * DAY_MS;

/// Applies the entry and corrupts the result; `None`: the mutant does not affect this entry.
pub(super) fn apply(
    mutant: Mutant,
    state: &mut State,
    changes: &mut Changes,
    at: LogPosition,
    entry: &Entry,
) -> Option<Outcome> {
    match (mutant, &entry.command) {
        (Mutant::QuotaForNewcomers, Command::SetQuota(set)) => {
            let unused = |r: &&RunnerRecord| r.admitted && r.state == RunnerState::Pending;
            let unused: BTreeSet<RunnerId> =
                state.live_runners_of(&set.project).filter(unused).map(|runner| runner.id).collect();
            let outcome = stratavore_model::apply(state, changes, at, entry);
            rewrite(state, |runner| {
                let admitted = runner.admitted || unused.contains(&runner.id);
                Some(RunnerRecord { admitted, ..runner.clone() })
            });
            Some(outcome)
        }
        (Mutant::ReinstalledIsAnother, Command::RedeemToken(_)) => {
            let pins: BTreeMap<_, _> = state.runners().map(|runner| (runner.id, runner.pinned)).collect();
            let outcome = stratavore_model::apply(state, changes, at, entry);
            rewrite(state, |runner| Some(RunnerRecord { pinned: *pins.get(&runner.id)?, ..runner.clone() }));
            Some(outcome)
        }
        (Mutant::SilenceIsAge, Command::Trim(_)) => {
            let outcome = stratavore_model::apply(state, changes, at, entry);
            let old = state.now().minus(SILENT_MS);
            let silent = |host: &&_| is_silent_since(host, old);
            let silent: BTreeSet<_> = state.hosts().filter(silent).map(|host| host.id).collect();
            if !silent.is_empty() {
                rewrite(state, |runner| {
                    let on_silent_host = runner.occupied_host().is_some_and(|host| silent.contains(&host));
                    (!on_silent_host).then(|| runner.clone())
                });
            }
            Some(outcome)
        }
        _ => None,
    }
}

/// Sets a project's quota without `SetQuota`, which would take back the admissions above it.
pub(super) fn overwrite_quota(state: &mut State, project: &ProjectName, max_runners: u32) {
    let Some(mut project) = state.project(project).cloned() else { return };
    project.max_runners = max_runners;
    let changed: Row = project.into();
    let rows = state.rows().map(|row| if row.key() == changed.key() { changed.clone() } else { row });
    *state = State::from_rows(rows.collect::<Vec<_>>());
}

fn is_silent_since(host: &stratavore_model::HostRecord, old: Millis) -> bool {
    host.state == HostState::Unreachable && host.since < old
}

/// Replaces each runner's row with the result of `update`, or removes it if that is `None`.
fn rewrite(state: &mut State, update: impl Fn(&RunnerRecord) -> Option<RunnerRecord>) {
    let rows = state.rows().filter_map(|row| match row {
        Row::Runner(runner) => update(&runner).map(|runner| Row::Runner(Arc::new(runner))),
        other => Some(other),
    });
    *state = State::from_rows(rows.collect::<Vec<_>>());
}
