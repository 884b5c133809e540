//! P13: what a node does before a stop that leaves no quorum. Runners with a finite hold would stop on their own while no leases are
//! granted, so the node turns on maintenance for all hosts and stays until the extended grants have reached them. If no runner has a
//! finite hold, or a quorum remains, the stop does not wait.

use std::time::{Duration, Instant};

use stratavore_model::command::SetMaintenance;
use stratavore_model::{Actor, Command, Entry, Millis, NodeId, State, query};
use stratavore_raft::{Handle, Presence};

use crate::convert::id;

/// P13: how long the cluster may be down before the holds start to run: enough for an upgrade or a reboot of every machine. Maintenance
/// ends when the quorum returns, so the full length only applies to what is lost during the stop. Within `MAINTENANCE_MS_MAX`.
const AUTOMATIC_MS: u64 = 20 * 60 * 1000;

/// Extended grants answer renewals: after two periods every agent has had one, even if an election took the first.
const PERIODS: u32 = 2;

/// Time for the proposal, on top of these periods: an election and a round trip. The process that stops the node waits 15 s or more.
const PROPOSE_WITHIN: Duration = Duration::from_secs(5);

/// Pause between two checks of the applied state.
const LOOK: Duration = Duration::from_millis(50);

/// Call before anything of the node is stopped.
pub(crate) async fn cover(node: NodeId, raft: &Handle) {
    raft.set_leaving();
    if !raft.read(query::any_finite_hold) {
        return;
    }
    let presence = raft.presence().await;
    if !leaves_uncovered(presence) {
        return;
    }
    tracing::info!(
        ?presence,
        "this stop leaves no quorum: maintenance first, so that no runner ends by itself"
    );
    let renew = raft.read(|state| state.cluster().map_or(0, |cluster| cluster.lease.renew_ms));
    if !reached_agents(node, raft, Duration::from_millis(renew) * PERIODS).await {
        tracing::warn!("stopping without maintenance: runners with a hold time stop when it expires");
    }
}

/// A quorum exists to commit maintenance now, but not once the leaving nodes are gone.
const fn leaves_uncovered(presence: Presence) -> bool {
    presence.has_quorum() && !presence.keeps_quorum()
}

/// Whether active maintenance covers a stop: a person's, of any length, or a node's that began recently.
fn is_covered(state: &State) -> bool {
    let present = state.cluster().and_then(|cluster| cluster.maintenance);
    present.is_some_and(|present| {
        let needed = if present.automatic { AUTOMATIC_MS / 2 } else { 0 };
        state.now().plus(needed) < present.until
    })
}

/// Keeps maintenance on for `periods`; false when that fails. A leader that does not know of this stop may end it again, so it is
/// checked continuously.
async fn reached_agents(node: NodeId, raft: &Handle, periods: Duration) -> bool {
    let give_up = Instant::now() + PROPOSE_WITHIN + periods;
    let mut since = None;
    while Instant::now() < give_up {
        if raft.read(is_covered) {
            let since = *since.get_or_insert_with(Instant::now);
            if since.elapsed() >= periods {
                return true;
            }
        } else {
            since = None;
            let command = Command::SetMaintenance(SetMaintenance { for_ms: AUTOMATIC_MS });
            let proposal = raft.propose(entry(node, id::now(), command));
            match tokio::time::timeout(PROPOSE_WITHIN, proposal).await {
                Ok(Ok(applied)) => tracing::info!(reply = ?applied.reply.into_result(), "maintenance"),
                Ok(Err(error)) => tracing::info!(%error, "maintenance may not have been committed"),
                Err(_) => tracing::info!("maintenance was not committed in time"),
            }
        }
        tokio::time::sleep(LOOK).await;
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
    fn p13_a_stop_is_covered_when_it_takes_the_quorum_and_one_is_there_still() {
        assert!(leaves_uncovered(presence(1, 1, 0)), "the only node");
        assert!(!leaves_uncovered(presence(3, 3, 2)), "one of three");
        assert!(leaves_uncovered(presence(3, 3, 1)), "the second of three that stop");
        assert!(leaves_uncovered(presence(3, 2, 1)), "one is gone for long");
        assert!(!leaves_uncovered(presence(3, 1, 0)), "nothing can be committed any more");
        assert!(!leaves_uncovered(presence(5, 5, 3)));
        assert!(leaves_uncovered(presence(5, 4, 2)));
    }
}
