//! Decides which peers may connect to this node. A valid certificate is not enough: the peer's public key
//! must be in the *registry*, which is the set of keys in the replicated state (rule P18 in docs/protocol.md). Every
//! TLS handshake checks the registry, and a background task closes the open connections whose key has since
//! been removed.
//!
//! A key is identified by `spki`, the SHA-256 hash of its SubjectPublicKeyInfo.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use rustls_pki_types::CertificateDer;
use stratavore_certs::tls::{Admission, KeyStatus};
use stratavore_certs::{Identity, SpkiHash};
use stratavore_model::{Actor, NodeId, State, VERSION_6, query};
use stratavore_proto::v1;
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::convert;
use crate::hosts::forgotten::ForgottenHosts;
use crate::identity::first_nodes::Trust;
use crate::listen::bounds::CONNECTIONS_MAX;

/// The shortest time between two checks of the open connections. It is well within the two seconds in which a
/// removed peer must be disconnected.
const SWEEP_PAUSE: Duration = Duration::from_millis(200);

/// A user's connection is closed after this delay, so that users who remove or demote themselves still get
/// the response.
const USER_CLOSE_DELAY: Duration = Duration::from_millis(500);

/// The most connections of agents and API clients together.
const OPEN_CONNECTIONS_MAX: usize = CONNECTIONS_MAX + crate::link::LINKS_MAX;

/// Who is at the other end: an identity and the key that proved it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) actor: Actor,
    pub(crate) spki: [u8; 32],
}

impl Peer {
    /// From the certificates of a finished handshake.
    pub(crate) fn of_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let peer = stratavore_certs::tls::Peer::of_chain(Some(chain)).ok()?;
        Some(Self { actor: convert::identity::actor(&peer.identity)?, spki: peer.spki.0 })
    }
}

/// The replicated registry, as handshakes query it. It exists before raft does, because raft dials through it.
pub(crate) struct Registry {
    /// Cleared at shutdown, so that a late handshake cannot keep the databases open.
    raft: Mutex<Option<Handle>>,
    /// The node keys that this node received when it joined.
    trust: Trust,
    /// Node keys that other registered nodes have reported to this one.
    introduced: Mutex<BTreeMap<NodeId, Vec<u8>>>,
    forgotten: ForgottenHosts,
}

impl Registry {
    /// Creates a registry that, until [`Registry::attach`], has only `trust`: the node keys that this node
    /// received when it joined.
    pub(crate) fn new(trust: Trust) -> Self {
        let (raft, introduced) = (Mutex::new(None), Mutex::default());
        Self { raft, trust, introduced, forgotten: ForgottenHosts::default() }
    }

    /// Connects the registry to Raft. From now on the applied state decides which keys are admitted.
    pub(crate) fn attach(&self, raft: Handle) {
        *self.raft.lock().unwrap_or_else(PoisonError::into_inner) = Some(raft);
    }

