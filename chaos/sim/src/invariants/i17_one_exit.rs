//! Checks that the cluster records the true exit status of each epoch of a runner, and never changes it once
//! the runner is known to be dead (rule I17 in docs/internals/protocol.md). An epoch that was closed without a status
//! may still get it later.

use super::super::world::World;
use super::{Found, Pair};

pub(super) fn check(world: &World, pair: &Pair<'_>, found: &mut Found) {
    let Some(after) = pair.after.filter(|after| after.state.is_ended()) else { return };
    let Some(epoch) = after.epoch else { return };
    let exit = after.exit.as_deref();
    let (code, signal) = (exit.and_then(|exit| exit.code), exit.and_then(|exit| exit.signal));
    if let Some(known) = world.checks.ends.get(&(pair.id, epoch)).filter(|known| known.settled) {
        let same = known.state == after.state && known.code == code && known.signal == signal;
        if !same {
            found.push(("I17", format!("{} {epoch} ended as {known:?} and then as {after:?}", pair.id)));
        }
    }
    let Some(code) = code else { return };
    for machine in &world.machines {
        for (key, dir) in &machine.disk.dirs {
            let same = key.runner_id() == pair.id.as_str()
                && (key.epoch().incarnation, key.epoch().index) == (epoch.incarnation, epoch.index);
            let recorded = dir.record.as_ref().and_then(|record| record.exit.as_ref()).and_then(|e| e.code);
            if same && recorded.is_some_and(|recorded| recorded != code) {
                found.push(("I17", format!("{key} exited with {recorded:?}, and the state says {code}")));
            }
        }
    }
}
