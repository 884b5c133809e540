//! A planned stop of this node can leave the cluster without a quorum. This module keeps the runners alive in that case
//! (rule P13 in docs/internals/protocol.md).
//!
//! Renewing a host's lease needs a quorum, and a runner with a finite hold stops itself when the hold expires.
//!
//! Before the node stops, it therefore turns on maintenance, which extends every hold. It then waits until the hosts
//! have received the extension with their next renewal. Both steps are skipped if no runner has a finite hold, or if a
//! quorum remains without this node.

use std::time::{Duration, Instant};

use stratavore_model::command::SetMaintenance;
use stratavore_model::state::query;
use stratavore_model::{Actor, Command, Entry, Millis, NodeId, State};
use stratavore_raft::{Handle, Presence};

use super::hand_over::hand_over_leadership;
use crate::convert::id;

/// How long maintenance lasts if a node turns it on: enough to upgrade or reboot every machine. It normally ends
/// earlier, when the quorum returns. Must not exceed the model's limit, `MAINTENANCE_MS_MAX`.
const AUTOMATIC_MAINTENANCE_MS: u64 = 20 * 60 * 1000;

/// How many renewal periods the node waits with maintenance on. After two periods, every host has renewed its lease,
/// even if a leader election took up the first period.
const RENEWAL_PERIODS: u32 = 2;

/// The time allowed for committing the command that turns maintenance on: enough for an election and a round trip.
/// This time plus the [`RENEWAL_PERIODS`] must stay short, because a stopping node might be killed after 15 s.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between two checks of the applied state.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Turns on maintenance if this stop requires it, and transfers leadership. Call this before stopping any part of the node.
pub(crate) async fn prepare(node: NodeId, raft: &Handle) {
    // Other nodes that are stopping at the same time must see that this one will be gone too.
    raft.set_shutting_down();
    if let Some(presence) = endangering_presence(raft).await {
        enter_maintenance(node, raft, presence).await;
        hand_over_leadership(raft).await;
        return;
    }
    hand_over_leadership(raft).await;
    // The others may have begun to stop since they were asked, and then refused to lead. They are now waiting for the hosts' renewals,
    // which only the leader can grant.
    let is_leader = raft.leadership().borrow().is_leader;
    if is_leader && let Some(presence) = endangering_presence(raft).await {
        enter_maintenance(node, raft, presence).await;
    }
}

/// How many voters respond and how many of those stay, if this stop would end a runner.
async fn endangering_presence(raft: &Handle) -> Option<Presence> {
    if !raft.read(query::would_any_runner_stop) {
        return None;
    }
    Some(raft.presence().await).filter(|presence| breaks_quorum(*presence))
}

async fn enter_maintenance(node: NodeId, raft: &Handle, presence: Presence) {
    tracing::info!(
        ?presence,
        "this stop leaves no quorum: entering maintenance first, so that no runner stops itself"
    );
    let renew_ms = raft.read(|state| state.cluster().map_or(0, |cluster| cluster.lease.renew_ms));
    if !keep_maintenance_on(node, raft, Duration::from_millis(renew_ms) * RENEWAL_PERIODS).await {
        tracing::warn!(
            "stopping without maintenance: runners with a finite hold will stop when their hold expires"
        );
    }
}

/// Whether there is a quorum to commit maintenance now, but none once the stopping nodes are gone.
const fn breaks_quorum(presence: Presence) -> bool {
    presence.has_quorum() && !presence.has_quorum_after_shutdowns()
}

/// Whether maintenance is on and sufficient: if a node turned it on (`automatic`), more than half of
/// [`AUTOMATIC_MAINTENANCE_MS`] must remain. If a person turned it on, any remaining time is enough.
fn has_enough_maintenance(state: &State) -> bool {
    let maintenance = state.cluster().and_then(|cluster| cluster.maintenance);
    maintenance.is_some_and(|maintenance| {
        let needed_ms = if maintenance.automatic { AUTOMATIC_MAINTENANCE_MS / 2 } else { 0 };
        state.now().plus(needed_ms) < maintenance.until
    })
}

/// Keeps maintenance on for `duration` without interruption, and returns false if that fails.
///
/// The leader ends automatic maintenance when it sees a quorum of nodes that are not stopping. If the leader counted
/// the nodes just before this one began to stop, it might end the maintenance that this node has just turned on. So
/// this function checks repeatedly, and turns maintenance on again if necessary.
async fn keep_maintenance_on(node: NodeId, raft: &Handle, duration: Duration) -> bool {
    let deadline = Instant::now() + PROPOSAL_TIMEOUT + duration;
    let mut on_since = None;
    while Instant::now() < deadline {
        if raft.read(has_enough_maintenance) {
            let on_since = *on_since.get_or_insert_with(Instant::now);
            if on_since.elapsed() >= duration {
                return true;
            }
        } else {
            on_since = None;
            let command = Command::SetMaintenance(SetMaintenance { for_ms: AUTOMATIC_MAINTENANCE_MS });
            let wall_clock_time = id::now();
            let proposal = raft.propose(entry_from_node(node, wall_clock_time, command));
            match tokio::time::timeout(PROPOSAL_TIMEOUT, proposal).await {
                Ok(Ok(applied)) => {
                    tracing::info!(reply = ?applied.reply.into_result(), "proposed maintenance")
                }
                Ok(Err(error)) => tracing::info!(%error, "maintenance might not have been committed"),
                Err(_) => tracing::info!("maintenance was not committed in time"),
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    false
}

const fn entry_from_node(node: NodeId, at: Millis, command: Command) -> Entry {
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
        assert!(breaks_quorum(presence(1, 1, 0)), "the only node stops");
        assert!(!breaks_quorum(presence(3, 3, 2)), "one of three nodes stops");
        assert!(breaks_quorum(presence(3, 3, 1)), "two of three nodes stop");
        assert!(breaks_quorum(presence(3, 2, 1)), "one node stops while another is down");
        assert!(!breaks_quorum(presence(3, 1, 0)), "the quorum is already lost");
        assert!(!breaks_quorum(presence(5, 5, 3)));
        assert!(breaks_quorum(presence(5, 4, 2)));
    }
}
