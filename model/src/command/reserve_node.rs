//! The replicated command `ReserveNode`, which `stratavore cluster snapshot` sends when it makes a backup. It reserves a node id
//! and a public key for a future node: the *restored node*, which is created when someone restores that backup (rules P18 and P30
//! in docs/internals/protocol.md). A key is identified by the hash of its SubjectPublicKeyInfo (`spki`).

use std::sync::Arc;

use super::init_cluster::register_public_key;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::ClusterRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::id::NodeId;
use crate::identity::{Actor, KeyRecord, SpkiHash};
use crate::state::State;
use crate::state::row::Row;

/// How many reserved keys stay valid: enough for a month of daily backups. The host agents automatically accept a restored node
/// that has one of these keys. A backup whose key is no longer valid can be restored too, but an operator must then tell each
/// host agent to accept the restored node.
pub const RESERVED_MAX: usize = 32;

/// Registers a public key under the next node id. The private key is stored only in the backup.
///
/// Host agents accept only nodes with registered keys (rule P18), so they must know the restored node's key in advance. They
/// cannot rely on a certificate from the cluster's certificate authority instead: a removed node still knows the authority's
/// private key, and could issue itself a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReserveNode {
    pub spki: SpkiHash,
}

impl CommandHandler for ReserveNode {
    const NAME: &'static str = "reserve_node";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(cluster) = tx.state().cluster().cloned() else {
            return Err(Rejected::new(Code::NotInitialized, "there is no cluster here yet", ""));
        };
        // A retry gets the id that is already reserved.
        if let Some(Actor::Node(id)) = find_reserved_key(tx.state(), &self.spki).map(|key| &key.identity) {
            return Ok(Success::done(Reply::Node(*id)));
        }
        let id = cluster.next_node;
        let next_node = NodeId(id.0.saturating_add(1));
        tx.put(Row::Cluster(Arc::new(ClusterRecord { next_node, ..cluster })));
        let join_token = None;
        register_public_key(tx, self.spki, Actor::Node(id), join_token)?;
        tx.emit_event(EventKind::NodeReserved, &format!("node {id}, for whoever restores the backup"));
        revoke_oldest_reserved_keys(tx);
        Ok(Success::done(Reply::Node(id)))
    }
}

/// Whether a key is reserved for a restore: it is not revoked (`removed`), and no node with its node id has joined.
pub(crate) fn is_reserved(state: &State, key: &KeyRecord) -> bool {
    matches!(key.identity, Actor::Node(id) if !key.removed && state.node(id).is_none())
}

/// Returns the record of the key `spki`, if that key is reserved.
pub(crate) fn find_reserved_key<'a>(state: &'a State, spki: &SpkiHash) -> Option<&'a KeyRecord> {
    state.key(spki).filter(|key| is_reserved(state, key))
}

/// Revokes all but the newest [`RESERVED_MAX`] reserved keys. Node ids only grow, so the lowest are the oldest.
fn revoke_oldest_reserved_keys(tx: &mut Tx<'_>) {
    let reserved = tx.state().keys().filter(|key| is_reserved(tx.state(), key));
    let mut reserved: Vec<_> = reserved.cloned().collect();
    reserved.sort_by(|a, b| a.identity.cmp(&b.identity));
    let surplus = reserved.len().saturating_sub(RESERVED_MAX);
    for key in reserved.into_iter().take(surplus) {
        tx.put(Row::Key(KeyRecord { removed: true, ..key }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::NodeAddresses;
    use crate::command::{Joiner, RaiseIncarnation, RedeemToken};
    use crate::lab::Lab;
    use crate::state::query::{Admission, check_admission};
    use crate::{Command, NEWEST_CLUSTER_VERSION, Role};

    fn reserve(lab: &mut Lab, spki: SpkiHash) -> Result<Reply, Rejected> {
        lab.apply_as_admin(Command::ReserveNode(ReserveNode { spki }))
    }

    /// Creates a join token, and lets a node with the key `spki` use the token to join the cluster.
    fn join_as_node(lab: &mut Lab, spki: SpkiHash) -> Result<Reply, Rejected> {
        let token = lab.create_token(Role::Node);
        let max_version = NEWEST_CLUSTER_VERSION;
        let joiner = Joiner::Node { addresses: NodeAddresses::default(), version: "1".into(), max_version };
        let redeem = RedeemToken { spki, ..lab.redeem_command(token, joiner) };
        lab.apply_as_system(Command::RedeemToken(redeem))
    }

    #[test]
    fn p18_a_reserved_key_is_not_admitted_until_a_restored_node_joins_with_it() {
        let mut lab = Lab::new();
        assert_eq!(reserve(&mut lab, [50; 32]), Ok(Reply::Node(NodeId(2))));
        assert_eq!(reserve(&mut lab, [50; 32]), Ok(Reply::Node(NodeId(2))), "a retry gets the same id");
        let node = Actor::Node(NodeId(2));
        assert_eq!(check_admission(&lab.state, &[50; 32], &node), Admission::Unknown);
        assert_eq!(lab.state.nodes().count(), 1, "the reserved node is not a member yet");
        let other = join_as_node(&mut lab, [51; 32]).unwrap();
        assert!(matches!(other, Reply::Redeemed { identity: Actor::Node(NodeId(3)), .. }), "{other:?}");
        let raise = RaiseIncarnation { n: 2, nonce: [9; 16], reason: "restore".into() };
        lab.apply_as_system(Command::RaiseIncarnation(raise)).unwrap();
        let restored = join_as_node(&mut lab, [50; 32]).unwrap();
        assert!(matches!(restored, Reply::Redeemed { identity: Actor::Node(NodeId(2)), .. }), "{restored:?}");
        assert_eq!(check_admission(&lab.state, &[50; 32], &node), Admission::Admitted);
        assert_eq!(reserve(&mut lab, [50; 32]).unwrap_err().code, Code::IdTaken);
        assert_eq!(reserve(&mut lab, [52; 32]), Ok(Reply::Node(NodeId(4))), "ids are never given twice");
    }

    #[test]
    fn only_the_newest_reserved_keys_stay_valid() {
        let mut lab = Lab::new();
        let key = |n: usize| [u8::try_from(n + 100).unwrap(); 32];
        for n in 0..=RESERVED_MAX {
            reserve(&mut lab, key(n)).unwrap();
        }
        let is_revoked = |n: usize| lab.state.key(&key(n)).unwrap().removed;
        assert!(is_revoked(0) && !is_revoked(1) && !is_revoked(RESERVED_MAX));
        assert_eq!(join_as_node(&mut lab.clone(), key(0)).unwrap_err().code, Code::IdTaken);
    }
}
