//! Checks that the cluster accepts nothing from a host after its removal (rules I10, P18 in
//! docs/internals/protocol.md).

use stratavore_model::{Actor, Command, Entry, HostId, HostState, Reply, State};

use super::super::world::World;
use super::{Found, Step};

pub(super) fn check(step: &Step<'_>, found: &mut Found) {
    match (&step.entry.command, &step.outcome.reply) {
        (Command::Batch(entries), Reply::Batch(replies)) => {
            for (entry, reply) in entries.iter().zip(replies) {
                one(step.before, entry, reply, found);
            }
        }
        (_, reply) => one(step.before, step.entry, reply, found),
    }
}

fn one(before: &State, entry: &Entry, reply: &Reply, found: &mut Found) {
    let Actor::Host(host) = entry.actor else { return };
    let removed = before.host(host).is_some_and(|host| host.state == HostState::Removed);
    if removed && reply.rejected().is_none() {
        found.push(("I10", format!("{} of removed host {host} was taken", entry.command.name())));
    }
}

/// Checks that the node does not keep serving a host that it knows was removed.
pub(super) fn check_served(world: &World, node: usize, found: &mut Found) {
    let subject = &world.nodes[node];
    let removed = |host: &HostId| subject.state.host(*host).is_some_and(|h| h.state == HostState::Removed);
    if let Some(host) = subject.agents.keys().find(|host| removed(host)) {
        found.push(("I10", format!("node {} still serves host {host}, which was removed", node + 1)));
    }
}
