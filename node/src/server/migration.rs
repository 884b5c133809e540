//! Migrates the replicated state of an earlier release before the node serves anything (rule P22 in docs/internals/protocol.md).
//! [`stratavore_model::migration`] says why that takes a log entry.

use std::time::{Duration, Instant};

use futures::future::join_all;
use stratavore_model::command::Migrate;
use stratavore_model::{
    Actor, Command, Entry, NEWEST_CLUSTER_VERSION, NodeId, OLDEST_CLUSTER_VERSION, migration,
};
use stratavore_proto::release;
use stratavore_raft::Handle;

use crate::convert::id;
use crate::exit::{Code, Failure};

// The command line knows these numbers without the model.
const _: () = assert!(OLDEST_CLUSTER_VERSION == release::OLDEST_CLUSTER_VERSION);
const _: () = assert!(NEWEST_CLUSTER_VERSION == release::NEWEST_CLUSTER_VERSION);

/// What the log and callers are told meanwhile.
pub(super) const WAITING: &str = "this node has data of an earlier release, and serves nothing until a majority of the nodes runs this release";

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How long one attempt waits for a leader, and for this node to catch up with it.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the log says what the node waits for.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

/// What another node has answered.
#[derive(Debug, Clone, Copy)]
struct Peer {
    id: NodeId,
    is_voter: bool,
    /// `None` if it did not answer.
    can_migrate: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Wait,
    Propose,
    /// This node runs an older program, which the migration would stop.
    Refuse(NodeId),
}

/// Decides for a node that has caught up, and whose state is still too old.
fn next_step(is_leader: bool, peers: &[Peer]) -> Step {
    if let Some(older) = peers.iter().find(|peer| peer.can_migrate == Some(false)) {
        return Step::Refuse(older.id);
    }
    // Older programs that are only slow to answer must not be the ones that commit the entry.
    let voters = || peers.iter().filter(|peer| peer.is_voter);
    let silent = voters().filter(|peer| peer.can_migrate.is_none()).count();
    let has_majority = 2 * silent < voters().count() + 1;
    if is_leader && has_majority { Step::Propose } else { Step::Wait }
}

/// Returns once the state is new enough to be served.
///
/// # Errors
/// Fails if nodes of an earlier release still run this cluster. The data is then as usable for them as before.
pub(super) async fn run(node: NodeId, raft: &Handle) -> Result<(), Failure> {
    tracing::info!("{WAITING}");
    let mut reminded_at = Instant::now();
    loop {
        // The other nodes might have finalized or migrated while this one was down.
        let has_caught_up = matches!(tokio::time::timeout(LEADER_TIMEOUT, raft.linearize()).await, Ok(Ok(_)));
        if !raft.read(migration::is_needed) {
            let cluster_version = raft.read(|state| state.cluster().map(|cluster| cluster.version));
            tracing::info!(cluster_version, "the data is up to date");
            return Ok(());
        }
        let step = if has_caught_up {
            let peers = ask_peers(node, raft).await;
            next_step(raft.leadership().borrow().is_leader, &peers)
        } else {
            Step::Wait
        };
        match step {
            Step::Refuse(older) => return Err(refusal(older)),
            Step::Propose if propose(raft).await => continue,
            Step::Propose | Step::Wait => {}
        }
        if reminded_at.elapsed() >= REMINDER_INTERVAL {
            reminded_at = Instant::now();
            tracing::warn!("{WAITING}");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn ask_peers(node: NodeId, raft: &Handle) -> Vec<Peer> {
    let others = raft.membership().members.into_iter().filter(|member| member.node != node);
    join_all(others.map(async |member| Peer {
        id: member.node,
        is_voter: member.is_voter,
        can_migrate: raft.can_migrate(member.node).await,
    }))
    .await
}

/// Returns whether the entry was applied.
async fn propose(raft: &Handle) -> bool {
    let command = Command::Migrate(Migrate { version: NEWEST_CLUSTER_VERSION });
    let entry = Entry { actor: Actor::System, request_id: None, at: id::now(), term: None, command };
    let error = match raft.propose(entry).await.map(|applied| applied.reply.into_result()) {
        Ok(Ok(_)) => return true,
        Ok(Err(rejected)) => rejected.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(%error, "the migration was not committed yet");
    false
}

fn refusal(older: NodeId) -> Failure {
    Failure::new(
        Code::Conflict,
        format!("release {} cannot take part in this cluster", release::CURRENT),
        format!(
            "node {older} still runs an earlier release, and only a finalized cluster of {} can be upgraded while it runs",
            release::OLDEST_SUPPORTED
        ),
        release::node_upgrade_step(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p22_only_a_leader_with_a_majority_of_current_programs_migrates() {
        let (current, older, silent) = (Some(true), Some(false), None);
        // Whether this node leads, the answers of the other voters and of the learners, and the step.
        let cases: [(bool, &[_], &[_], Step); 10] = [
            (true, &[], &[], Step::Propose),
            (true, &[], &[silent], Step::Propose),
            (true, &[silent], &[], Step::Wait),
            (true, &[current, silent], &[], Step::Propose),
            (true, &[silent, silent], &[current], Step::Wait),
            (true, &[current, current, silent, silent], &[], Step::Propose),
            (false, &[current, current], &[], Step::Wait),
            (true, &[current, older], &[], Step::Refuse(NodeId(3))),
            (false, &[older, silent], &[], Step::Refuse(NodeId(2))),
            (true, &[current, current], &[older], Step::Refuse(NodeId(4))),
        ];
        for (is_leader, voters, learners, expected) in cases {
            let peers = Vec::from_iter((2..).zip(voters.iter().chain(learners)).map(|(id, answer)| Peer {
                id: NodeId(id),
                is_voter: id < 2 + voters.len() as u64,
                can_migrate: *answer,
            }));
            assert_eq!(next_step(is_leader, &peers), expected, "{is_leader} {peers:?}");
        }
    }
}
