//! The replicated command `RemoveNode`, behind `stratavore cluster remove`. It removes the row and keys of a node that has been taken out
//! of the Raft voters (rule P21 in docs/protocol.md).

use serde::Serialize;

use super::change_ca::mark_ca_exposed;
use super::remove_host::revoke_keys;
use super::reserve_node::is_reserved;
use crate::audit::Arguments;
use crate::cluster::NodeRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash};
use crate::event::EventKind;
use crate::id::NodeId;
use crate::identity::Actor;
use crate::reply::{Code, Rejected, Reply};
use crate::row::Row;
use crate::tx::Tx;

/// Removes a node: its keys stop working immediately, and its id is never reused. It also accepts a node id that is reserved for restoring
/// a backup, so that the key in a stolen backup can be revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveNode {
    pub node: NodeId,
}

impl CommandHandler for RemoveNode {
    const NAME: &'static str = "remove_node";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("node", self.node);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let node = tx.state().node(self.node).filter(|node| !node.removed);
        let Some(node) = node.cloned() else {
            if self.is_reserved_for_restore(tx) {
                self.revoke(tx);
                tx.event(EventKind::NodeRemoved, &format!("node {}, which was reserved", self.node));
                return Ok(Success::done(Reply::Node(self.node)));
            }
            let message = format!("there is no node {}", self.node);
            return Err(Rejected::new(Code::NodeNotFound, message, "see `stratavore cluster status`"));
        };
        if tx.state().nodes().filter(|node| !node.removed).count() == 1 {
            let message = format!("node {} is the last one, and a cluster needs a node", self.node);
            let next = "let another node join first: `stratavore token create --role node`";
            return Err(Rejected::new(Code::LastNode, message, next).field("node"));
        }
        self.revoke(tx);
        tx.event(EventKind::NodeRemoved, &format!("node {}", self.node));
        tx.put(Row::from(NodeRecord { removed: true, ..node }));
        Ok(Success::done(Reply::Node(self.node)))
    }
}

impl RemoveNode {
    /// Revokes the node's keys. The node still knows the CA's key, so a removal by a user also marks the CA as one to replace.
    /// A removal during a recovery or restore does not. The nodes that are dropped then may still run as the old cluster, and people must
    /// be able to reach both the old and the new one (rule P1).
    fn revoke(&self, tx: &mut Tx<'_>) {
        revoke_keys(tx, &Actor::Node(self.node));
        if matches!(tx.actor, Actor::User(_)) {
            mark_ca_exposed(tx);
        }
    }

    fn is_reserved_for_restore(&self, tx: &Tx<'_>) -> bool {
        let state = tx.state();
        state.keys().any(|key| key.identity == Actor::Node(self.node) && is_reserved(state, key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::NodeAddresses;
    use crate::command::{Joiner, SetNodeAddress};
    use crate::lab::Lab;
    use crate::query::{Admission, admission};
    use crate::{Command, NEWEST_CLUSTER_VERSION, Role};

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

    fn remove(lab: &mut Lab, node: NodeId) -> Result<Reply, Rejected> {
        lab.user(Command::RemoveNode(RemoveNode { node }))
    }

    #[test]
    fn p21_removal_revokes_the_key_and_the_id_is_never_reused() {
        let mut lab = Lab::new();
        let second = join(&mut lab);
        let spki = lab.state.node(second).unwrap().spki;
        assert_eq!(remove(&mut lab, second), Ok(Reply::Node(second)));
        assert_eq!(admission(&lab.state, &spki, &Actor::Node(second)), Admission::Removed);
        assert_eq!(remove(&mut lab, second).unwrap_err().code, Code::NodeNotFound);
        let (addresses, version) = (NodeAddresses::default(), String::new());
        let set = SetNodeAddress { node: second, addresses, version, max_version: NEWEST_CLUSTER_VERSION };
        let refused = lab.apply(Actor::Node(second), None, Command::SetNodeAddress(set)).reply;
        assert_eq!(refused.rejected().unwrap().code, Code::IdentityRemoved);
        assert!(join(&mut lab) > second);
    }

    #[test]
    fn p18_the_reserved_key_of_a_stolen_backup_can_be_revoked() {
        let mut lab = Lab::new();
        let reserve = Command::ReserveNode(crate::command::ReserveNode { spki: [50; 32] });
        let Ok(Reply::Node(reserved)) = lab.user(reserve) else { panic!("no reserved node") };
        assert_eq!(
            remove(&mut lab, reserved),
            Ok(Reply::Node(reserved)),
            "it is no member: none is left without it"
        );
        assert!(lab.state.key(&[50; 32]).unwrap().removed);
        assert_eq!(remove(&mut lab, reserved).unwrap_err().code, Code::NodeNotFound);
        assert_eq!(remove(&mut lab, NodeId(99)).unwrap_err().code, Code::NodeNotFound);
    }

    #[test]
    fn p21_the_last_node_cannot_be_removed() {
        let mut lab = Lab::new();
        assert_eq!(remove(&mut lab, NodeId(1)).unwrap_err().code, Code::LastNode);
        let second = join(&mut lab);
        remove(&mut lab, second).unwrap();
        assert_eq!(remove(&mut lab, NodeId(1)).unwrap_err().code, Code::LastNode);
    }
}
