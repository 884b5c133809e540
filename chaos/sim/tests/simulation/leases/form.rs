//! The canonical form of a world, with only what affects its future: how long ago something happened, not
//! when; whether an epoch is the current one, not its number; that there is a leader, not which node it is.
//! The checker treats worlds with the same form as one state, so time, terms and replacements need no bound.
//! An agent renews its host's lease regularly, and the leader answers with a grant.

use std::hash::{Hash, Hasher};

use super::world::{HOSTS, LEASE_STEPS, Node, World, epoch, host_clock_ns, host_id, leader_clock};

impl Hash for World {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        // Hosts are interchangeable, so both orders give the same hash.
        of(self, [0, 1]).min(of(self, [1, 0])).hash(hasher);
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Form {
    hosts: [HostForm; HOSTS],
    /// Another node also believes it is the leader.
    deposed: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct HostForm {
    live: bool,
    placed: bool,
    rebooted: bool,
    /// Whether a `FenceHost` is proposed, and whether a `ConfirmReboot` is proposed.
    proposed: [bool; 2],
    /// How long the newest leader has not heard from the current host epoch, and from that of the earlier
    /// boot.
    silent_ms: [Option<u128>; 2],
    /// The agent holds the current host epoch.
    connected: bool,
    granted: Option<u64>,
    under_way: Option<u64>,
    /// For a start order in flight: whether it names the host epoch that the agent holds, and whether it
    /// names the current one.
    order: Option<(bool, bool)>,
    left_ns: Option<u64>,
}

/// The world's form with its hosts in this order.
fn of(world: &World, order: [usize; HOSTS]) -> Form {
    let newest = world.nodes.iter().map(|node| node.term).max();
    let leads = |node: &&Node| Some(node.term) == newest && node.leases.is_some();
    let leader = world.nodes.iter().find(leads);
    Form {
        hosts: order.map(|host| host_form(world, leader, host)),
        deposed: world.nodes.iter().any(|node| Some(node.term) != newest && node.leases.is_some()),
    }
}

fn host_form(world: &World, leader: Option<&Node>, at: usize) -> HostForm {
    let (row, host) = (&world.applied.hosts[at], &world.hosts[at]);
    let silent_ms = |host_epoch: Option<u64>| {
        let leases = leader?.leases.as_ref()?;
        let since = leases.silent_since(host_id(at), epoch(host_epoch?))?;
        Some((leader_clock(world.now) - since).min(leader_clock(LEASE_STEPS)).as_millis())
    };
    let proposed = |reboot| {
        let epoch = if reboot { row.rebooted } else { row.live };
        let is_proposed = |index| {
            world.proposed.is_some_and(|p| p.host == at && p.reboot == reboot && p.host_epoch == index)
        };
        epoch.is_some_and(is_proposed)
    };
    // A renewal that is one lease old has no effect any more.
    let age_if_valid = |sent: Option<u64>| sent.map(|sent| world.now - sent).filter(|age| *age < LEASE_STEPS);
    let left_ns = |deadline_ns: u64| deadline_ns.saturating_sub(host_clock_ns(world.now, 99));
    HostForm {
        live: row.live.is_some(),
        placed: world.applied.placed_on == Some(at),
        rebooted: row.rebooted.is_some(),
        proposed: [false, true].map(proposed),
        silent_ms: [row.live, row.rebooted].map(silent_ms),
        connected: row.live == Some(host.epoch),
        granted: age_if_valid(host.granted),
        under_way: age_if_valid(host.under_way.filter(|sent| Some(*sent) > host.granted)),
        order: host.order.map(|order_epoch| (order_epoch == host.epoch, Some(order_epoch) == row.live)),
        left_ns: host.deadline_ns.map(left_ns),
    }
}
