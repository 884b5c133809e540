//! The leader's loop that ends automatic maintenance. During maintenance, runners may stay out of contact with the nodes for longer than
//! usual. Maintenance is automatic if a node turned it on before a planned stop. The leader turns it off once a quorum of nodes is present
//! and not about to stop (rule P13 in docs/protocol.md). The state machine ensures that this loop never ends maintenance that a person
//! turned on.

use std::time::Duration;

use stratavore_model::command::SetMaintenance;
use stratavore_model::{Command, State};
use tokio_util::sync::CancellationToken;

use crate::leader::Term;

/// Short, because the runners of a dead host are replaced later than usual while maintenance lasts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether automatic maintenance is active.
fn is_automatic(state: &State) -> bool {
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
        // The order of these checks matters, because a node may turn maintenance on after the first. Then either the second check sees
        // that the node is stopping, or the node commits its entry after ours and verifies that maintenance stays on.
        if !term.raft.read(is_automatic) || !term.raft.presence().await.keeps_quorum() {
            continue;
        }
        // A length of zero ends the maintenance.
        match term.propose(Command::SetMaintenance(SetMaintenance { for_ms: 0 })).await {
            Ok(applied) => tracing::info!(reply = ?applied.reply.into_result(), "automatic maintenance ends"),
            Err(error) => {
                tracing::info!(%error, "the end of maintenance may not have been committed")
            }
        }
    }
}
