//! Handles forgotten hosts. Such a host has a valid certificate, and runners might still be running on it. This node refuses the
//! host's connection, but records the host in the replicated state, so that the leader does not start those runners a second time
//! elsewhere (rule P30 in docs/internals/protocol.md).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use stratavore_model::command::RecordForgottenHost;
use stratavore_model::{Actor, Command, Entry, FORGOTTEN_HOSTS_MAX, HostId, NodeId, Reply, SpkiHash};
use stratavore_raft::Handle;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::convert::id;
use crate::identity::admission::Registry;

/// The pause between two attempts to record a host.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The forgotten hosts that this node has refused and not yet recorded.
#[derive(Debug, Default)]
pub(crate) struct ForgottenHosts {
    /// Each host with the hash of its public key (SPKI).
    refused: Mutex<BTreeMap<HostId, SpkiHash>>,
    /// Wakes the recording task when a host was added to `refused`.
    added: Notify,
}

impl ForgottenHosts {
    /// Queues a refused host for recording, if it is a forgotten host. This is called during the TLS handshake. A host keeps
    /// reconnecting every few seconds after it is recorded; each such call only does a lookup in memory.
    pub(crate) fn queue_if_forgotten(&self, raft: &Handle, host: HostId, spki: SpkiHash) {
        // `should_record_as_forgotten` is false once the host is recorded, and also when the limit on recorded hosts is reached.
        if !raft.read(|state| state.should_record_as_forgotten(host, &spki)) {
            return;
        }
        let mut refused = self.refused.lock();
        if refused.len() < FORGOTTEN_HOSTS_MAX {
            refused.insert(host, spki);
            self.added.notify_one();
        }
    }

    fn take_queued(&self) -> BTreeMap<HostId, SpkiHash> {
        std::mem::take(&mut self.refused.lock())
    }
}

/// Records the queued hosts in the replicated state, until `stop` is cancelled. `registry` holds the queue, because the
/// registry checks the keys of peers during TLS handshakes and so is the first to see a forgotten host.
pub(crate) async fn run(
    registry: Arc<Registry>,
    raft: Handle,
    node: NodeId,
    stop: CancellationToken,
) -> Result<(), Infallible> {
    loop {
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = record_refused_hosts(registry.forgotten_hosts(), &raft, node) => {}
        }
    }
}

/// Waits for refused hosts and records them.
///
/// After a restore, the leader waits `FORGOTTEN_HOSTS_WAIT` for such records, and then starts runners on the hosts that it knows.
/// A refused host might not connect again within that time, so this function retries a failed attempt itself.
async fn record_refused_hosts(forgotten: &ForgottenHosts, raft: &Handle, node: NodeId) {
    forgotten.added.notified().await;
    for (host, spki) in forgotten.take_queued() {
        while raft.read(|state| state.should_record_as_forgotten(host, &spki))
            && !record_host(raft, node, host, spki).await
        {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Proposes the Raft entry that records one host. Returns false if the proposal must be retried.
async fn record_host(raft: &Handle, node: NodeId, host: HostId, spki: SpkiHash) -> bool {
    let command = Command::RecordForgottenHost(RecordForgottenHost { host, spki });
    let entry = Entry { actor: Actor::Node(node), request_id: None, at: id::now(), term: None, command };
    match raft.propose(entry).await {
        Ok(applied) => {
            // The reply is `Host` only if this entry recorded the host. Another node might have done so first.
            if matches!(applied.reply, Reply::Host(_)) {
                tracing::warn!(%host, "this host joined after the restored backup was taken; its connection is refused, and runners that might still be running on it are not started elsewhere");
            }
            true
        }
        Err(error) => {
            tracing::info!(%host, %error, "a host that joined after the restored backup could not be recorded yet");
            false
        }
    }
}
