//! Limits on a port's concurrent connections, and on the rate of unauthenticated requests to join the cluster. A new node, host
//! or user sends such a request to a node's *join port*.
//!
//! In this file, a *network* is one IPv4 address or one 64-bit IPv6 prefix.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

/// A TLS handshake takes two round trips; five seconds allow for a slow network and a busy machine.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of handshakes in progress. Each port applies this limit twice: to the networks from which a peer has
/// recently authenticated, and separately to all other networks. A handshake takes 12 to 40 KiB of memory, so a port's handshakes
/// take at most 80 MiB.
pub(crate) const HANDSHAKES_MAX: usize = 1024;

/// The allowed rate of joins from all addresses together. At this rate, a thousand hosts join in twenty seconds.
const JOINS_PER_SECOND: f64 = 50.0;
/// The largest burst of joins from all addresses together. It is enough for a rack of machines that boot at the same time.
const JOINS_BURST: f64 = 200.0;
/// The allowed rate of joins from one network. At this rate nobody can guess the 128-bit secret that joining requires, and a
/// client's retry loop does no harm.
const JOINS_PER_SECOND_PER_NETWORK: f64 = 5.0;
/// The largest burst of joins from one network. It is enough for hosts behind one NAT that boot at the same time.
const JOINS_BURST_PER_NETWORK: f64 = 64.0;
/// The maximum number of networks that the rate limiter tracks. When that number is reached, idle networks are dropped.
const JOIN_NETWORKS_MAX: usize = 4096;
/// A network is idle after this long without a request. This is also the shortest time between two sweeps for idle networks.
const NETWORK_IDLE_AFTER: Duration = Duration::from_secs(1);

/// The network that `address` belongs to. IPv6 addresses are grouped by their 64-bit prefix, because a single machine usually
/// controls all addresses with that prefix.
pub(super) fn network_of(address: IpAddr) -> IpAddr {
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
    updated_at: Instant,
}

impl Bucket {
    /// Adds `rate` tokens for each second that has passed, up to `burst`. Then takes a token if one is available, and returns
    /// whether it did.
    fn try_take(&mut self, now: Instant, rate: f64, burst: f64) -> bool {
        let elapsed_s = now.saturating_duration_since(self.updated_at).as_secs_f64();
        self.tokens = (self.tokens + elapsed_s * rate).min(burst);
        self.updated_at = now;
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
    shared: Bucket,
    by_network: BTreeMap<IpAddr, Bucket>,
    /// When idle networks were last swept.
    last_sweep: Instant,
}

impl JoinRateLimiter {
    /// Creates a limiter that allows a full burst.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            shared: Bucket { tokens: JOINS_BURST, updated_at: now },
            by_network: BTreeMap::new(),
            last_sweep: now,
        }
    }

    /// Counts an attempt from `address`, and returns whether it is allowed. Loopback has no per-network
    /// limit, since all users of the machine share that address.
    pub(crate) fn allow(&mut self, address: IpAddr, now: Instant) -> bool {
        if !address.to_canonical().is_loopback() && !self.allow_network(network_of(address), now) {
            return false;
        }
        self.shared.try_take(now, JOINS_PER_SECOND, JOINS_BURST)
    }

    fn allow_network(&mut self, network: IpAddr, now: Instant) -> bool {
        if !self.by_network.contains_key(&network) && !self.try_make_room(now) {
            return false;
        }
        let full_bucket = Bucket { tokens: JOINS_BURST_PER_NETWORK, updated_at: now };
        self.by_network.entry(network).or_insert(full_bucket).try_take(
            now,
            JOINS_PER_SECOND_PER_NETWORK,
            JOINS_BURST_PER_NETWORK,
        )
    }

    /// Drops idle networks if the table `by_network` is full. Returns whether there is room for another network.
    fn try_make_room(&mut self, now: Instant) -> bool {
        let is_idle = |since: Instant| now.saturating_duration_since(since) >= NETWORK_IDLE_AFTER;
        if self.by_network.len() >= JOIN_NETWORKS_MAX && is_idle(self.last_sweep) {
            self.last_sweep = now;
            self.by_network.retain(|_, bucket| !is_idle(bucket.updated_at));
        }
        self.by_network.len() < JOIN_NETWORKS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(number: u16) -> IpAddr {
        let [high, low] = number.to_be_bytes();
        IpAddr::from([10, 0, high, low])
    }

    #[test]
    fn joins_are_allowed_in_a_burst_and_then_at_the_steady_rate() {
        let start = Instant::now();
        let mut limiter = JoinRateLimiter::new(start);
        let passed = (0..1000).filter(|_| limiter.allow(ip(1), start)).count();
        assert_eq!(passed, JOINS_BURST_PER_NETWORK as usize);
        let later = start + Duration::from_secs(1);
        assert_eq!((0..1000).filter(|_| limiter.allow(ip(1), later)).count(), 5);
        assert!(limiter.allow(ip(2), later));
    }

    #[test]
    fn the_limiter_remembers_a_bounded_number_of_networks_and_forgets_the_idle_ones() {
        let start = Instant::now();
        let mut limiter = JoinRateLimiter::new(start);
        for n in 0..20_000 {
            limiter.allow_network(ip(n), start);
        }
        assert_eq!(limiter.by_network.len(), JOIN_NETWORKS_MAX);
        assert!(limiter.allow_network(ip(0), start), "a network in the table is still allowed");
        assert!(!limiter.allow_network(ip(20_000), start));
        assert!(limiter.allow_network(ip(20_000), start + NETWORK_IDLE_AFTER));
        assert_eq!(limiter.by_network.len(), 1);
    }
}
