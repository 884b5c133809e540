//! How seldom a host without runners may renew (P5). Its lease is as long as any other; it only uses more of it.

use stratavore_model::{HostId, LeaseNumbers, State};

/// The time until the next renewal, as stated in a grant to `host`; 0 = the usual period. `per_second`: how many renewals the leader
/// would like to get if all hosts were idle; 0 = as few as the lease allows.
pub(super) fn renew_ms(state: &State, host: HostId, per_second: u32) -> u32 {
    let Some(cluster) = state.cluster().filter(|_| state.host_load(host).runners == 0) else { return 0 };
    u32::try_from(period_ms(&cluster.lease, state.hosts_present() as u64, per_second)).unwrap_or(0)
}

/// The period grows with the cluster, since infrequent renewals have a price: the host learns later that its gateway is dead.
fn period_ms(lease: &LeaseNumbers, hosts: u64, per_second: u32) -> u64 {
    // P17: time for two renewals that stay unanswered, and for the move to another node.
    let reserve = (lease.ttl_ms / 3).max(lease.renew_ms * 5 / 2);
    let wanted = (hosts * 1000).checked_div(per_second.into()).unwrap_or(u64::MAX);
    let period = wanted.min(lease.ttl_ms.saturating_sub(reserve));
    if period > lease.renew_ms { period } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p5_the_period_of_idle_hosts_grows_with_the_cluster_and_leaves_time_to_move() {
        let lease = LeaseNumbers::default();
        let periods = [2, 2_000, 5_000, 10_000, 20_000].map(|hosts| period_ms(&lease, hosts, 1000));
        assert_eq!(periods, [0, 0, 5_000, 10_000, 10_000]);
        assert_eq!(period_ms(&lease, 2, 0), 10_000);
        assert_eq!(period_ms(&LeaseNumbers { renew_ms: 4_000, ..lease }, 2, 0), 5_000);
        assert_eq!(period_ms(&LeaseNumbers { renew_ms: 5_000, ..lease }, 2, 0), 0);
    }
}
