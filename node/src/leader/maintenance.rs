//! P13: ends the maintenance that a node set before a planned stop, once there is a quorum that stays. Maintenance that a person set is
//! left alone; apply ensures that.

use std::time::Duration;

use stratavore_model::command::SetMaintenance;
use stratavore_model::{Command, State};
use tokio_util::sync::CancellationToken;

use crate::leader::Term;

/// During maintenance a dead host is replaced late, so it should end soon after the nodes are back.
const LOOK: Duration = Duration::from_secs(1);

/// Whether automatic maintenance is active.
fn is_automatic(state: &State) -> bool {
    let present = state.cluster().and_then(|cluster| cluster.maintenance);
    present.is_some_and(|present| present.automatic && state.now() < present.until)
}

/// The loop of one term.
pub(crate) async fn run(term: Term, stop: CancellationToken) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(LOOK) => {}
        }
        // Checked in this order: a node that sets maintenance from now on is either seen as leaving, or its entry comes after this one
        // and it checks that maintenance stays on.
        if !term.raft.read(is_automatic) || !term.raft.presence().await.keeps_quorum() {
            continue;
        }
        match term.propose(Command::SetMaintenance(SetMaintenance { for_ms: 0 })).await {
            Ok(applied) => tracing::info!(reply = ?applied.reply.into_result(), "automatic maintenance ends"),
            Err(error) => {
                tracing::info!(%error, "the end of maintenance may not have been committed")
            }
        }
    }
}
