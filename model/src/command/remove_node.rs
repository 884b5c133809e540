//! The replicated command `RemoveNode`, behind `stratavore cluster remove`. It marks a node as removed and revokes its TLS keys,
//! after the node has been taken out of the Raft voters (rule P21 in docs/internals/protocol.md).

use serde::Serialize;

use super::change_ca::mark_ca_exposed;
use super::remove_host::revoke_keys;
use super::reserve_node::is_reserved;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::NodeRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::id::NodeId;
use crate::identity::Actor;
use crate::state::canonical::Format;
use crate::state::row::Row;

/// Removes a node: its keys stop working immediately, and its id is never reused.
///
/// Restoring a backup creates a new node. The cluster *reserves* an id for that node when the backup is made, and the backup
/// contains a private key for that id. This command also accepts a reserved id, so that the key in a stolen backup can be revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveNode {
    pub node: NodeId,
}

impl CommandHandler for RemoveNode {
    const NAME: &'static str = "remove_node";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("node", self.node);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let node = tx.state().node(self.node).filter(|node| !node.removed);
        let Some(node) = node.cloned() else {
            if self.is_reserved_for_restore(tx) {
                self.revoke_node_keys(tx);
                tx.emit_event(EventKind::NodeRemoved, &format!("node {}, which was reserved", self.node));
                return Ok(Success::done(Reply::Node(self.node)));
            }
            let message = format!("there is no node {}", self.node);
            return Err(Rejected::new(Code::NodeNotFound, message, "see `stratavore cluster status`"));
        };
        if tx.state().nodes().filter(|node| !node.removed).count() == 1 {
            let message = format!("node {} is the last one, and a cluster needs a node", self.node);
            let next = "let another node join first: `stratavore token create --role node`";
            return Err(Rejected::new(Code::LastNode, message, next).with_field("node"));
        }
        self.revoke_node_keys(tx);
        tx.emit_event(EventKind::NodeRemoved, &format!("node {}", self.node));
        tx.put(Row::from(NodeRecord { removed: true, ..node }));
        Ok(Success::done(Reply::Node(self.node)))
    }
}

impl RemoveNode {
    /// Revokes the node's keys.
    ///
    /// A removed node still knows the private key of the cluster's certificate authority (CA). So if a user removes the node, the
    /// CA is also marked for replacement.
    ///
    /// Nodes are also removed automatically, when the cluster is restored from a backup or recovered after losing its quorum.
    /// The CA is not marked then. The removed nodes might still be running as a separate cluster, and people must be able to
    /// reach both clusters (rule P1). A client that had switched to a new CA would no longer trust the removed nodes.
    fn revoke_node_keys(&self, tx: &mut Tx<'_>) {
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
    use crate::state::query::{Admission, check_admission};
    use crate::{Command, NEWEST_CLUSTER_VERSION, Role};

    fn join(lab: &mut Lab) -> NodeId {
        let token = lab.create_token(Role::Node);
        let addresses = NodeAddresses::default();
        let joiner = Joiner::Node { addresses, version: "1".into(), max_version: NEWEST_CLUSTER_VERSION };
        let redeem = lab.redeem_command(token, joiner);
        match lab.as_node(Command::RedeemToken(redeem)).unwrap() {
            Reply::Redeemed { name, .. } => name.parse().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn remove(lab: &mut Lab, node: NodeId) -> Result<Reply, Rejected> {
        lab.apply_as_admin(Command::RemoveNode(RemoveNode { node }))
    }

    #[test]
    fn p21_removal_revokes_the_key_and_the_id_is_never_reused() {
        // A `Lab` is the state of a test cluster that begins with one node.
        let mut lab = Lab::new();
        let second = join(&mut lab);
        let key_hash = lab.state.node(second).unwrap().spki;
        assert_eq!(remove(&mut lab, second), Ok(Reply::Node(second)));
        assert_eq!(check_admission(&lab.state, &key_hash, &Actor::Node(second)), Admission::Removed);
        assert_eq!(remove(&mut lab, second).unwrap_err().code, Code::NodeNotFound);
        let (addresses, version) = (NodeAddresses::default(), String::new());
        let set_address =
            SetNodeAddress { node: second, addresses, version, max_version: NEWEST_CLUSTER_VERSION };
        let refused = lab.apply(Actor::Node(second), None, Command::SetNodeAddress(set_address)).reply;
        assert_eq!(refused.rejected().unwrap().code, Code::IdentityRemoved);
        assert!(join(&mut lab) > second);
    }

    #[test]
    fn p18_the_reserved_key_of_a_stolen_backup_can_be_revoked() {
        let mut lab = Lab::new();
        let reserve = Command::ReserveNode(crate::command::ReserveNode { spki: [50; 32] });
        let Ok(Reply::Node(reserved)) = lab.apply_as_admin(reserve) else { panic!("no reserved node") };
        assert_eq!(
            remove(&mut lab, reserved),
            Ok(Reply::Node(reserved)),
            "a reserved id is not a member, so removing it is allowed even in a cluster of one node"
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
