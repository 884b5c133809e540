//! Computes how often a host without runners must renew its lease. A lease is the time for which the leader
//! counts a host as alive (rule P5 in docs/protocol.md). In a large cluster idle hosts renew less often, which
//! lowers the leader's load. Their leases are as long as those of other hosts.

use stratavore_model::{HostId, LeaseSettings, State};

/// The time that `host` should wait before its next renewal, or 0 for the normal period. `per_second` is the
/// rate of renewals that the leader aims for if all hosts are idle; 0 means as few as the lease allows.
pub(super) fn renew_ms(state: &State, host: HostId, per_second: u32) -> u32 {
    let Some(cluster) = state.cluster().filter(|_| state.host_load(host).runners == 0) else { return 0 };
    u32::try_from(period_ms(&cluster.lease, state.hosts_present() as u64, per_second)).unwrap_or(0)
}

/// The renewal period of idle hosts, or 0 for the normal one. It is only as long as the cluster's size
/// requires, because a longer period makes a host slower to notice that its node has died.
fn period_ms(lease: &LeaseSettings, hosts: u64, per_second: u32) -> u64 {
    // Leave enough of the lease for two unanswered renewals and for connecting to another node (rule P17).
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
        let lease = LeaseSettings::default();
        let periods = [2, 2_000, 5_000, 10_000, 20_000].map(|hosts| period_ms(&lease, hosts, 1000));
        assert_eq!(periods, [0, 0, 5_000, 10_000, 10_000]);
        assert_eq!(period_ms(&lease, 2, 0), 10_000);
        assert_eq!(period_ms(&LeaseSettings { renew_ms: 4_000, ..lease }, 2, 0), 5_000);
        assert_eq!(period_ms(&LeaseSettings { renew_ms: 5_000, ..lease }, 2, 0), 0);
    }
}
