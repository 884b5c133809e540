//! Limits the number of *pre-auth* connections to a port: those that are open but have not authenticated yet. Each such
//! connection holds a *slot*. A *network* is one IPv4 address or one IPv6 /64 prefix.
//!
//! A new connection is never refused. If all slots are taken, the limiter picks the network that holds the most slots, and evicts
//! that network's longest-idle connection. A network is *known* if a peer has recently authenticated from it. Known networks have
//! a separate pool of slots, so a flood from elsewhere cannot evict their connections.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

use crate::listen::bounds::network_of;

/// The capacity of [`KnownNetworks::recent`]. `earlier` holds as many again, so up to twice this many networks are remembered.
const RECENT_NETWORKS_MAX: usize = 2048;

/// The pre-auth slots of one port.
#[derive(Debug, Clone)]
pub(crate) struct PreauthLimiter {
    /// The number of slots in each of the two pools.
    capacity: usize,
    slots: Arc<Mutex<Slots>>,
}

#[derive(Debug, Default)]
struct Slots {
    /// A logical clock that ticks at every arrival and activity.
    clock: u64,
    known: KnownNetworks,
    known_pool: SlotPool,
    other_pool: SlotPool,
}

/// The known networks. When `recent` is full it replaces `earlier`, which bounds the memory used.
#[derive(Debug, Default)]
struct KnownNetworks {
    recent: BTreeSet<IpAddr>,
    earlier: BTreeSet<IpAddr>,
}

/// One pool of slots.
#[derive(Debug, Default)]
struct SlotPool {
    /// The connections of each network, keyed by the logical time of their arrival.
    networks: BTreeMap<IpAddr, BTreeMap<u64, Occupant>>,
}

/// The pool's record of a connection that holds a slot.
#[derive(Debug)]
struct Occupant {
    /// The logical time of the connection's last activity, or of its arrival.
    last_active: u64,
    /// Cancelled to evict the connection.
    eviction: CancellationToken,
}

/// One unauthenticated connection's slot; released on drop.
#[derive(Debug)]
pub(crate) struct PreauthSlot {
    limiter: PreauthLimiter,
    network: IpAddr,
    /// Whether the network was known at arrival. This tells which pool the slot is in.
    is_known: bool,
    /// The logical time of arrival, which is the connection's key in its pool.
    arrival: u64,
    eviction: CancellationToken,
}

impl PreauthLimiter {
    /// Creates a limiter with `capacity` slots for known networks, and as many for all others.
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity, slots: Arc::default() }
    }

    fn lock_slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock()
    }

    /// Returns a slot for a new connection from `address`. Evicts another connection if the pool is full.
    pub(crate) fn acquire_slot(&self, address: IpAddr) -> PreauthSlot {
        let network = network_of(address);
        let mut slots = self.lock_slots();
        let (arrival, is_known) = (slots.tick(), slots.known.contains(&network));
        let eviction = CancellationToken::new();
        let pool = slots.pool(is_known);
        if pool.len() >= self.capacity {
            pool.evict_one();
        }
        let occupant = Occupant { last_active: arrival, eviction: eviction.clone() };
        pool.networks.entry(network).or_default().insert(arrival, occupant);
        PreauthSlot { limiter: self.clone(), network, is_known, arrival, eviction }
    }
}

impl Slots {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn pool(&mut self, is_known: bool) -> &mut SlotPool {
        if is_known { &mut self.known_pool } else { &mut self.other_pool }
    }
}

impl KnownNetworks {
    fn contains(&self, network: &IpAddr) -> bool {
        self.recent.contains(network) || self.earlier.contains(network)
    }

    fn add(&mut self, network: IpAddr) {
        self.recent.insert(network);
        if self.recent.len() == RECENT_NETWORKS_MAX {
            self.earlier = std::mem::take(&mut self.recent);
        }
    }
}

impl SlotPool {
    fn len(&self) -> usize {
        self.networks.values().map(BTreeMap::len).sum()
    }

    /// Picks the network that holds the most slots, and evicts its connection that has been idle longest.
    fn evict_one(&mut self) {
        let longest_idle = |occupants: &BTreeMap<u64, Occupant>| {
            occupants.iter().map(|(arrival, occupant)| (occupant.last_active, *arrival)).min().map(Reverse)
        };
        // The maximum is the network with the most slots. A tie goes to the one whose connection has been idle longest.
        let ranked = self
            .networks
            .iter()
            .map(|(network, occupants)| (occupants.len(), longest_idle(occupants), *network));
        if let Some((_, Some(Reverse((_, arrival))), network)) = ranked.max()
            && let Some(occupant) = self.remove(network, arrival)
        {
            occupant.eviction.cancel();
        }
    }

