//! Checks that a leader grants a host no lease between proposing to fence it and applying that entry or
//! losing its term (rule P7 in docs/internals/protocol.md). To fence a silent host is to declare its restartable
//! runners dead, so that they can start elsewhere.

use stratavore_model::{Command, FencedRun};
use stratavore_proto::v1;

use super::super::world::World;
use super::Found;

pub(super) fn check(world: &World, node: usize, grant: &v1::Grant, found: &mut Found) {
    let term = world.nodes[node].leads();
    let Some(granted) = grant.renewal.as_ref().and_then(|renewal| renewal.host_epoch) else { return };
    // The simulation repeats entries, also a fence that was refused because its runners had ended. That one can end nothing.
    let is_current = |listed: &FencedRun| {
        let runner = world.nodes[node].state.runner(listed.runner);
        runner.is_some_and(|runner| runner.epoch == Some(listed.epoch) && runner.occupied_host().is_some())
    };
    for entry in world.ahead_of(node).filter(|entry| entry.term == term) {
        if let Command::FenceHost(fence) = &entry.command
            && (fence.host_epoch.incarnation, fence.host_epoch.index) == (granted.incarnation, granted.index)
            && fence.runners.iter().any(is_current)
        {
            let host = fence.host;
            found.push(("P7", format!("host {host} is granted a lease while its fence is under way")));
        }
    }
}
