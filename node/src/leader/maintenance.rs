//! P13: ends the maintenance that a node set before a planned stop, when a quorum is there that stays. What a person set
//! is left alone; apply sees to that.

use std::time::Duration;

use stratavore_model::command::SetMaintenance;
use stratavore_model::{Command, State};
use tokio_util::sync::CancellationToken;

use crate::leader::Term;

/// While it is on a host that dies is replaced late, so not much later than the nodes are back.
const LOOK: Duration = Duration::from_secs(1);

/// Whether one is on that ends by itself.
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
        // Asked in this order: a node that sets it from now on is seen to leave, or its entry comes after this one, and it
        // looks whether maintenance stays on.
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
