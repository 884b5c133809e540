//! The replicated command `ChangeCa` replaces the cluster's certificate authority, or CA (rule P18 in docs/internals/protocol.md). That is
//! needed after a node is removed, because the node still knows the CA's private key and could issue any certificate.

use std::sync::Arc;

use super::raise_incarnation::revoke_unused_tokens;
use crate::apply::reply::{Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::{ClusterRecord, FormerCa, SecretBytes};
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::migration::OldRule;
use crate::state::row::Row;

/// The most former CAs that are kept. A peer that was offline while the CA was replaced still trusts only a former CA, so nodes
/// need certificates from former CAs too. When the limit is exceeded, the second oldest CA is dropped. The oldest always stays,
/// because certificates from before any change are signed by it.
pub const FORMER_CAS_MAX: usize = 16;

/// The leader proposes this command once it no longer replicates to the removed node, so that the node never sees the new key.
///
/// The command also revokes all unused join tokens. A token tells its holder to trust the previous CA, so the removed node could
/// pose as the cluster and collect the token's secret from the holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeCa {
    /// The Raft log index of the node removal that makes this change necessary. The leader copies the index from
    /// [`ClusterRecord::ca_exposed_at_index`]. If another node is removed before this command is applied, that node might still
    /// receive the Raft log, and so the new key. The command is therefore refused if the two indexes no longer match.
    pub exposed_at_index: u64,
    pub ca_cert_der: Vec<u8>,
    pub ca_key_der: SecretBytes,
}

impl CommandHandler for ChangeCa {
    const NAME: &'static str = "change_ca";
    const ALLOWED_SENDERS: Senders = Senders::System;
    // The command is valid only in the Raft term in which the leader proposed it.
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // `ca_exposed_at_index` is 0 if no node was removed since the current CA was created.
        let is_same_removal = |cluster: &&ClusterRecord| {
            cluster.ca_exposed_at_index != 0 && cluster.ca_exposed_at_index == self.exposed_at_index
        };
        let Some(cluster) = tx.state().cluster().filter(is_same_removal).cloned() else {
            let message = "no node was removed under the current CA, or another was removed meanwhile";
            // Nobody has to act: the leader rereads `ca_exposed_at_index` and, if necessary, proposes the command again.
            let no_action_needed = "the leader looks again by itself";
            // "lost_at" stands for the field `exposed_at_index`.
            return Err(Rejected::bad_argument("lost_at", message, no_action_needed));
        };
        let mut former_cas = cluster.former_cas;
        former_cas.push(FormerCa {
            ca_cert_der: cluster.ca_cert_der,
            ca_key_der: cluster.ca_key_der,
            until: tx.now(),
        });
        if former_cas.len() > FORMER_CAS_MAX {
            former_cas.remove(1);
        }
        tx.put(Row::Cluster(Arc::new(ClusterRecord {
            ca_cert_der: self.ca_cert_der.clone(),
            ca_key_der: self.ca_key_der.clone(),
            former_cas,
            ca_exposed_at_index: 0,
            ..cluster
        })));
        // The event gives the reason for the change: a removed node has the key of the previous CA.
        let previous_ca_exposed = "a removed node has the key of the one before";
        tx.emit_event(EventKind::ClusterCaChanged, previous_ca_exposed);
        revoke_unused_tokens(tx);
        Ok(Success::done(Reply::Done))
    }
}

