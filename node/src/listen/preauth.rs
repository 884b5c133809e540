//! Limits the connections to a port that have not authenticated yet.
//!
//! A new connection is never refused in favour of an earlier, idle one. When all slots are taken, the network that holds the most loses
//! one: its connection that has been idle longest. Networks from which a peer has recently authenticated have their own slots, which
//! other unauthenticated connections cannot take, however many there are.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio_util::sync::CancellationToken;

use crate::listen::bounds::network;

/// At least this many networks with authenticated peers are remembered, and at most twice as many.
const KNOWN: usize = 2048;

/// The pre-auth slots of one port.
#[derive(Debug, Clone)]
pub(crate) struct PreauthLimiter {
    /// For known networks, and as many again for all others.
    room: usize,
    slots: Arc<Mutex<Slots>>,
}

#[derive(Debug, Default)]
struct Slots {
    /// Counts all activity: the connection with the lowest number has been idle longest.
    heard: u64,
    known: KnownNetworks,
    of_known: SlotPool,
    of_others: SlotPool,
}

/// Networks from which a peer has authenticated, in two generations.
#[derive(Debug, Default)]
struct KnownNetworks {
    recent: BTreeSet<IpAddr>,
    earlier: BTreeSet<IpAddr>,
}

/// Connections that share a number of slots.
#[derive(Debug, Default)]
struct SlotPool {
    /// Keyed by each connection's arrival number.
    networks: BTreeMap<IpAddr, BTreeMap<u64, Occupant>>,
}

#[derive(Debug)]
struct Occupant {
    /// The connection's last activity, or its arrival.
    heard: u64,
    evicted: CancellationToken,
}

/// One unauthenticated connection's slot; released on drop.
#[derive(Debug)]
pub(crate) struct PreauthSlot {
    preauth: PreauthLimiter,
    network: IpAddr,
    is_known: bool,
    came: u64,
    evicted: CancellationToken,
}

impl PreauthLimiter {
    /// An empty limiter. `room` slots are for known networks, and as many again for all others.
    pub(crate) fn new(room: usize) -> Self {
        Self { room, slots: Arc::default() }
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A slot for a new connection from `address`, evicting another if necessary.
    pub(crate) fn enter(&self, address: IpAddr) -> PreauthSlot {
        let network = network(address);
        let mut slots = self.slots();
        let (came, is_known) = (slots.count(), slots.known.contains(&network));
        let evicted = CancellationToken::new();
        let pool = slots.pool(is_known);
        if pool.len() >= self.room {
            pool.send_one_away();
        }
        let held = Occupant { heard: came, evicted: evicted.clone() };
        pool.networks.entry(network).or_default().insert(came, held);
        PreauthSlot { preauth: self.clone(), network, is_known, came, evicted }
    }
}

impl Slots {
    fn count(&mut self) -> u64 {
        self.heard += 1;
        self.heard
    }

    fn pool(&mut self, is_known: bool) -> &mut SlotPool {
        if is_known { &mut self.of_known } else { &mut self.of_others }
    }
}

impl KnownNetworks {
    fn contains(&self, network: &IpAddr) -> bool {
        self.recent.contains(network) || self.earlier.contains(network)
    }

    fn add(&mut self, network: IpAddr) {
        self.recent.insert(network);
        if self.recent.len() == KNOWN {
            self.earlier = std::mem::take(&mut self.recent);
        }
    }
}

impl SlotPool {
    fn len(&self) -> usize {
        self.networks.values().map(BTreeMap::len).sum()
    }

    /// Evicts the longest idle connection of the network that holds the most slots.
    fn send_one_away(&mut self) {
        let longest_silent = |held: &BTreeMap<u64, Occupant>| {
            held.iter().map(|(came, held)| (held.heard, *came)).min().map(Reverse)
        };
        let fullest =
            self.networks.iter().map(|(network, held)| (held.len(), longest_silent(held), *network));
        if let Some((_, Some(Reverse((_, came))), network)) = fullest.max()
            && let Some(held) = self.remove(network, came)
        {
            held.evicted.cancel();
        }
    }

