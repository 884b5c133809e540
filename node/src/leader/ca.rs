//! The leader's loop that replaces the cluster's CA after a node was removed. The removed node still has the
//! CA's private key and could issue any certificate (rule P18 in docs/protocol.md). The leader waits until
//! that node has left the Raft membership, because otherwise Raft would replicate the new key to it.

use std::time::Duration;

use stratavore_certs::Ca;
use stratavore_model::command::ChangeCa;
use stratavore_model::{Command, NodeId, SecretBytes, State};
use tokio_util::sync::CancellationToken;

use crate::leader::Term;

/// The CA is replaced only when two checks in a row find a replacement due. Within this interval a removed
/// node loses its open connections, over which it could ask for the state.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// If a new CA is needed and none of the Raft `members` is a removed node, returns `ca_lost_at`. That is the
/// log index of the removal that exposed the CA's key.
fn pending_rotation(state: &State, mut members: impl Iterator<Item = NodeId>) -> Option<u64> {
    let lost_at = state.cluster()?.ca_lost_at;
    let is_registered = |node: NodeId| state.node(node).is_some_and(|node| !node.removed);
    (lost_at != 0 && members.all(is_registered)).then_some(lost_at)
}

/// Runs until this node's term as leader ends.
pub(crate) async fn run(term: Term, stop: CancellationToken) {
    let mut previous = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
        let members = term.raft.membership().members;
        let due = term.raft.read(|state| pending_rotation(state, members.iter().map(|member| member.node)));
        if let Some(lost_at) = due.filter(|_| due == previous) {
            rotate_ca(&term, lost_at).await;
        }
        previous = due;
    }
}

async fn rotate_ca(term: &Term, lost_at: u64) {
    let Some(cluster) = term.raft.read(|state| state.cluster().map(|cluster| cluster.id)) else { return };
    let now_seconds = term.now().0 / 1000;
    let ca = match Ca::generate(cluster.as_str(), now_seconds) {
        Ok(ca) => ca,
        Err(error) => return tracing::error!(%error, "the cluster's CA cannot be changed"),
    };
    let (ca_cert_der, ca_key_der) =
        (ca.certificate_der().to_vec(), SecretBytes::new(ca.key_pkcs8_der().to_vec()));
    match term.propose(Command::ChangeCa(ChangeCa { lost_at, ca_cert_der, ca_key_der })).await {
        Ok(applied) => match applied.reply.into_result() {
            Ok(_) => {
                tracing::info!("the cluster's CA was replaced, because a removed node has the old CA's key")
            }
            Err(refused) => tracing::info!(%refused, "the cluster's CA stays for now"),
        },
        Err(error) => {
            tracing::info!(%error, "the change of the cluster's CA may not have been committed")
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

    fn state(ca_lost_at: u64, removed: &[u64]) -> State {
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
            maintenance: None,
            former_cas: vec![],
            ca_lost_at,
            has_store: false,
            resources: Default::default(),
            began_with_roles: false,
            quotas: Default::default(),
            configured_quotas: String::new(),
        }));
        let node = |id: u64| {
            Row::from(NodeRecord {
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

    fn pending_rotation_with(ca_lost_at: u64, removed: &[u64], members: &[u64]) -> Option<u64> {
        pending_rotation(&state(ca_lost_at, removed), members.iter().copied().map(NodeId))
    }

    #[test]
    fn p18_the_ca_changes_when_no_removed_node_is_a_member() {
        assert_eq!(pending_rotation_with(0, &[], &[1, 2, 3]), None, "nobody was removed");
        assert_eq!(pending_rotation_with(7, &[3], &[1, 2, 3]), None, "it would be sent the new key");
        assert_eq!(pending_rotation_with(7, &[3], &[1, 2]), Some(7));
    }
}
