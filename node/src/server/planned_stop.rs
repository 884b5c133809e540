//! Protects runners from a planned stop of a node that leaves the cluster without a quorum (rule P13 in
//! docs/protocol.md).
//!
//! Without a quorum, hosts cannot renew their leases. A runner's *hold* is the time that it may run without a
//! renewal; when a finite hold expires, the runner stops itself. So the node first turns on *maintenance*, which
//! extends every hold. It then waits until the agents have received the extension with their next renewal.
//! It does not wait if no runner has a finite hold, or if a quorum remains.

use std::time::{Duration, Instant};

use stratavore_model::command::SetMaintenance;
use stratavore_model::{Actor, Command, Entry, Millis, NodeId, State, query};
use stratavore_raft::{Handle, Presence};

use crate::convert::id;

/// How long automatic maintenance lasts: enough to upgrade or reboot every machine. It normally ends earlier,
/// when the quorum returns. Must not exceed `MAINTENANCE_MS_MAX`.
const AUTOMATIC_MS: u64 = 20 * 60 * 1000;

/// How many renewal periods to wait. After two, every agent has renewed, even if an election took up the
/// first.
const RENEWAL_PERIODS: u32 = 2;

/// The extra time allowed for committing the maintenance: an election and a round trip. The process that
/// stops the node waits at least 15 s.
const PROPOSE_WITHIN: Duration = Duration::from_secs(5);

/// Pause between two checks of the applied state.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Turns on maintenance if this stop requires it. Call this before stopping any part of the node.
pub(crate) async fn prepare(node: NodeId, raft: &Handle) {
    raft.set_leaving();
    if !raft.read(query::any_finite_hold) {
        return;
    }
    // Counts the voters that respond, and those among them that are not stopping.
    let presence = raft.presence().await;
    if !breaks_quorum(presence) {
        return;
    }
    tracing::info!(
        ?presence,
        "this stop leaves no quorum: entering maintenance first, so that no runner stops itself"
    );
    let renew_ms = raft.read(|state| state.cluster().map_or(0, |cluster| cluster.lease.renew_ms));
    if !keep_maintenance_on(node, raft, Duration::from_millis(renew_ms) * RENEWAL_PERIODS).await {
        tracing::warn!("stopping without maintenance: runners with a hold time stop when it expires");
    }
}

/// Whether there is a quorum to commit maintenance now, but none once the stopping nodes are gone.
const fn breaks_quorum(presence: Presence) -> bool {
    presence.has_quorum() && !presence.keeps_quorum()
}

/// Whether maintenance is on and sufficient: a person turned it on, or a node did and more than half of
/// [`AUTOMATIC_MS`] remains.
fn has_enough_maintenance(state: &State) -> bool {
    let maintenance = state.cluster().and_then(|cluster| cluster.maintenance);
    maintenance.is_some_and(|maintenance| {
        let needed_ms = if maintenance.automatic { AUTOMATIC_MS / 2 } else { 0 };
        state.now().plus(needed_ms) < maintenance.until
    })
}

/// Keeps maintenance on for `duration` without interruption, and returns false if that fails. A leader that
/// does not know of this stop may end the maintenance, so this checks repeatedly.
async fn keep_maintenance_on(node: NodeId, raft: &Handle, duration: Duration) -> bool {
    let deadline = Instant::now() + PROPOSE_WITHIN + duration;
    let mut on_since = None;
    while Instant::now() < deadline {
        if raft.read(has_enough_maintenance) {
            let on_since = *on_since.get_or_insert_with(Instant::now);
            if on_since.elapsed() >= duration {
                return true;
            }
        } else {
            on_since = None;
            let command = Command::SetMaintenance(SetMaintenance { for_ms: AUTOMATIC_MS });
            let proposal = raft.propose(entry(node, id::now(), command));
            match tokio::time::timeout(PROPOSE_WITHIN, proposal).await {
                Ok(Ok(applied)) => tracing::info!(reply = ?applied.reply.into_result(), "maintenance"),
                Ok(Err(error)) => tracing::info!(%error, "maintenance may not have been committed"),
                Err(_) => tracing::info!("maintenance was not committed in time"),
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    false
}

const fn entry(node: NodeId, at: Millis, command: Command) -> Entry {
    Entry { actor: Actor::Node(node), request_id: None, at, term: None, command }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn presence(voters: usize, present: usize, staying: usize) -> Presence {
        Presence { voters, present, staying }
    }

    #[test]
    fn p13_maintenance_is_needed_only_if_the_stop_breaks_an_existing_quorum() {
        assert!(breaks_quorum(presence(1, 1, 0)), "the only node");
        assert!(!breaks_quorum(presence(3, 3, 2)), "one of three");
        assert!(breaks_quorum(presence(3, 3, 1)), "the second of three that stop");
        assert!(breaks_quorum(presence(3, 2, 1)), "one node is already down");
        assert!(!breaks_quorum(presence(3, 1, 0)), "nothing can be committed any more");
        assert!(!breaks_quorum(presence(5, 5, 3)));
        assert!(breaks_quorum(presence(5, 4, 2)));
    }
}