    fn remove(&mut self, network: IpAddr, arrival: u64) -> Option<Occupant> {
        let connections = self.networks.get_mut(&network)?;
        let occupant = connections.remove(&arrival);
        if connections.is_empty() {
            self.networks.remove(&network);
        }
        occupant
    }
}

impl PreauthSlot {
    /// Records activity on the connection.
    pub(crate) fn record_activity(&self) {
        let mut slots = self.limiter.lock_slots();
        let now = slots.tick();
        let connections = slots.pool(self.is_known).networks.get_mut(&self.network);
        if let Some(occupant) = connections.and_then(|connections| connections.get_mut(&self.arrival)) {
            occupant.last_active = now;
        }
    }

    /// Records that the peer has authenticated, which makes its network a known one.
    pub(crate) fn mark_authenticated(&self) {
        self.limiter.lock_slots().known.add(self.network);
    }

    /// Returns the token that is cancelled when the connection is evicted.
    pub(crate) fn eviction_token(&self) -> &CancellationToken {
        &self.eviction
    }
}

impl Drop for PreauthSlot {
    fn drop(&mut self) {
        self.limiter.lock_slots().pool(self.is_known).remove(self.network, self.arrival);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    const CAPACITY: usize = 8;

    fn ip(n: u16) -> IpAddr {
        let [high, low] = n.to_be_bytes();
        IpAddr::from([10, 0, high, low])
    }

    fn is_open(slot: &PreauthSlot) -> bool {
        !slot.eviction_token().is_cancelled()
    }

    fn open_indexes(slots: &[PreauthSlot]) -> Vec<usize> {
        (0..slots.len()).filter(|index| is_open(&slots[*index])).collect()
    }

    #[test]
    fn the_longest_idle_connection_is_evicted() {
        let limiter = PreauthLimiter::new(CAPACITY);
        let active = limiter.acquire_slot(ip(1));
        let silent: Vec<_> = (1..CAPACITY).map(|_| limiter.acquire_slot(ip(1))).collect();
        active.record_activity();
        let newer: Vec<_> = (0..3).map(|_| limiter.acquire_slot(ip(1))).collect();
        assert!(is_open(&active));
        assert_eq!((open_indexes(&silent), open_indexes(&newer)), (vec![3, 4, 5, 6], vec![0, 1, 2]));
    }

    #[test]
    fn one_network_cannot_take_the_slots_of_others() {
        let limiter = PreauthLimiter::new(CAPACITY);
        let other = limiter.acquire_slot(ip(2));
        let flood: Vec<_> = (0..100u16)
            .map(|n| limiter.acquire_slot(Ipv6Addr::new(0x2001, 0xdb8, 0, 7, n, n, n, n).into()))
            .collect();
        assert!(is_open(&other));
        assert_eq!(open_indexes(&flood).len(), CAPACITY - 1);
        let third = limiter.acquire_slot(ip(3));
        assert!(is_open(&other) && is_open(&third));
    }

    #[test]
    fn when_networks_hold_equally_many_slots_the_longest_idle_connection_is_evicted() {
        let limiter = PreauthLimiter::new(CAPACITY);
        let flood: Vec<_> = (0..20).rev().map(|n| limiter.acquire_slot(ip(n))).collect();
        assert_eq!(open_indexes(&flood), Vec::from_iter(12..20));
    }

    #[test]
    fn known_and_unknown_networks_have_separate_pools() {
        let limiter = PreauthLimiter::new(CAPACITY);
        limiter.acquire_slot(ip(1)).mark_authenticated();
        let flood: Vec<_> = (10..100).map(|n| limiter.acquire_slot(ip(n))).collect();
        let known: Vec<_> = (0..CAPACITY).map(|_| limiter.acquire_slot(ip(1))).collect();
        let more: Vec<_> = (100..200).map(|n| limiter.acquire_slot(ip(n))).collect();
        assert_eq!(open_indexes(&known).len(), CAPACITY);
        assert_eq!((open_indexes(&flood).len(), open_indexes(&more).len()), (0, CAPACITY));
        drop((flood, known, more));
        let slots = limiter.lock_slots();
        assert_eq!((slots.known_pool.len(), slots.other_pool.len()), (0, 0));
    }

    #[test]
    fn only_the_most_recent_known_networks_are_remembered() {
        let limiter = PreauthLimiter::new(CAPACITY);
        for n in 0..20_000 {
            limiter.acquire_slot(ip(n)).mark_authenticated();
        }
        let known = &limiter.lock_slots().known;
        assert!(known.recent.len() + known.earlier.len() <= 2 * RECENT_NETWORKS_MAX);
        assert!((20_000 - RECENT_NETWORKS_MAX as u16..20_000).all(|n| known.contains(&ip(n))));
        assert!(!known.contains(&ip(0)));
    }
}
