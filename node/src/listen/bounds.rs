//! Limits on a port's concurrent connections, and on the rate of unauthenticated join requests.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

/// Established connections on one port: authenticated clients, about 100 KiB each at worst.
pub(crate) const CONNECTIONS_MAX: usize = 8192;
/// A handshake takes two round trips; five seconds forgive a slow link and a busy machine.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Handshakes in flight on one port: this many for known networks, and as many again for all others. An idle one holds 12 KiB and one
/// that has begun up to 40, so unauthenticated connections hold at most 80 MiB.
pub(crate) const HANDSHAKES: usize = 1024;

/// Joins per second over all addresses: a farm of a thousand hosts joins in twenty seconds.
const JOINS_PER_SECOND: f64 = 50.0;
/// A rack that boots at once.
const JOINS_BURST: f64 = 200.0;
/// Joins per second from one network: guessing a 128-bit secret stays hopeless, a retry loop does no harm.
const JOINS_PER_SECOND_PER_NETWORK: f64 = 5.0;
/// Hosts behind one NAT that boot at once.
const JOINS_BURST_PER_NETWORK: f64 = 64.0;
/// Networks remembered by the join gate; beyond it the idle ones are forgotten.
const JOIN_NETWORKS_MAX: usize = 4096;
/// A network without a request for this long is idle; idle ones are swept at the same interval.
const JOIN_IDLE: Duration = Duration::from_secs(1);

/// The network that one peer may be assumed to own: an IPv4 address, or a 64-bit IPv6 prefix, since every machine has a whole one.
pub(super) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        address => address,
    }
}

/// A token bucket.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    left: f64,
    at: Instant,
}

impl Bucket {
    fn take(&mut self, now: Instant, rate: f64, burst: f64) -> bool {
        let since = now.saturating_duration_since(self.at).as_secs_f64();
        self.left = (self.left + since * rate).min(burst);
        self.at = now;
        if self.left < 1.0 {
            return false;
        }
        self.left -= 1.0;
        true
    }
}

/// Rate limit for unauthenticated use of the join port.
#[derive(Debug)]
pub(crate) struct JoinGate {
    all: Bucket,
    by_network: BTreeMap<IpAddr, Bucket>,
    /// When idle networks were last swept.
    tidied: Instant,
}

impl JoinGate {
    /// A full gate.
    pub(crate) fn new(now: Instant) -> Self {
        Self { all: Bucket { left: JOINS_BURST, at: now }, by_network: BTreeMap::new(), tidied: now }
    }

    /// Whether one more attempt from `address` may pass now. Loopback counts only in the sum: one machine's users share it.
    pub(crate) fn pass(&mut self, address: IpAddr, now: Instant) -> bool {
        if !address.is_loopback() && !self.pass_network(network(address), now) {
            return false;
        }
        self.all.take(now, JOINS_PER_SECOND, JOINS_BURST)
    }

    fn pass_network(&mut self, network: IpAddr, now: Instant) -> bool {
        if !self.by_network.contains_key(&network) && !self.has_room(now) {
            return false;
        }
        let fresh = Bucket { left: JOINS_BURST_PER_NETWORK, at: now };
        self.by_network.entry(network).or_insert(fresh).take(
            now,
            JOINS_PER_SECOND_PER_NETWORK,
            JOINS_BURST_PER_NETWORK,
        )
    }

    /// For one more network.
    fn has_room(&mut self, now: Instant) -> bool {
        let is_idle = |since: Instant| now.saturating_duration_since(since) >= JOIN_IDLE;
        if self.by_network.len() >= JOIN_NETWORKS_MAX && is_idle(self.tidied) {
            self.tidied = now;
            self.by_network.retain(|_, bucket| !is_idle(bucket.at));
        }
        self.by_network.len() < JOIN_NETWORKS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(last: u16) -> IpAddr {
        let [high, low] = last.to_be_bytes();
        IpAddr::from([10, 0, high, low])
    }

    #[test]
    fn joins_pass_in_a_burst_and_then_at_the_rate() {
        let start = Instant::now();
        let mut gate = JoinGate::new(start);
        let passed = (0..1000).filter(|_| gate.pass(ip(1), start)).count();
        assert_eq!(passed, JOINS_BURST_PER_NETWORK as usize);
        let later = start + Duration::from_secs(1);
        assert_eq!((0..1000).filter(|_| gate.pass(ip(1), later)).count(), 5);
        assert!(gate.pass(ip(2), later));
    }

    #[test]
    fn the_gate_remembers_a_bounded_number_of_networks_and_forgets_the_idle_ones() {
        let start = Instant::now();
        let mut gate = JoinGate::new(start);
        for n in 0..20_000 {
            gate.pass_network(ip(n), start);
        }
        assert_eq!(gate.by_network.len(), JOIN_NETWORKS_MAX);
        assert!(gate.pass_network(ip(0), start), "who is remembered may go on");
        assert!(!gate.pass_network(ip(20_000), start));
        assert!(gate.pass_network(ip(20_000), start + JOIN_IDLE));
        assert_eq!(gate.by_network.len(), 1);
    }
}
