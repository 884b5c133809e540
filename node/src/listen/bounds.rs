//! Limits on a port's concurrent connections, and on the rate of unauthenticated requests to join the cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

/// The most established API connections. Each takes up to about 100 KiB.
pub(crate) const CONNECTIONS_MAX: usize = 8192;
/// A handshake takes two round trips; five seconds allow for a slow network and a busy machine.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The most handshakes in progress on one port. There are two pools of this size: one for the networks from which
/// a peer has recently authenticated, and one for all others. A handshake takes 12 to 40 KiB, so both pools
/// together take at most 80 MiB.
pub(crate) const HANDSHAKES_MAX: usize = 1024;

/// Joins per second over all addresses: a farm of a thousand hosts joins in twenty seconds.
const JOINS_PER_SECOND: f64 = 50.0;
/// The most joins at once, enough for a rack of machines that boot together.
const JOINS_BURST: f64 = 200.0;
/// Joins per second from one network. At this rate nobody can guess a 128-bit secret, and a client's retry
/// loop does no harm.
const JOINS_PER_SECOND_PER_NETWORK: f64 = 5.0;
/// The most joins at once from one network, enough for hosts behind one NAT that boot together.
const JOINS_BURST_PER_NETWORK: f64 = 64.0;
/// The most networks that have a rate limit entry. When the table is full, idle networks are dropped.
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
    tokens: f64,
    /// When `tokens` was last updated.
    at: Instant,
}

impl Bucket {
    /// Adds `rate` tokens for each second that has passed, up to `burst`. Then takes one, and returns whether there was one.
    fn take(&mut self, now: Instant, rate: f64, burst: f64) -> bool {
        let elapsed_s = now.saturating_duration_since(self.at).as_secs_f64();
        self.tokens = (self.tokens + elapsed_s * rate).min(burst);
        self.at = now;
        if self.tokens < 1.0 {
            return false;
        }
        self.tokens -= 1.0;
        true
    }
}

/// Rate limit for unauthenticated use of the join port.
#[derive(Debug)]
pub(crate) struct JoinRateLimiter {
    /// The bucket that all addresses share.
    all: Bucket,
    by_network: BTreeMap<IpAddr, Bucket>,
    /// When idle networks were last swept.
    last_sweep: Instant,
}

impl JoinRateLimiter {
    /// Creates a limiter that allows a full burst.
    pub(crate) fn new(now: Instant) -> Self {
        Self { all: Bucket { tokens: JOINS_BURST, at: now }, by_network: BTreeMap::new(), last_sweep: now }
    }

    /// Counts an attempt from `address`, and returns whether it is allowed. Loopback has no per-network
    /// limit, since all users of the machine share that address.
    pub(crate) fn allow(&mut self, address: IpAddr, now: Instant) -> bool {
        if !address.is_loopback() && !self.allow_network(network(address), now) {
            return false;
        }
        self.all.take(now, JOINS_PER_SECOND, JOINS_BURST)
    }

    fn allow_network(&mut self, network: IpAddr, now: Instant) -> bool {
        if !self.by_network.contains_key(&network) && !self.has_capacity(now) {
            return false;
        }
        let fresh = Bucket { tokens: JOINS_BURST_PER_NETWORK, at: now };
        self.by_network.entry(network).or_insert(fresh).take(
            now,
            JOINS_PER_SECOND_PER_NETWORK,
            JOINS_BURST_PER_NETWORK,
        )
    }

    /// Whether the table can take another network. Drops idle networks if it is full.
    fn has_capacity(&mut self, now: Instant) -> bool {
        let is_idle = |since: Instant| now.saturating_duration_since(since) >= JOIN_IDLE;
        if self.by_network.len() >= JOIN_NETWORKS_MAX && is_idle(self.last_sweep) {
            self.last_sweep = now;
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
        let mut gate = JoinRateLimiter::new(start);
        let passed = (0..1000).filter(|_| gate.allow(ip(1), start)).count();
        assert_eq!(passed, JOINS_BURST_PER_NETWORK as usize);
        let later = start + Duration::from_secs(1);
        assert_eq!((0..1000).filter(|_| gate.allow(ip(1), later)).count(), 5);
        assert!(gate.allow(ip(2), later));
    }

    #[test]
    fn the_gate_remembers_a_bounded_number_of_networks_and_forgets_the_idle_ones() {
        let start = Instant::now();
        let mut gate = JoinRateLimiter::new(start);
        for n in 0..20_000 {
            gate.allow_network(ip(n), start);
        }
        assert_eq!(gate.by_network.len(), JOIN_NETWORKS_MAX);
        assert!(gate.allow_network(ip(0), start), "a network in the table is still allowed");
        assert!(!gate.allow_network(ip(20_000), start));
        assert!(gate.allow_network(ip(20_000), start + JOIN_IDLE));
        assert_eq!(gate.by_network.len(), 1);
    }
}
