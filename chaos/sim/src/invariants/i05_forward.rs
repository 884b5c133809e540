//! Checks that a runner's state only moves forward (rules I5, P15 in docs/internals/protocol.md). Epochs only grow, and
//! within one epoch neither the state's rank in the life cycle nor the report's revision (`rev`) decreases.

use super::{CheckState, Exemption, Found, Pair};

pub(super) fn check(checks: &mut CheckState, is_version_7: bool, pair: &Pair<'_>, found: &mut Found) {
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
        // Before version 7, a queued runner adopts any epoch from before a recovery.
        let was_queued = pair.before.is_some_and(|before| before.epoch.is_none());
        let is_adopted = !is_version_7 && was_queued && epoch.incarnation < checks.incarnation;
        let exemption =
            (is_adopted || checks.revivable.contains(&pair.id)).then_some(Exemption::OlderVersion);
        found.push_unless(exemption, "P2", format!("{} went back to epoch {epoch} from {newest:?}", pair.id));
        checks.newest.remove(&pair.id);
    }
}