/// Records that the current CA's key is known outside the cluster.
pub(crate) fn mark_ca_exposed(tx: &mut Tx<'_>) {
    let Some(cluster) =
        tx.state().cluster().filter(|cluster| !OldRule::UnchangingCa.holds_at(cluster.version))
    else {
        return;
    };
    let cluster = ClusterRecord { ca_exposed_at_index: tx.position.index, ..cluster.clone() };
    tx.put(Row::Cluster(Arc::new(cluster)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Finalize, Joiner, RemoveNode, RevokeKeys};
    use crate::lab::{Lab, lab_at_cluster_version};
    use crate::{Actor, Code, Command, NEWEST_CLUSTER_VERSION, NodeAddresses, NodeId, Role};

    fn join_node(lab: &mut Lab) -> NodeId {
        let token = lab.create_token(Role::Node);
        let addresses = NodeAddresses::default();
        let joiner = Joiner::Node { addresses, version: "1".into(), max_version: NEWEST_CLUSTER_VERSION };
        let redeem = lab.redeem_command(token, joiner);
        match lab.as_node(Command::RedeemToken(redeem)).unwrap() {
            Reply::Redeemed { name, .. } => name.parse().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn remove_node(lab: &mut Lab, node: NodeId) {
        lab.apply_as_admin(Command::RemoveNode(RemoveNode { node })).unwrap();
    }

    fn ca_exposed_at_index(lab: &Lab) -> u64 {
        lab.state.cluster().unwrap().ca_exposed_at_index
    }

    /// Proposes a new CA whose certificate and key consist of `byte`.
    fn change_ca(lab: &mut Lab, exposed_at_index: u64, byte: u8) -> Result<Reply, Rejected> {
        let (ca_cert_der, ca_key_der) = (vec![byte], SecretBytes::new(vec![byte, byte]));
        lab.apply_as_system(Command::ChangeCa(ChangeCa { exposed_at_index, ca_cert_der, ca_key_der }))
    }

    #[test]
    fn p18_after_a_removal_the_ca_is_replaced_and_kept_as_a_former_ca() {
        let mut lab = Lab::new();
        let first = lab.state.cluster().unwrap().ca_cert_der.clone();
        assert_eq!(
            change_ca(&mut lab, 0, 9).unwrap_err().code,
            Code::BadArgument,
            "no node has been removed yet"
        );
        let second = join_node(&mut lab);
        remove_node(&mut lab, second);
        let token = lab.create_token(Role::User);
        let removal_index = ca_exposed_at_index(&lab);
        change_ca(&mut lab, removal_index, 9).unwrap();
        let cluster = lab.state.cluster().unwrap();
        let cas: Vec<_> = cluster.all_cas().map(|(certificate, _)| certificate.to_vec()).collect();
        assert_eq!(cas, [vec![9], first]);
        assert_eq!(lab.events_of(EventKind::ClusterCaChanged), 1);
        assert_eq!(lab.join_user(token, "bob").unwrap_err().code, Code::TokenRevoked);
        assert_eq!(
            change_ca(&mut lab, removal_index, 10).unwrap_err().code,
            Code::BadArgument,
            "one removal allows only one change"
        );
    }

    #[test]
    fn p18_a_change_is_refused_if_another_node_was_removed_meanwhile() {
        let mut lab = Lab::new();
        let (second, third) = (join_node(&mut lab), join_node(&mut lab));
        remove_node(&mut lab, second);
        let removal_index = ca_exposed_at_index(&lab);
        remove_node(&mut lab, third);
        assert_eq!(change_ca(&mut lab, removal_index, 9).unwrap_err().code, Code::BadArgument);
        let removal_index = ca_exposed_at_index(&lab);
        change_ca(&mut lab, removal_index, 9).unwrap();
    }

    #[test]
    fn p26_former_cas_are_bounded_and_the_first_stays() {
        let mut lab = Lab::new();
        let first = lab.state.cluster().unwrap().ca_cert_der.clone();
        for byte in 0..40 {
            let node = join_node(&mut lab);
            remove_node(&mut lab, node);
            let removal_index = ca_exposed_at_index(&lab);
            change_ca(&mut lab, removal_index, byte).unwrap();
        }
        let cluster = lab.state.cluster().unwrap();
        assert_eq!(cluster.former_cas.len(), FORMER_CAS_MAX);
        assert_eq!(cluster.all_cas().next().unwrap().0, [39]);
        assert_eq!(cluster.first_ca().0, first);
    }

    #[test]
    fn p22_removals_before_version_6_change_the_ca_after_finalize() {
        let mut lab = lab_at_cluster_version(6 - 1);
        let second = join_node(&mut lab);
        remove_node(&mut lab, second);
        assert_eq!(ca_exposed_at_index(&lab), 0);
        assert_eq!(change_ca(&mut lab, 0, 9).unwrap_err().code, Code::NotFinalized);
        lab.apply_as_admin(Command::Finalize(Finalize { version: 6 })).unwrap();
        let removal_index = ca_exposed_at_index(&lab);
        change_ca(&mut lab, removal_index, 9).unwrap();
    }

    /// Nodes are removed automatically when a backup is restored, or when a cluster is recovered after losing its quorum. Those
    /// nodes might keep running as the old cluster. Users must be able to reach both clusters (rule P1), so the CA stays.
    #[test]
    fn p1_a_recovery_keeps_the_ca_unless_a_user_had_removed_a_node() {
        let mut lab = Lab::new();
        let (second, third) = (join_node(&mut lab), join_node(&mut lab));
        let spki = lab.state.node(third).unwrap().spki;
        lab.apply_as_system(Command::RemoveNode(RemoveNode { node: second })).unwrap();
        assert_eq!(ca_exposed_at_index(&lab), 0);
        // A restore revokes the keys of members that a user removed after the backup was taken.
        lab.apply_as_system(Command::RevokeKeys(RevokeKeys { keys: vec![(spki, Actor::Node(third))] }))
            .unwrap();
        assert_ne!(
            ca_exposed_at_index(&lab),
            0,
            "a user had removed the third node, so the CA must be replaced"
        );
    }
}
