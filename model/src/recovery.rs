//! P30: what the state has lost in a recovery, and which runners wait because of that. Pure reads, shared by the planner, the nodes and
//! apply.

use crate::command::REVISED_SINCE;
use crate::host::{HostRecord, HostState};
use crate::id::HostId;
use crate::identity::SpkiHash;
use crate::limits::{FORGOTTEN_MAX, HOSTS_MAX};
use crate::runner::RunnerRecord;
use crate::state::State;

impl State {
    /// Whether a pending runner may have been placed in history that a recovery has lost.
    #[must_use]
    pub fn is_from_before(&self, runner: &RunnerRecord) -> bool {
        let Some(cluster) = self.cluster().filter(|cluster| cluster.raised_at_index > 0) else {
            return false;
        };
        let newer = runner.launched_in == Some(cluster.incarnation.n);
        // A restart has moved it in the queue, but its start from before the recovery may still be running.
        !newer && (runner.queued.index <= cluster.raised_at_index || runner.restarts > 0)
    }

    /// Whether a pending runner may be running on a host that has not listed its runners since the incarnation was raised.
    #[must_use]
    pub fn may_live_unlisted(&self, runner: &RunnerRecord) -> bool {
        self.unlisted_hosts().len() > 0 && self.is_from_before(runner)
    }

    /// Whether there was a recovery, after which hosts may turn up that are not registered here.
    #[must_use]
    pub fn may_have_forgotten(&self) -> bool {
        self.is_at(REVISED_SINCE) && self.cluster().is_some_and(|cluster| cluster.raised_at_index > 0)
    }

    /// Whether the holder of a certificate for this host and key joined after the restored state, and is not waited for yet.
    #[must_use]
    pub fn has_forgotten(&self, host: HostId, spki: &SpkiHash) -> bool {
        self.may_have_forgotten()
            && self.host(host).is_none()
            && self.key(spki).is_none()
            && self.hosts_present() < HOSTS_MAX
            && self.hosts().filter(|host| self.is_forgotten(host)).count() < FORGOTTEN_MAX
    }

    /// Whether this is a forgotten host: no key admits it until it has rejoined.
    #[must_use]
    pub fn is_forgotten(&self, host: &HostRecord) -> bool {
        host.state != HostState::Removed && self.key(&host.spki).is_none()
    }
}
