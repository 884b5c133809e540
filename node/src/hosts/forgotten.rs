//! Handles unknown hosts that present a certificate of the cluster. After a recovery, such a host joined after the restored state, and
//! keeps running its runners: it is not admitted, and the cluster is told to wait for it (P30).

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

/// Between two attempts to tell the cluster.
const RETRY: Duration = Duration::from_millis(500);

/// Hosts that this node has refused and the cluster does not wait for yet.
#[derive(Debug, Default)]
pub(crate) struct Forgotten {
    refused: Mutex<BTreeMap<HostId, SpkiHash>>,
    some: Notify,
}

impl Forgotten {
    /// Called from a handshake. A host that is already waited for, which retries every few seconds, costs only a memory lookup.
    pub(crate) fn refused(&self, raft: &Handle, host: HostId, spki: SpkiHash) {
        if !raft.read(|state| state.has_forgotten(host, &spki)) {
            return;
        }
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        if refused.len() < FORGOTTEN_MAX {
            refused.insert(host, spki);
            self.some.notify_one();
        }
    }

    fn take(&self) -> BTreeMap<HostId, SpkiHash> {
        std::mem::take(&mut self.refused.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Runs until cancelled.
pub(crate) async fn run(
    registry: Arc<Registry>,
    raft: Handle,
    node: NodeId,
    stop: CancellationToken,
) -> Result<(), Infallible> {
    loop {
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = tell(registry.forgotten(), &raft, node) => {}
        }
    }
}

/// Waits for a refused host and has it recorded, retrying on failure: the runners that it may have wait only a limited time for its next
/// attempt (`leader/planning_input.rs`).
async fn tell(forgotten: &Forgotten, raft: &Handle, node: NodeId) {
    forgotten.some.notified().await;
    for (host, spki) in forgotten.take() {
        while raft.read(|state| state.has_forgotten(host, &spki)) && !note(raft, node, host, spki).await {
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Whether the cluster has decided about it.
async fn note(raft: &Handle, node: NodeId, host: HostId, spki: SpkiHash) -> bool {
    let command = Command::NoteForgotten(NoteForgotten { host, spki });
    let entry = Entry { actor: Actor::Node(node), request_id: None, at: id::now(), term: None, command };
    match raft.propose(entry).await {
        Ok(applied) => {
            if matches!(applied.reply, Reply::Host(_)) {
                tracing::warn!(%host, "this host joined after the state that was restored: it is refused, and runners that may be on it are not placed elsewhere");
            }
            true
        }
        Err(error) => {
            tracing::info!(%host, %error, "a host that joined after the restored state could not be recorded yet");
            false
        }
    }
}
