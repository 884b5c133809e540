//! Notices when the leader loses most of its hosts at once (rule P13 in docs/internals/protocol.md). The likely cause of such an
//! *outage* is the network of the nodes. A fence would then take tasks from healthy hosts just before those reconnect.
//!
//! An outage only ever postpones a fence, so nothing here can let a runner run twice.

use std::collections::BTreeMap;
use std::time::Duration;

use stratavore_model::{Epoch, HostId};

use super::Moment;

/// The longest outage, in leases: three minutes by default. After that, the hosts count as dead after all.
const LEASES_MAX: u32 = 12;
/// A lease expires after one lease of silence. So hosts that have been silent for less than two were lost *at once*.
const AT_ONCE_LEASES: u32 = 2;
/// A single silent host says nothing about the nodes, even if it is the only host.
const HOSTS_MIN: usize = 2;

type HostEpoch = (HostId, Epoch);

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Outage {
    /// The hosts that were lost at once or during the outage, and since when each has been silent.
    lost: BTreeMap<HostEpoch, Moment>,
    /// When the outage is given up. `None` while there is no outage.
    limit: Option<Moment>,
}

impl Outage {
    /// Records that the lease of a reachable host has expired. Hosts that were unreachable already do not count, so that old
    /// dead hosts cannot form a majority with a new one.
    pub(super) fn add(&mut self, host: HostEpoch, silent_since: Moment) {
        self.lost.entry(host).or_insert(silent_since);
    }

    /// Records that the host has renewed its lease.
    pub(super) fn remove(&mut self, host: HostEpoch) {
        self.lost.remove(&host);
    }

    /// Forgets the hosts for which `is_silent` is false.
    pub(super) fn retain(&mut self, is_silent: impl Fn(&HostEpoch) -> bool) {
        self.lost.retain(|host, _| is_silent(host));
    }

    /// Whether the host's fence has to wait.
    pub(super) fn excuses(&self, host: HostEpoch) -> bool {
        self.limit.is_some() && self.lost.contains_key(&host)
    }

    /// Begins or ends the outage, given how many hosts are `answering`. If it ends because hosts have returned, the others might
    /// be about to, and are returned so that their timers start again.
    pub(super) fn update(&mut self, now: Moment, lease: Duration, answering: usize) -> Vec<HostEpoch> {
        if self.limit.is_none() {
            self.lost.retain(|_, since| now.saturating_sub(*since) < lease.saturating_mul(AT_ONCE_LEASES));
        }
        let lost = self.lost.len();
        let are_most_lost = lost >= HOSTS_MIN && lost > answering;
        match self.limit {
            None if are_most_lost => {
                tracing::warn!(lost, answering, "most hosts fell silent at once; their fences wait");
                let began = self.lost.values().min().copied().unwrap_or(now);
                self.limit = Some(began.saturating_add(lease.saturating_mul(LEASES_MAX)));
            }
            Some(_) if !are_most_lost => {
                tracing::info!(lost, answering, "hosts answer again; the timers of the others restart");
                return std::mem::take(self).lost.into_keys().collect();
            }
            Some(limit) if now >= limit => {
                tracing::warn!(lost, answering, "most hosts are still silent; their fences wait no longer");
                *self = Self::default();
            }
            _ => {}
        }
        Vec::new()
    }
}
