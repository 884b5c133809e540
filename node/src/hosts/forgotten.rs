//! Handles *forgotten* hosts: hosts that joined after the backup from which the cluster was restored. Such a
//! host has a valid certificate, but the restored state does not know it, and it may still run runners. The
//! node refuses its connection and records it in the replicated state, so that the leader does not start
//! those runners a second time elsewhere (rule P30 in docs/protocol.md).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use stratavore_model::command::NoteForgotten;
use stratavore_model::{Actor, Command, Entry, FORGOTTEN_MAX, HostId, NodeId, Reply, SpkiHash};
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
    /// Queues a refused host for recording, if it is a forgotten one. Called during the TLS handshake. A host
    /// that is already recorded retries every few seconds, and costs only a lookup in memory.
    pub(crate) fn refused(&self, raft: &Handle, host: HostId, spki: SpkiHash) {
        // `has_forgotten` is true only while the host is unknown and there is room to record it.
        if !raft.read(|state| state.has_forgotten(host, &spki)) {
            return;
        }
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        if refused.len() < FORGOTTEN_MAX {
            refused.insert(host, spki);
            self.added.notify_one();
        }
    }

    fn take(&self) -> BTreeMap<HostId, SpkiHash> {
        std::mem::take(&mut self.refused.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Records the queued hosts in the replicated state, until `stop` is cancelled.
pub(crate) async fn run(
    registry: Arc<Registry>,
    raft: Handle,
    node: NodeId,
    stop: CancellationToken,
) -> Result<(), Infallible> {
    loop {
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = record_refused_hosts(registry.forgotten(), &raft, node) => {}
        }
    }
}

/// Waits for refused hosts and records them. It retries failures itself instead of waiting for the host's
/// next connection, because after a restore the leader waits only a short time for such hosts before it places
/// runners (`FORGOTTEN_HOSTS_WAIT`).
async fn record_refused_hosts(forgotten: &ForgottenHosts, raft: &Handle, node: NodeId) {
    forgotten.added.notified().await;
    for (host, spki) in forgotten.take() {
        while raft.read(|state| state.has_forgotten(host, &spki))
            && !record_host(raft, node, host, spki).await
        {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Proposes the record of one host. Returns false if the proposal must be retried.
async fn record_host(raft: &Handle, node: NodeId, host: HostId, spki: SpkiHash) -> bool {
    let command = Command::NoteForgotten(NoteForgotten { host, spki });
    let entry = Entry { actor: Actor::Node(node), request_id: None, at: id::now(), term: None, command };
    match raft.propose(entry).await {
        Ok(applied) => {
            if matches!(applied.reply, Reply::Host(_)) {
                tracing::warn!(%host, "this host joined after the restored backup was taken: it is refused, and runners that may be on it are not placed elsewhere");
            }
            true
        }
        Err(error) => {
            tracing::info!(%host, %error, "a host that joined after the restored backup could not be recorded yet");
            false
        }
    }
}
