//! The replicated command `InitCluster`, the first entry in a cluster's Raft log. The public key of a node or user is identified
//! by the hash of its SubjectPublicKeyInfo (`spki`).

use std::sync::Arc;

use super::finalize::check_supports_cluster_version;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::{ClockRecord, ClusterRecord, LeaseSettings, NodeAddresses, NodeRecord, SecretBytes};
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::id::{ClusterId, Incarnation, NodeId, TokenId, UserName};
use crate::identity::{Actor, KeyRecord, SpkiHash, UserRecord};
use crate::limits::truncate_text;
use crate::migration::OldRule;
use crate::state::row::Row;
use crate::time::Millis;

/// Creates the cluster with its CA, its first node and its first user, who is an admin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitCluster {
    pub cluster: ClusterId,
    /// The random part of the first incarnation. An incarnation consists of a counter and a nonce. The nonce distinguishes two
    /// clusters whose counters are equal.
    pub nonce: [u8; 16],
    /// The timing of the leases that hosts renew to show that they are alive.
    pub lease: LeaseSettings,
    pub ca_cert_der: Vec<u8>,
    pub ca_key_der: SecretBytes,
    pub node: NodeId,
    pub node_addresses: NodeAddresses,
    pub node_spki: SpkiHash,
    /// The release of `stratavored` that the first node runs.
    pub node_version: String,
    /// The initial cluster version, which selects the features that are in force (rule P22 in docs/internals/protocol.md).
    pub version: u32,
    /// The newest cluster version that the first node supports.
    pub node_max_version: u32,
    pub admin: UserName,
    pub admin_spki: SpkiHash,
    /// See [`ClusterRecord::began_with_task_hold`].
    pub wants_task_hold: bool,
}

impl CommandHandler for InitCluster {
    const NAME: &'static str = "init_cluster";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        if let Some(cluster) = tx.state().cluster() {
            let message = format!("this is already cluster {}", cluster.id);
            return Err(Rejected::new(Code::AlreadyInitialized, message, "start it with `stratavored run`"));
        }
        // With 0, its key's row could be written, but not read again. The highest id leaves none for the next node.
        if [0, u64::MAX].contains(&self.node.0) {
            let message = format!("{} is not the id of a node", self.node);
            return Err(Rejected::bad_argument("node_id", message, "number the nodes from 1"));
        }
        if self.node_spki == self.admin_spki {
            return Err(key_in_use_error("admin_spki"));
        }
        // The first node must support the cluster version. A version of 0 counts as 1.
        check_supports_cluster_version(self.version.max(1), self.node_max_version)?;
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
            // No log entry has raised the incarnation yet.
            raised_at_index: 0,
            lost_period: None,
            maintenance: None,
            former_cas: Vec::new(),
            // The CA is *exposed* once a removed node knows its private key. No node has been removed yet.
            ca_exposed_at_index: 0,
            // The session store, which holds the conversations and files of coding agents, has not been used yet.
            has_store: false,
            resources: Default::default(),
            began_with_roles: !OldRule::NoRoles.holds_at(self.version),
            began_with_task_hold: self.wants_task_hold && !OldRule::NoTaskHold.holds_at(self.version),
            quotas: Default::default(),
            configured_quotas: String::new(),
        })));
        // - `now` is the cluster time.
        // - `retention_now` is a second clock, which decides when data is old enough to delete. It follows `now` at a limited
        //   speed, so that a wrong system clock cannot delete everything at once.
        // - `dedup_floor` is the earliest creation time that a request may have (the time is part of the request's id). Older
        //   requests are refused, because the cluster detects retries by their ids and remembers only recent ones.
        tx.put_clock(ClockRecord { now, retention_now: now, dedup_floor: Millis(0) });
        tx.put(Row::from(NodeRecord {
            is_unreachable: false,
            id: self.node,
            addresses: self.node_addresses.clone(),
            spki: self.node_spki,
            version: truncate_text(&self.node_version),
            max_version: self.node_max_version,
            joined_at: now,
            removed: false,
        }));
        tx.put(Row::User(UserRecord::admin(tx.state(), self.admin.clone(), now)));
        register_public_key(tx, self.node_spki, Actor::Node(self.node), None)?;
        register_public_key(tx, self.admin_spki, Actor::User(self.admin.clone()), None)?;
        tx.emit_event(EventKind::ClusterInitialized, &format!("cluster {}", self.cluster));
        tx.emit_event(EventKind::NodeJoined, &format!("node {}", self.node));
        tx.emit_event(EventKind::UserJoined, &format!("user {}", self.admin));
        Ok(Success::done(Reply::Node(self.node)))
    }
}

/// Registers a public key for `identity`. Fails if the key is already in use. `token` identifies the join token that was used to
/// register the key, if any.
pub(crate) fn register_public_key(
    tx: &mut Tx<'_>,
    spki: SpkiHash,
    identity: Actor,
    token: Option<TokenId>,
) -> Result<(), Rejected> {
    if tx.state().key(&spki).is_some() {
        return Err(key_in_use_error("spki"));
    }
    let registered_at = tx.now();
    // `bearer` is set only in a record that stands for a secret, such as an API token, instead of a public key.
    tx.put(Row::Key(KeyRecord { spki, identity, registered_at, token, removed: false, bearer: None }));
    Ok(())
}

fn key_in_use_error(field: &str) -> Rejected {
    let message = "this key is registered already";
    Rejected::new(Code::IdTaken, message, "make a new key: start over in an empty data directory")
        .with_field(field)
}

#[cfg(test)]
mod tests {
    use crate::lab::{Lab, init};
    use crate::state::query;
    use crate::{Actor, Code, EventKind};

    #[test]
    fn creates_the_cluster_with_its_first_node_and_admin() {
        let lab = Lab::new();
        assert_eq!(lab.state.incarnation(), 1);
        assert_eq!(lab.state.nodes().count(), 1);
        let admin = Actor::User("admin".parse().unwrap());
        // In the test cluster, the admin's key is `[2; 32]` and the node's is `[1; 32]`.
        assert_eq!(query::check_admission(&lab.state, &[2; 32], &admin), query::Admission::Admitted);
        assert_eq!(query::check_admission(&lab.state, &[1; 32], &admin), query::Admission::Unknown);
        assert_eq!(lab.events_of(EventKind::ClusterInitialized), 1);
    }

    #[test]
    fn a_second_init_is_refused() {
        let mut lab = Lab::new();
        // `Lab::new` has already initialized the cluster. `apply_as_system` applies a command that the cluster itself sends.
        assert_eq!(lab.apply_as_system(init()).unwrap_err().code, Code::AlreadyInitialized);
    }

    #[test]
    fn other_commands_are_refused_before_init() {
        let mut lab = Lab::empty();
        assert_eq!(lab.create_project("web", 1).unwrap_err().code, Code::NotInitialized);
    }
}
