//! Replaces the cluster's certificate authority (CA) after a node was removed. The removed node still has the CA's private key
//! and could issue any certificate (rule P18 in docs/internals/protocol.md). This loop runs on the leader. It waits until the removed node
//! has left the Raft membership, because otherwise Raft would replicate the new key to that node.

use std::time::Duration;

use stratavore_certs::Ca;
use stratavore_model::command::ChangeCa;
use stratavore_model::{Command, NodeId, SecretBytes, State};
use tokio_util::sync::CancellationToken;

use crate::term::Term;

/// The time between checks. A removed node might still have open connections, over which it could fetch the replicated state and
/// thus the new key. To give those connections time to close, the CA is replaced only after two checks in a row have found that
/// it needs replacing.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// If the CA should be replaced now, returns the log index of the node removal that exposed the CA's key. Returns `None` if the
/// key is not exposed, or if one of the Raft `members` is a removed or unknown node.
fn pending_replacement(state: &State, mut members: impl Iterator<Item = NodeId>) -> Option<u64> {
    // 0 means that no removed node has the current key.
    let exposed_at = state.cluster()?.ca_exposed_at_index;
    let is_known_and_not_removed = |node: NodeId| state.node(node).is_some_and(|node| !node.removed);
    (exposed_at != 0 && members.all(is_known_and_not_removed)).then_some(exposed_at)
}

/// Runs until this node's term as leader ends. `term` gives access to Raft during that term.
pub(crate) async fn run(term: Term, stop: CancellationToken) {
    let mut previously_pending = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
        let members = term.raft.membership().members;
        let pending =
            term.raft.read(|state| pending_replacement(state, members.iter().map(|member| member.node)));
        if let Some(exposed_at) = pending.filter(|_| pending == previously_pending) {
            replace_ca(&term, exposed_at).await;
        }
        previously_pending = pending;
    }
}

async fn replace_ca(term: &Term, exposed_at: u64) {
    let Some(cluster_id) = term.raft.read(|state| state.cluster().map(|cluster| cluster.id)) else { return };
    let now_seconds = term.now().0 / 1000;
    let ca = match Ca::generate(cluster_id.as_str(), now_seconds) {
        Ok(ca) => ca,
        Err(error) => return tracing::error!(%error, "cannot generate a new CA for the cluster"),
    };
    let (ca_cert_der, ca_key_der) =
        (ca.certificate_der().to_vec(), SecretBytes::new(ca.key_pkcs8_der().to_vec()));
    match term
        .propose(Command::ChangeCa(ChangeCa { exposed_at_index: exposed_at, ca_cert_der, ca_key_der }))
        .await
    {
        Ok(applied) => match applied.reply.into_result() {
            Ok(_) => {
                tracing::info!("the cluster's CA was replaced, because a removed node has the old CA's key")
            }
            Err(refused) => tracing::info!(%refused, "the replacement of the cluster's CA was refused"),
        },
        Err(error) => {
            tracing::info!(%error, "the replacement of the cluster's CA might not have been committed")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use stratavore_model::{
        ClusterRecord, Incarnation, LeaseSettings, Millis, NEWEST_CLUSTER_VERSION, NodeAddresses, NodeRecord,
        Row,
    };

    use super::*;

    fn build_state(ca_exposed_at_index: u64, removed: &[u64]) -> State {
        let cluster = Row::Cluster(Arc::new(ClusterRecord {
            id: "0123456789abcdef".parse().unwrap(),
            incarnation: Incarnation { n: 1, nonce: [0; 16] },
            created_at: Millis(1),
            lease: LeaseSettings::default(),
            ca_cert_der: vec![],
            ca_key_der: SecretBytes::new(vec![]),
            version: NEWEST_CLUSTER_VERSION,
            next_node: NodeId(4),
            raised_at_index: 0,
            lost_period: None,
            maintenance: None,
            former_cas: vec![],
            ca_exposed_at_index,
            has_store: false,
            resources: Default::default(),
            began_with_roles: false,
            began_with_task_hold: false,
            quotas: Default::default(),
            configured_quotas: String::new(),
        }));
        let node = |id: u64| {
            Row::from(NodeRecord {
                is_unreachable: false,
                id: NodeId(id),
                addresses: NodeAddresses::default(),
                spki: [0; 32],
                version: String::new(),
                max_version: NEWEST_CLUSTER_VERSION,
                joined_at: Millis(1),
                removed: removed.contains(&id),
            })
        };
        State::from_rows(std::iter::once(cluster).chain((1..=3).map(node)))
    }

    fn pending_replacement_with(ca_exposed_at_index: u64, removed: &[u64], members: &[u64]) -> Option<u64> {
        pending_replacement(&build_state(ca_exposed_at_index, removed), members.iter().copied().map(NodeId))
    }

    #[test]
    fn p18_the_ca_changes_when_no_removed_node_is_a_member() {
        assert_eq!(pending_replacement_with(0, &[], &[1, 2, 3]), None, "no node was removed");
        assert_eq!(pending_replacement_with(7, &[3], &[1, 2, 3]), None, "node 3 would receive the new key");
        assert_eq!(pending_replacement_with(7, &[3], &[1, 2]), Some(7));
    }
}
