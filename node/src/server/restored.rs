//! Starts what keeps a cluster and its restored copies apart.

use std::sync::Arc;

use stratavore_certs::Credentials;
use stratavore_model::NodeId;
use stratavore_raft::Handle;

use super::Options;
use crate::backups::heartbeat::Heartbeat;
use crate::backups::original::Probe;
use crate::data_dir::NodeFile;
use crate::exit::Failure;
use crate::gate::Gate;
use crate::tasks::{TaskKind, Tasks};

/// Call this before the node listens. After a real disaster, its first request then finds the gate open.
pub(super) async fn load_gate(
    options: &Options,
    node: &NodeFile,
    credentials: &Arc<Credentials>,
) -> Result<(Gate, Probe), Failure> {
    let gate = Gate::load(&options.data_dir)?;
    let heartbeat = Heartbeat::of(&options.config, node.cluster_id, &options.data_dir);
    let probe = Probe { credentials: credentials.clone(), heartbeat };
    probe
        .update(&gate, None)
        .await
        .map_err(|error| Failure::generic("cannot change the gate's file", &error))?;
    Ok((gate, probe))
}

pub(super) fn start(tasks: &Tasks, gate: Gate, probe: Probe, raft: &Handle, node: NodeId) {
    let raft = raft.clone();
    let work = Box::pin(async move {
        let heartbeat = probe.heartbeat.clone();
        probe.watch(gate.clone(), raft.clone(), node).await;
        if let Some(heartbeat) = heartbeat {
            heartbeat.keep_writing(gate.opened().await, raft).await;
        }
    });
    let stop = tasks.cancellation_token().clone();
    tasks.spawn_infallible(TaskKind::Backups, async move {
        stop.run_until_cancelled(work).await;
    });
}