    /// Detaches from the applied state: from now on every key is unknown.
    pub(crate) fn detach(&self) {
        self.raft.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    fn raft(&self) -> Option<Handle> {
        self.raft.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The Raft address of `node` in the applied state.
    pub(crate) fn raft_address(&self, node: NodeId) -> Option<String> {
        let address = |state: &State| state.node(node).map(|node| node.addresses.raft.clone());
        self.raft().and_then(|raft| raft.read(address))
    }

    fn key_status(&self, actor: &Actor, spki: &[u8; 32]) -> KeyStatus {
        let Some(raft) = self.raft() else { return KeyStatus::Unknown };
        match raft.read(|state| query::admission(state, spki, actor)) {
            query::Admission::Admitted => KeyStatus::Admit,
            query::Admission::Removed => KeyStatus::Revoked,
            query::Admission::Unknown => KeyStatus::Unknown,
        }
    }

    /// The refused hosts that joined after the backup from which this cluster was restored (rule P30).
    pub(crate) const fn forgotten(&self) -> &ForgottenHosts {
        &self.forgotten
    }

    /// Stores the node keys that a registered node has reported. They admit nodes that this node's lagging
    /// state does not contain yet.
    pub(crate) fn add_reported_keys(&self, nodes: Vec<v1::TrustedNode>) {
        let keys = nodes.into_iter().map(|node| (NodeId(node.id), node.spki_sha256.to_vec()));
        self.introduced.lock().unwrap_or_else(PoisonError::into_inner).extend(keys);
    }

    /// Whether the key was attested by the node that let this one join, or by a registered node since. While the log is replayed from
    /// its beginning, the applied state knows hardly any node, and the leader must still get through.
    fn is_vouched_for(&self, node: NodeId, spki: &[u8; 32]) -> bool {
        let introduced = self.introduced.lock().unwrap_or_else(PoisonError::into_inner);
        self.trust.holds(node.0, spki) || introduced.get(&node).is_some_and(|known| known == spki)
    }

    /// Decides whether a node may exchange Raft messages with this one. This is more permissive than the
    /// registry in two ways. A node that this node's lagging state does not know yet is admitted if a
    /// registered node has reported its key, so that it can bring this node up to date. And a removed node is
    /// admitted until it has left the Raft membership, because that change needs its acknowledgements.
    pub(crate) fn node_key_status(&self, actor: &Actor, spki: &[u8; 32]) -> KeyStatus {
        let Actor::Node(node) = actor else { return KeyStatus::Unknown };
        let Some(raft) = self.raft() else { return self.status_without_state(*node, spki) };
        let (admission, next_node, all_report_keys) = raft.read(|state| {
            let next_node = state.cluster().map(|cluster| cluster.next_node);
            (query::admission(state, spki, actor), next_node, state.is_at(VERSION_6))
        });
        match admission {
            _ if next_node.is_none() => self.status_without_state(*node, spki),
            query::Admission::Admitted => KeyStatus::Admit,
            query::Admission::Removed if is_member(&raft, *node) => KeyStatus::Admit,
            query::Admission::Removed => KeyStatus::Revoked,
            query::Admission::Unknown if self.is_vouched_for(*node, spki) => KeyStatus::Admit,
            // Nodes of the first release report no keys, so until the upgrade is finalized, accept any node
            // id that this state has not assigned yet. Such a peer has usually joined in an entry that this node
            // has not applied yet. It could also be anyone who has the CA's key, such as a removed node.
            query::Admission::Unknown if !all_report_keys && next_node.is_some_and(|next| *node >= next) => {
                KeyStatus::Admit
            }
            query::Admission::Unknown => KeyStatus::Unknown,
        }
    }

    /// Decides for a node that has no replicated state yet. It admits the keys received at joining, and nodes
    /// that joined later.
    fn status_without_state(&self, node: NodeId, spki: &[u8; 32]) -> KeyStatus {
        let newer = node.0 > self.trust.highest();
        if newer || self.trust.holds(node.0, spki) { KeyStatus::Admit } else { KeyStatus::Unknown }
    }

    /// Decides whether an open connection may stay. A node's API connections follow the rule for its Raft
    /// connections, so that both close together.
    fn open_connection_status(&self, peer: &Peer) -> KeyStatus {
        match peer.actor {
            Actor::Node(_) => self.node_key_status(&peer.actor, &peer.spki),
            _ => self.key_status(&peer.actor, &peer.spki),
        }
    }
}

fn is_member(raft: &Handle, node: NodeId) -> bool {
    raft.membership().members.iter().any(|member| member.node == node)
}

/// The raft port's view of the registry.
pub(crate) struct NodeRegistry(pub(crate) Arc<Registry>);

impl Admission for NodeRegistry {
    fn admit(&self, identity: &Identity, spki: &SpkiHash) -> KeyStatus {
        convert::identity::actor(identity)
            .map_or(KeyStatus::Unknown, |actor| self.0.node_key_status(&actor, &spki.0))
    }
}

impl Admission for Registry {
    fn admit(&self, identity: &Identity, spki: &SpkiHash) -> KeyStatus {
        let Some(actor) = convert::identity::actor(identity) else { return KeyStatus::Unknown };
        let status = self.key_status(&actor, &spki.0);
        if let (KeyStatus::Unknown, Actor::Host(host), Some(raft)) = (status, &actor, self.raft()) {
            self.forgotten.refused(&raft, *host, spki.0);
        }
        status
    }
}

/// Every open connection of this node.
#[derive(Debug, Clone)]
pub(crate) struct Connections {
    open: Arc<Mutex<BTreeMap<u64, OpenConnection>>>,
    next_key: Arc<AtomicU64>,
    stop: CancellationToken,
}

#[derive(Debug)]
struct OpenConnection {
    /// `None` on the join port, whose clients have no certificate yet.
    peer: Option<Peer>,
    token: CancellationToken,
}

/// The registration of one open connection. Dropping it unregisters the connection.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    connections: Connections,
    key: u64,
    token: CancellationToken,
}

impl ConnectionGuard {
    /// Cancelled when the connection must be closed.
    pub(crate) fn token(&self) -> &CancellationToken {
        &self.token
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.connections.open.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.key);
    }
}

