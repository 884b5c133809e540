//! The replicated command `InitCluster`, the first entry in a cluster's log. A key is identified by the hash of its SubjectPublicKeyInfo
//! (`spki`).

use std::sync::Arc;

use super::finalize::check_new_enough;
use crate::cluster::{ClockRecord, ClusterRecord, LeaseSettings, NodeAddresses, NodeRecord, SecretBytes};
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::id::{ClusterId, Incarnation, NodeId, TokenId, UserName};
use crate::identity::{Actor, KeyRecord, SpkiHash, UserRecord};
use crate::limits::truncate_text;
use crate::reply::{Code, Rejected, Reply};
use crate::row::Row;
use crate::time::Millis;
use crate::tx::Tx;

/// Founds the cluster: its CA, its first node and its first user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitCluster {
    pub cluster: ClusterId,
    /// A random value for the first incarnation. An incarnation is a number that each restore or forced recovery raises, and the nonce
    /// tells two clusters with the same number apart.
    pub nonce: [u8; 16],
    /// The timing of the hosts' leases.
    pub lease: LeaseSettings,
    pub ca_cert_der: Vec<u8>,
    pub ca_key_der: SecretBytes,
    pub node: NodeId,
    pub node_addresses: NodeAddresses,
    pub node_spki: SpkiHash,
    /// The release of the program that the first node runs.
    pub node_version: String,
    /// The cluster version to begin with, which determines what entries do (rule P22 in docs/protocol.md).
    pub version: u32,
    /// The newest cluster version that the first node supports.
    pub node_max_version: u32,
    pub admin: UserName,
    pub admin_spki: SpkiHash,
}

impl CommandHandler for InitCluster {
    const NAME: &'static str = "init_cluster";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(cluster) = tx.state().cluster() {
            let message = format!("this is already cluster {}", cluster.id);
            return Err(Rejected::new(Code::AlreadyInitialized, message, "start it with `stratavored run`"));
        }
        if self.node_spki == self.admin_spki {
            return Err(key_in_use("admin_spki"));
        }
        // The first node must support the cluster version. A version of 0 counts as 1.
        check_new_enough(self.version.max(1), self.node_max_version)?;
        let now = tx.now();
        tx.put(Row::Cluster(Arc::new(ClusterRecord {
            id: self.cluster,
            incarnation: Incarnation { n: 1, nonce: self.nonce },
            created_at: now,
            lease: self.lease,
            ca_cert_der: self.ca_cert_der.clone(),
            ca_key_der: self.ca_key_der.clone(),
            version: self.version.max(1),
            next_node: NodeId(self.node.0.saturating_add(1)),
            raised_at_index: 0,
            maintenance: None,
            former_cas: Vec::new(),
            ca_lost_at: 0,
            has_store: false,
            resources: Default::default(),
            began_with_roles: self.version >= crate::VERSION_6,
            quotas: Default::default(),
            configured_quotas: String::new(),
        })));
        tx.put_clock(ClockRecord { now, age: now, dedup_floor: Millis(0) });
        tx.put(Row::from(NodeRecord {
            id: self.node,
            addresses: self.node_addresses.clone(),
            spki: self.node_spki,
            version: truncate_text(&self.node_version),
            max_version: self.node_max_version,
            joined_at: now,
            removed: false,
        }));
        tx.put(Row::User(UserRecord {
            name: self.admin.clone(),
            created_at: now,
            removed: false,
            roles: None,
            demotions: 0,
        }));
        register(tx, self.node_spki, Actor::Node(self.node), None)?;
        register(tx, self.admin_spki, Actor::User(self.admin.clone()), None)?;
        tx.event(EventKind::ClusterInitialized, &format!("cluster {}", self.cluster));
        tx.event(EventKind::NodeJoined, &format!("node {}", self.node));
        tx.event(EventKind::UserJoined, &format!("user {}", self.admin));
        Ok(Success::done(Reply::Node(self.node)))
    }
}

/// Registers a key for `identity`, and refuses one that is already in use. `token` is the join token that was redeemed for it, if any.
pub(crate) fn register(
    tx: &mut Tx<'_>,
    spki: SpkiHash,
    identity: Actor,
    token: Option<TokenId>,
) -> Result<(), Rejected> {
    if tx.state().key(&spki).is_some() {
        return Err(key_in_use("spki"));
    }
    let registered_at = tx.now();
    tx.put(Row::Key(KeyRecord { spki, identity, registered_at, token, removed: false, bearer: None }));
    Ok(())
}

fn key_in_use(field: &str) -> Rejected {
    let message = "this key is registered already";
    Rejected::new(Code::IdTaken, message, "make a new key: start over in an empty data directory")
        .field(field)
}

#[cfg(test)]
mod tests {
    use crate::lab::{Lab, init};
    use crate::{Actor, Code, EventKind, query};

    #[test]
    fn founds_the_cluster_with_node_and_admin() {
        let lab = Lab::new();
        assert_eq!(lab.state.incarnation(), 1);
        assert_eq!(lab.state.nodes().count(), 1);
        let admin = Actor::User("admin".parse().unwrap());
        // In the test cluster, the admin's key is `[2; 32]` and the node's is `[1; 32]`.
        assert_eq!(query::admission(&lab.state, &[2; 32], &admin), query::Admission::Admitted);
        assert_eq!(query::admission(&lab.state, &[1; 32], &admin), query::Admission::Unknown);
        assert_eq!(lab.events_of(EventKind::ClusterInitialized), 1);
    }

    #[test]
    fn a_second_init_is_refused() {
        let mut lab = Lab::new();
        assert_eq!(lab.system(init()).unwrap_err().code, Code::AlreadyInitialized);
    }

    #[test]
    fn other_commands_are_refused_before_init() {
        let mut lab = Lab::empty();
        assert_eq!(lab.create_project("web", 1).unwrap_err().code, Code::NotInitialized);
    }
}
