//! Computes how often an *idle* host, one on which the cluster runs no runners, must renew its lease (rule P5 in
//! docs/internals/protocol.md). In a large cluster idle hosts renew less often, which lowers the leader's load. Only the interval between
//! renewals changes; the lease itself is as long as for any other host.

use stratavore_model::{HostId, LeaseSettings, State};

/// Returns how long `host` should wait before its next renewal, or 0 if it should use the normal interval,
/// `LeaseSettings::renew_ms`. `target_per_second` is the total rate of renewals that the leader would like to receive if all
/// hosts were idle. A target of 0 asks for as few renewals as the length of the lease allows.
pub(super) fn renewal_interval_ms(state: &State, host: HostId, target_per_second: u32) -> u32 {
    let Some(cluster) = state.cluster().filter(|_| state.host_load(host).runners == 0) else { return 0 };
    u32::try_from(idle_interval_ms(&cluster.lease, state.registered_host_count() as u64, target_per_second))
        .unwrap_or(0)
}

/// Returns the renewal interval for idle hosts, or 0 if they should use the normal interval. A long interval has a cost: when a
/// node dies, the hosts that are connected to it notice later. So the interval is lengthened only as far as the target rate
/// requires.
fn idle_interval_ms(lease: &LeaseSettings, host_count: u64, target_per_second: u32) -> u64 {
    // Leave enough of the lease for two unanswered renewals and for connecting to another node (rule P17).
    let margin_ms = (lease.ttl_ms / 3).max(lease.renew_ms * 5 / 2);
    let interval_for_target = (host_count * 1000).checked_div(target_per_second.into()).unwrap_or(u64::MAX);
    let interval = interval_for_target.min(lease.ttl_ms.saturating_sub(margin_ms));
    if interval > lease.renew_ms { interval } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p5_the_idle_interval_grows_with_the_cluster_but_leaves_time_to_connect_to_another_node() {
        // By default a lease lasts 15 s and is renewed every 2 s.
        let lease = LeaseSettings::default();
        let intervals =
            [2, 2_000, 5_000, 10_000, 20_000].map(|host_count| idle_interval_ms(&lease, host_count, 1000));
        assert_eq!(intervals, [0, 0, 5_000, 10_000, 10_000]);
        assert_eq!(idle_interval_ms(&lease, 2, 0), 10_000);
        assert_eq!(idle_interval_ms(&LeaseSettings { renew_ms: 4_000, ..lease }, 2, 0), 5_000);
        assert_eq!(idle_interval_ms(&LeaseSettings { renew_ms: 5_000, ..lease }, 2, 0), 0);
    }
}
