//! The leader's loop that ends automatic maintenance.
//!
//! A node turns maintenance on if its own shutdown would leave the cluster without a quorum. Such maintenance is *automatic*.
//!
//! The leader turns automatic maintenance off once there is a quorum again, counting only nodes that respond and are not shutting
//! down (rule P13 in docs/internals/protocol.md). This loop cannot end maintenance that a person turned on, because the state machine does
//! not allow it.

use std::time::Duration;

use stratavore_model::command::SetMaintenance;
use stratavore_model::{Command, State};
use tokio_util::sync::CancellationToken;

use crate::term::Term;

/// The interval is short so that maintenance ends promptly. During maintenance, the cluster waits longer before it restarts the
/// runners of a dead host elsewhere.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

fn is_automatic_maintenance_active(state: &State) -> bool {
    let window = state.cluster().and_then(|cluster| cluster.maintenance);
    window.is_some_and(|window| window.automatic && state.now() < window.until)
}

/// Runs until this node's term as leader ends.
pub(crate) async fn run(term: Term, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
        // Maintenance must not end while a stopping node needs it, so the order of these checks matters. A node marks itself as
        // shutting down before it turns maintenance on. So if the first check finds that maintenance is on, the second check
        // finds that the node is shutting down. A node might also begin to shut down just after the checks. That node keeps
        // watching the state, and turns maintenance on again if this loop ends it.
        if !term.raft.read(is_automatic_maintenance_active)
            || !term.raft.presence().await.has_quorum_after_shutdowns()
        {
            continue;
        }
        // A duration of zero ends the maintenance.
        match term.propose(Command::SetMaintenance(SetMaintenance { for_ms: 0 })).await {
            Ok(applied) => tracing::info!(reply = ?applied.reply.into_result(), "automatic maintenance ends"),
            Err(error) => {
                tracing::info!(%error, "the end of maintenance may not have been committed")
            }
        }
    }
}
