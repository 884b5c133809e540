//! P18: a removed node keeps the key of the cluster's CA, and could issue any certificate. So the CA is rotated as soon as nothing more
//! is sent to that node.

use std::time::Duration;

use stratavore_certs::Ca;
use stratavore_model::command::ChangeCa;
use stratavore_model::{Command, NodeId, SecretBytes, State};
use tokio_util::sync::CancellationToken;

use crate::leader::Term;

/// Longer than a removed node keeps its open connections, over which it could ask for the state.
const LOOK: Duration = Duration::from_secs(1);

/// The removal that requires a new CA, once all `members` are registered.
fn due(state: &State, mut members: impl Iterator<Item = NodeId>) -> Option<u64> {
    let lost_at = state.cluster()?.ca_lost_at;
    let is_registered = |node: NodeId| state.node(node).is_some_and(|node| !node.removed);
    (lost_at != 0 && members.all(is_registered)).then_some(lost_at)
}

/// The loop of one term.
pub(crate) async fn run(term: Term, stop: CancellationToken) {
    let mut before = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(LOOK) => {}
        }
        let members = term.raft.membership().members;
        let now = term.raft.read(|state| due(state, members.iter().map(|member| member.node)));
        if let Some(lost_at) = now.filter(|_| now == before) {
            change(&term, lost_at).await;
        }
        before = now;
    }
}

async fn change(term: &Term, lost_at: u64) {
    let Some(cluster) = term.raft.read(|state| state.cluster().map(|cluster| cluster.id)) else { return };
    let ca = match Ca::generate(cluster.as_str(), term.now().0 / 1000) {
        Ok(ca) => ca,
        Err(error) => return tracing::error!(%error, "the cluster's CA cannot be changed"),
    };
    let (ca_cert_der, ca_key_der) =
        (ca.certificate_der().to_vec(), SecretBytes::new(ca.key_pkcs8_der().to_vec()));
    match term.propose(Command::ChangeCa(ChangeCa { lost_at, ca_cert_der, ca_key_der })).await {
        Ok(applied) => match applied.reply.into_result() {
            Ok(_) => {
                tracing::info!("the cluster has another CA: a removed node has the key of the one before")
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
        COMMAND_VERSION, ClusterRecord, Incarnation, LeaseNumbers, Millis, NodeAddresses, NodeRecord, Row,
    };

    use super::*;

    fn state(ca_lost_at: u64, removed: &[u64]) -> State {
        let cluster = Row::Cluster(Arc::new(ClusterRecord {
            id: "0123456789abcdef".parse().unwrap(),
            incarnation: Incarnation { n: 1, nonce: [0; 16] },
            created_at: Millis(1),
            lease: LeaseNumbers::default(),
            ca_cert_der: vec![],
            ca_key_der: SecretBytes::new(vec![]),
            version: COMMAND_VERSION,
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
                max_version: COMMAND_VERSION,
                joined_at: Millis(1),
                removed: removed.contains(&id),
            })
        };
        State::from_rows(std::iter::once(cluster).chain((1..=3).map(node)))
    }

    fn due_with(ca_lost_at: u64, removed: &[u64], members: &[u64]) -> Option<u64> {
        due(&state(ca_lost_at, removed), members.iter().copied().map(NodeId))
    }

    #[test]
    fn p18_the_ca_changes_when_no_removed_node_is_a_member() {
        assert_eq!(due_with(0, &[], &[1, 2, 3]), None, "nobody was removed");
        assert_eq!(due_with(7, &[3], &[1, 2, 3]), None, "it would be sent the new key");
        assert_eq!(due_with(7, &[3], &[1, 2]), Some(7));
    }
}