    fn remove(&mut self, network: IpAddr, came: u64) -> Option<Occupant> {
        let there = self.networks.get_mut(&network)?;
        let held = there.remove(&came);
        if there.is_empty() {
            self.networks.remove(&network);
        }
        held
    }
}

impl PreauthSlot {
    /// Records activity on the connection.
    pub(crate) fn heard(&self) {
        let mut slots = self.preauth.slots();
        let now = slots.count();
        let there = slots.pool(self.is_known).networks.get_mut(&self.network);
        if let Some(held) = there.and_then(|there| there.get_mut(&self.came)) {
            held.heard = now;
        }
    }

    /// The peer has authenticated, so other connections from its network need not share the slots of unknown networks.
    pub(crate) fn proved(&self) {
        self.preauth.slots().known.add(self.network);
    }

    /// Cancelled when the connection is evicted.
    pub(crate) fn evicted(&self) -> &CancellationToken {
        &self.evicted
    }
}

impl Drop for PreauthSlot {
    fn drop(&mut self) {
        self.preauth.slots().pool(self.is_known).remove(self.network, self.came);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    const ROOM: usize = 8;

    fn ip(n: u16) -> IpAddr {
        let [high, low] = n.to_be_bytes();
        IpAddr::from([10, 0, high, low])
    }

    fn is_here(slot: &PreauthSlot) -> bool {
        !slot.evicted().is_cancelled()
    }

    fn here(slots: &[PreauthSlot]) -> Vec<usize> {
        (0..slots.len()).filter(|at| is_here(&slots[*at])).collect()
    }

    #[test]
    fn whoever_has_been_silent_longest_gives_way() {
        let preauth = PreauthLimiter::new(ROOM);
        let speaks = preauth.enter(ip(1));
        let silent: Vec<_> = (1..ROOM).map(|_| preauth.enter(ip(1))).collect();
        speaks.heard();
        let newer: Vec<_> = (0..3).map(|_| preauth.enter(ip(1))).collect();
        assert!(is_here(&speaks));
        assert_eq!((here(&silent), here(&newer)), (vec![3, 4, 5, 6], vec![0, 1, 2]));
    }

    #[test]
    fn one_network_cannot_take_the_places_of_others() {
        let preauth = PreauthLimiter::new(ROOM);
        let other = preauth.enter(ip(2));
        let flood: Vec<_> = (0..100u16)
            .map(|n| preauth.enter(Ipv6Addr::new(0x2001, 0xdb8, 0, 7, n, n, n, n).into()))
            .collect();
        assert!(is_here(&other));
        assert_eq!(here(&flood).len(), ROOM - 1);
        let third = preauth.enter(ip(3));
        assert!(is_here(&other) && is_here(&third));
    }

    #[test]
    fn of_many_networks_the_longest_silent_gives_way() {
        let preauth = PreauthLimiter::new(ROOM);
        let flood: Vec<_> = (0..20).rev().map(|n| preauth.enter(ip(n))).collect();
        assert_eq!(here(&flood), Vec::from_iter(12..20));
    }

    #[test]
    fn who_is_known_always_gets_in_and_so_do_strangers() {
        let preauth = PreauthLimiter::new(ROOM);
        preauth.enter(ip(1)).proved();
        let flood: Vec<_> = (10..100).map(|n| preauth.enter(ip(n))).collect();
        let known: Vec<_> = (0..ROOM).map(|_| preauth.enter(ip(1))).collect();
        let more: Vec<_> = (100..200).map(|n| preauth.enter(ip(n))).collect();
        assert_eq!(here(&known).len(), ROOM);
        assert_eq!((here(&flood).len(), here(&more).len()), (0, ROOM));
        drop((flood, known, more));
        let slots = preauth.slots();
        assert_eq!((slots.of_known.len(), slots.of_others.len()), (0, 0));
    }

    #[test]
    fn a_bounded_number_of_known_networks_is_remembered_the_latest_among_them() {
        let preauth = PreauthLimiter::new(ROOM);
        for n in 0..20_000 {
            preauth.enter(ip(n)).proved();
        }
        let known = &preauth.slots().known;
        assert!(known.recent.len() + known.earlier.len() <= 2 * KNOWN);
        assert!((20_000 - KNOWN as u16..20_000).all(|n| known.contains(&ip(n))));
        assert!(!known.contains(&ip(0)));
    }
}
