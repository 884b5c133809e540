//! Tells which runners must wait after a recovery (rule P30 in docs/protocol.md). A recovery is a restore from a backup or a forced
//! recovery of a lost quorum; both can lose the newest log entries. So a runner that this state shows as pending may in fact be running.
//! A host whose join was lost is called *forgotten*. The scheduler, the nodes and the commands share these queries.
//!
//! Each recovery raises the cluster's incarnation number, at the log index `raised_at_index`; that index is 0 if there was no recovery.
//! After a recovery, a host is *unlisted* until it has sent the full list of its runners.

use crate::command::VERSION_6;
use crate::host::{HostRecord, HostState};
use crate::id::HostId;
use crate::identity::SpkiHash;
use crate::limits::{FORGOTTEN_MAX, HOSTS_MAX};
use crate::runner::RunnerRecord;
use crate::state::State;

impl State {
    /// Whether a pending runner may have been placed by a log entry that a recovery has lost.
    #[must_use]
    pub fn predates_recovery(&self, runner: &RunnerRecord) -> bool {
        let Some(cluster) = self.cluster().filter(|cluster| cluster.raised_at_index > 0) else {
            return false;
        };
        let launched_since = runner.launched_in == Some(cluster.incarnation.n);
        // A restart gives the runner a new position in the queue, but its start from before the recovery may still be running.
        !launched_since && (runner.queued.index <= cluster.raised_at_index || runner.restarts > 0)
    }

    /// Whether a pending runner may be running on a host that has not listed its runners since the incarnation was raised.
    #[must_use]
    pub fn may_run_on_unlisted_host(&self, runner: &RunnerRecord) -> bool {
        self.unlisted_hosts().len() > 0 && self.predates_recovery(runner)
    }

    /// Whether there was a recovery, after which hosts may turn up that are not registered here.
    #[must_use]
    pub fn may_have_forgotten(&self) -> bool {
        // Forgotten hosts are recorded only from cluster version 6 on.
        self.is_at(VERSION_6) && self.cluster().is_some_and(|cluster| cluster.raised_at_index > 0)
    }

    /// Whether a caller should be recorded as a forgotten host. Its certificate has the id `host`, and a public key with the hash `spki`.
    /// Both must be unknown, and the limits must allow another host.
    #[must_use]
    pub fn has_forgotten(&self, host: HostId, spki: &SpkiHash) -> bool {
        self.may_have_forgotten()
            && self.host(host).is_none()
            && self.key(spki).is_none()
            && self.hosts_present() < HOSTS_MAX
            && self.hosts().filter(|host| self.is_forgotten(host)).count() < FORGOTTEN_MAX
    }

    /// Whether this row stands for a forgotten host. Its key is not registered, so it is not admitted until it joins again.
    #[must_use]
    pub fn is_forgotten(&self, host: &HostRecord) -> bool {
        host.state != HostState::Removed && self.key(&host.spki).is_none()
    }
}
