//! `stratavore cluster remove`: a node that was taken out of the voters leaves the registry (P21).

use serde::Serialize;

use super::change_ca::mark_ca_exposed;
use super::remove_host::cut_keys;
use super::reserve_node::is_reserved;
use crate::audit::Arguments;
use crate::cluster::NodeRecord;
use crate::command::{Body, CommandResult, Success, Who, hash};
use crate::event::EventKind;
use crate::id::NodeId;
use crate::identity::Actor;
use crate::reply::{Code, Rejected, Reply};
use crate::row::Row;
use crate::tx::Tx;

/// Removes a node: its keys stop working immediately, and its id is never reused. A node that a backup was made for is removed the same
/// way, since a stolen backup contains that key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RemoveNode {
    pub node: NodeId,
}

impl Body for RemoveNode {
    const NAME: &'static str = "remove_node";
    const WHO: Who = Who::People;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.add("node", self.node);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let node = tx.state().node(self.node).filter(|node| !node.removed);
        let Some(node) = node.cloned() else {
            if self.waits_for_restore(tx) {
                self.cut(tx);
                tx.event(EventKind::NodeRemoved, &format!("node {}, which was reserved", self.node));
                return Ok(Success::done(Reply::Node(self.node)));
            }
            let message = format!("there is no node {}", self.node);
            return Err(Rejected::new(Code::NodeNotFound, message, "see `stratavore cluster status`"));
        };
        if tx.state().nodes().filter(|node| !node.removed).count() == 1 {
            let message = format!("node {} is the last one, without it there is no cluster", self.node);
            let next = "let another node join first: `stratavore token create --role node`";
            return Err(Rejected::new(Code::LastNode, message, next).field("node"));
        }
        self.cut(tx);
        tx.event(EventKind::NodeRemoved, &format!("node {}", self.node));
        tx.put(Row::from(NodeRecord { removed: true, ..node }));
        Ok(Success::done(Reply::Node(self.node)))
    }
}

impl RemoveNode {
    /// The removed node keeps what it knows, so the cluster needs a new CA. Not when a recovery or a restore drops nodes: they may still
    /// be running, and people have to reach both sides (P1).
    fn cut(&self, tx: &mut Tx<'_>) {
        cut_keys(tx, &Actor::Node(self.node));
        if matches!(tx.actor, Actor::User(_)) {
            mark_ca_exposed(tx);
        }
    }

    fn waits_for_restore(&self, tx: &Tx<'_>) -> bool {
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
    use crate::{COMMAND_VERSION, Command, Role};

    fn join(lab: &mut Lab) -> NodeId {
        let token = lab.token(Role::Node);
        let addresses = NodeAddresses::default();
        let joiner = Joiner::Node { addresses, version: "1".into(), max_version: COMMAND_VERSION };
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
    fn p21_its_key_is_cut_and_its_id_never_given_again() {
        let mut lab = Lab::new();
        let second = join(&mut lab);
        let spki = lab.state.node(second).unwrap().spki;
        assert_eq!(remove(&mut lab, second), Ok(Reply::Node(second)));
        assert_eq!(admission(&lab.state, &spki, &Actor::Node(second)), Admission::Removed);
        assert_eq!(remove(&mut lab, second).unwrap_err().code, Code::NodeNotFound);
        let (addresses, version) = (NodeAddresses::default(), String::new());
        let set = SetNodeAddress { node: second, addresses, version, max_version: COMMAND_VERSION };
        let refused = lab.apply(Actor::Node(second), None, Command::SetNodeAddress(set)).reply;
        assert_eq!(refused.rejected().unwrap().code, Code::IdentityRemoved);
        assert!(join(&mut lab) > second);
    }

    #[test]
    fn p18_the_key_of_a_stolen_backup_is_voided_and_no_restore_takes_its_place() {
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
    fn p21_the_last_one_stays() {
        let mut lab = Lab::new();
        assert_eq!(remove(&mut lab, NodeId(1)).unwrap_err().code, Code::LastNode);
        let second = join(&mut lab);
        remove(&mut lab, second).unwrap();
        assert_eq!(remove(&mut lab, NodeId(1)).unwrap_err().code, Code::LastNode);
    }
}
