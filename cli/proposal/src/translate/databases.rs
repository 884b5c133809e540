//! The same tests on another database are a gate of their own, since a query can work on one and fail on the next.

use std::collections::BTreeSet;

use super::plan::{Action, Plan};
use crate::effects::Kind;
use crate::gates::ON_DATABASE;
use crate::tree::Tree;
use crate::{Gate, Reason, services};

fn tests<'a>(plan: &'a Plan<'_>) -> impl Iterator<Item = &'a Action> {
    plan.actions.iter().filter(|action| matches!(action.kind, Kind::Test | Kind::BrowserTest))
}

fn used_by(plan: &Plan<'_>) -> BTreeSet<&'static str> {
    let of_services = plan.services.iter().filter_map(|service| services::engine(&service.image));
    of_services.chain(plan.job.row_databases.iter().copied()).collect()
}

/// Records the databases with which CI runs the job's tests, and the `taken` jobs do not.
pub(super) fn lose_others(tree: &Tree<'_>, plan: &Plan<'_>, taken: &[Plan<'_>]) {
    if tests(plan).next().is_none() {
        return;
    }
    let has_same_tests = |other: &&Plan<'_>| {
        other.job.label() == plan.job.label()
            || tests(other).any(|one| tests(plan).any(|own| own.repeats(one)))
    };
    let run = BTreeSet::from_iter(taken.iter().filter(has_same_tests).flat_map(used_by));
    for database in (&plan.job.matrix_databases | &used_by(plan)).difference(&run) {
        let gate = Gate::of_command(plan.job, "", &format!("{ON_DATABASE}{database}"), true);
        tree.lose_gate(gate, Reason::OtherDatabase);
    }
}