impl Connections {
    /// No connections yet; all of them are closed when `stop` is cancelled.
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self { open: Arc::default(), next_key: Arc::default(), stop }
    }

    /// Registers a connection, or returns `None` if the node has too many.
    pub(crate) fn register(&self, peer: Option<&Peer>) -> Option<ConnectionGuard> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if open.len() >= OPEN_CONNECTIONS_MAX {
            return None;
        }
        let key = self.next_key.fetch_add(1, Ordering::Relaxed);
        let token = self.stop.child_token();
        open.insert(key, OpenConnection { peer: peer.cloned(), token: token.clone() });
        Some(ConnectionGuard { connections: self.clone(), key, token })
    }

    /// The number of open connections.
    pub(crate) fn len(&self) -> usize {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Closes connections whose identity or key is no longer admitted, and those of people who have lost a role: their streams are
    /// authorized again when they reconnect.
    fn sweep(&self, registry: &Registry, is_demoted: impl Fn(&Actor) -> bool) {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        for connection in open.values() {
            let Some(peer) = &connection.peer else { continue };
            if connection.token.is_cancelled()
                || (registry.open_connection_status(peer) == KeyStatus::Admit && !is_demoted(&peer.actor))
            {
                continue;
            }
            tracing::info!(peer = %peer.actor, "its key or roles have changed; its connection is closed");
            let token = connection.token.clone();
            if matches!(peer.actor, Actor::User(_)) {
                tokio::spawn(tokio::time::sleep(USER_CLOSE_DELAY).map(move |()| token.cancel()));
            } else {
                token.cancel();
            }
        }
    }

    /// Checks the open connections after every change of the applied state, until cancelled.
    pub(crate) async fn run(
        self,
        raft: Handle,
        registry: Arc<Registry>,
        stop: CancellationToken,
    ) -> Result<(), Infallible> {
        let mut applied = raft.applied();
        // A user's count of demotions rises each time they lose a right.
        let demotions = |state: &State| -> BTreeMap<_, _> {
            let demoted = state.users().filter(|user| user.demotions > 0);
            demoted.map(|user| (Actor::User(user.name.clone()), user.demotions)).collect()
        };
        let mut before = raft.read(demotions);
        drop(raft);
        loop {
            let current = registry.raft().map(|raft| raft.read(demotions)).unwrap_or_default();
            self.sweep(&registry, |actor| current.get(actor) != before.get(actor));
            before = current;
            let changed = async {
                tokio::time::sleep(SWEEP_PAUSE).await;
                applied.changed().await
            };
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                changed = changed => if changed.is_err() { return Ok(()) },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p21_reported_node_keys_are_trusted_before_the_state_has_them() {
        let named = v1::TrustedNode { id: 3, spki_sha256: vec![7; 32].into() };
        let registry = Registry::new(Trust::of_join(&[named]));
        assert!(registry.is_vouched_for(NodeId(3), &[7; 32]));
        assert!(!registry.is_vouched_for(NodeId(3), &[8; 32]));
        assert!(!registry.is_vouched_for(NodeId(4), &[7; 32]));
        registry.add_reported_keys(vec![v1::TrustedNode { id: 4, spki_sha256: vec![7; 32].into() }]);
        assert!(registry.is_vouched_for(NodeId(4), &[7; 32]));
    }
}
