//! Checks that a leader grants a host no lease between proposing to fence it and applying that entry or
//! losing its term (rule P7 in docs/protocol.md). To fence a silent host is to declare its restartable
//! runners dead, so that they can start elsewhere.

use stratavore_model::Command;
use stratavore_proto::v1;

use super::super::world::World;
use super::Found;

pub(super) fn check(world: &World, node: usize, grant: &v1::Grant, found: &mut Found) {
    let term = world.nodes[node].leads();
    let Some(granted) = grant.renewal.as_ref().and_then(|renewal| renewal.host_epoch) else { return };
    for entry in world.ahead_of(node).filter(|entry| entry.term == term) {
        if let Command::FenceHost(fence) = &entry.command
            && (fence.host_epoch.incarnation, fence.host_epoch.index) == (granted.incarnation, granted.index)
        {
            let host = fence.host;
            found.push(("P7", format!("host {host} is granted a lease while its fence is under way")));
        }
    }
}
