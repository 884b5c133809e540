//! Checks that a runner's state only moves forward (rules I5, P15 in docs/internals/protocol.md). Epochs only grow, and
//! within one epoch neither the state's rank in the life cycle nor the report's revision (`rev`) decreases.

use super::{CheckState, Found, Pair};

pub(super) fn check(checks: &CheckState, pair: &Pair<'_>, found: &mut Found) {
    let Some(after) = pair.after else { return };
    if let Some(before) = pair.before
        && before.epoch == after.epoch
        && before.epoch.is_some()
    {
        let regressed = after.state.rank() < before.state.rank() || after.rev < before.rev;
        let illegal = before.state != after.state && !before.state.can_become(after.state);
        if regressed || illegal {
            let what = format!(
                "{} went from {:?} rev {} to {:?} rev {} within its epoch",
                pair.id, before.state, before.rev, after.state, after.rev
            );
            found.push(("I5", what));
        }
    }
    let newest = checks.newest.get(&pair.id).copied();
    if let Some(epoch) = after.epoch.filter(|epoch| newest > Some(*epoch)) {
        found.push(("P2", format!("{} went back to epoch {epoch} from {newest:?}", pair.id)));
    }
}
