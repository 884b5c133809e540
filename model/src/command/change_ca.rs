//! The replicated command `ChangeCa` replaces the cluster's certificate authority (rule P18 in docs/protocol.md). That is needed after a
//! node is removed, because the node still knows the CA's key and could issue any certificate.

use std::sync::Arc;

use super::raise_incarnation::revoke_unused_tokens;
use crate::cluster::{ClusterRecord, FormerCa, SecretBytes};
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::reply::{Rejected, Reply};
use crate::row::Row;
use crate::tx::Tx;

/// How many former CAs are kept. A peer that was offline during a change trusts only a former CA, so nodes need certificates from that
/// CA too. Over the limit the second oldest is dropped: the first CA always stays, because programs of the first release know no other.
pub const FORMER_CAS_MAX: usize = 16;

/// The leader proposes this once it no longer replicates to the removed node, so that the node never sees the new key. Unused join tokens
/// are revoked: they pin the previous CA, so the removed node could pose as the cluster and obtain a token's secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeCa {
    /// The log index of the last removal of a node, as the leader saw it in [`ClusterRecord::ca_lost_at`]. If that field has changed,
    /// another node was removed meanwhile and may still receive the log, so the command is refused.
    pub lost_at: u64,
    pub ca_cert_der: Vec<u8>,
    pub ca_key_der: SecretBytes,
}

impl CommandHandler for ChangeCa {
    const NAME: &'static str = "change_ca";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let is_same_removal =
            |cluster: &&ClusterRecord| cluster.ca_lost_at != 0 && cluster.ca_lost_at == self.lost_at;
        let Some(cluster) = tx.state().cluster().filter(is_same_removal).cloned() else {
            let message = "no node was removed under the current CA, or another was removed meanwhile";
            return Err(Rejected::bad_argument("lost_at", message, "the leader looks again by itself"));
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
            ca_lost_at: 0,
            ..cluster
        })));
        tx.event(EventKind::ClusterCaChanged, "a removed node has the key of the one before");
        revoke_unused_tokens(tx);
        Ok(Success::done(Reply::Done))
    }
}

/// Records that the current CA's key is known outside the cluster. Before cluster version 6 the CA cannot change, so nothing is recorded.
pub(super) fn mark_ca_exposed(tx: &mut Tx<'_>) {
    let Some(cluster) = tx.state().cluster().filter(|cluster| cluster.version >= VERSION_6) else {
        return;
    };
    let cluster = ClusterRecord { ca_lost_at: tx.position.index, ..cluster.clone() };
    tx.put(Row::Cluster(Arc::new(cluster)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{CutKeys, Finalize, Joiner, RemoveNode};
    use crate::lab::{Lab, founded_at};
    use crate::{Actor, Code, Command, NEWEST_CLUSTER_VERSION, NodeAddresses, NodeId, Role};

    fn join(lab: &mut Lab) -> NodeId {
        let token = lab.token(Role::Node);
        let addresses = NodeAddresses::default();
        let joiner = Joiner::Node { addresses, version: "1".into(), max_version: NEWEST_CLUSTER_VERSION };
        let redeem = lab.redeem_command(token, joiner);
        match lab.as_node(Command::RedeemToken(redeem)).unwrap() {
            Reply::Redeemed { name, .. } => name.parse().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn remove(lab: &mut Lab, node: NodeId) {
        lab.user(Command::RemoveNode(RemoveNode { node })).unwrap();
    }

    fn lost_at(lab: &Lab) -> u64 {
        lab.state.cluster().unwrap().ca_lost_at
    }

    /// Proposes a new CA whose certificate and key consist of the byte `name`.
    fn change(lab: &mut Lab, lost_at: u64, name: u8) -> Result<Reply, Rejected> {
        let (ca_cert_der, ca_key_der) = (vec![name], SecretBytes::new(vec![name, name]));
        lab.system(Command::ChangeCa(ChangeCa { lost_at, ca_cert_der, ca_key_der }))
    }

    #[test]
    fn p18_after_a_removal_another_ca_takes_the_place_and_the_first_one_stays_known() {
        let mut lab = Lab::new();
        let first = lab.state.cluster().unwrap().ca_cert_der.clone();
        assert_eq!(change(&mut lab, 0, 9).unwrap_err().code, Code::BadArgument, "nobody has its key");
        let second = join(&mut lab);
        remove(&mut lab, second);
        let token = lab.token(Role::User);
        let lost = lost_at(&lab);
        change(&mut lab, lost, 9).unwrap();
        let cluster = lab.state.cluster().unwrap();
        let cas: Vec<_> = cluster.cas().map(|(certificate, _)| certificate.to_vec()).collect();
        assert_eq!(cas, [vec![9], first]);
        assert_eq!(lab.events_of(EventKind::ClusterCaChanged), 1);
        assert_eq!(lab.join_user(token, "bob").unwrap_err().code, Code::TokenRevoked);
        assert_eq!(change(&mut lab, lost, 10).unwrap_err().code, Code::BadArgument, "once is enough");
    }

    #[test]
    fn p18_a_change_is_refused_if_another_node_was_removed_meanwhile() {
        let mut lab = Lab::new();
        let (second, third) = (join(&mut lab), join(&mut lab));
        remove(&mut lab, second);
        let lost = lost_at(&lab);
        remove(&mut lab, third);
        assert_eq!(change(&mut lab, lost, 9).unwrap_err().code, Code::BadArgument);
        let lost = lost_at(&lab);
        change(&mut lab, lost, 9).unwrap();
    }

    #[test]
    fn p26_former_cas_are_bounded_and_the_first_stays() {
        let mut lab = Lab::new();
        let first = lab.state.cluster().unwrap().ca_cert_der.clone();
        for name in 0..40 {
            let node = join(&mut lab);
            remove(&mut lab, node);
            let lost = lost_at(&lab);
            change(&mut lab, lost, name).unwrap();
        }
        let cluster = lab.state.cluster().unwrap();
        assert_eq!(cluster.former_cas.len(), FORMER_CAS_MAX);
        assert_eq!(cluster.cas().next().unwrap().0, [39]);
        assert_eq!(cluster.first_ca().0, first);
    }

    #[test]
    fn p22_removals_before_version_6_change_the_ca_after_finalize() {
        let mut lab = founded_at(VERSION_6 - 1);
        let second = join(&mut lab);
        remove(&mut lab, second);
        assert_eq!(lost_at(&lab), 0);
        assert_eq!(change(&mut lab, 0, 9).unwrap_err().code, Code::NotFinalized);
        lab.user(Command::Finalize(Finalize { version: VERSION_6 })).unwrap();
        let lost = lost_at(&lab);
        change(&mut lab, lost, 9).unwrap();
    }

    /// Nodes that a recovery or a restore has dropped may still be running, and people must be able to reach both clusters (rule P1).
    #[test]
    fn p1_a_recovery_changes_no_ca_unless_a_person_had_removed_a_node() {
        let mut lab = Lab::new();
        let (second, third) = (join(&mut lab), join(&mut lab));
        let spki = lab.state.node(third).unwrap().spki;
        lab.system(Command::RemoveNode(RemoveNode { node: second })).unwrap();
        assert_eq!(lost_at(&lab), 0);
        lab.system(Command::CutKeys(CutKeys { keys: vec![(spki, Actor::Node(third))] })).unwrap();
        assert_ne!(lost_at(&lab), 0, "it was removed after the backup");
    }
}
