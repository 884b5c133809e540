//! Decides which peers may connect to this node. A valid certificate is not enough: the peer's public key
//! must be in the *registry*, which is the set of keys in the replicated state (rule P18 in docs/internals/protocol.md). Every
//! TLS handshake checks the registry, and a background task closes the open connections whose key has since
//! been removed.
//!
//! A key is identified by `spki`, the SHA-256 hash of its SubjectPublicKeyInfo. The *applied state* is this node's copy of the
//! replicated state, which can lag behind the leader's.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use stratavore_certs::tls::{Admission, KeyStatus};
use stratavore_certs::{Identity, SpkiHash};
use stratavore_model::state::query;
use stratavore_model::{Actor, NodeId, State};
use stratavore_proto::v1;
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::convert;
use crate::identity::first_nodes::TrustedKeys;
use crate::identity::forgotten::ForgottenHosts;
use crate::limits::CONNECTIONS_MAX;

/// The shortest time between two checks of the open connections. It is well within the two seconds in which a
/// removed peer must be disconnected.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(200);

/// How long a user's connection stays open after this node has decided to close it. The delay lets users who remove themselves,
/// or give up a role, still get the response.
const USER_CLOSE_DELAY: Duration = Duration::from_millis(500);

/// The limit on the total number of connections, from API clients and from host agents.
const OPEN_CONNECTIONS_MAX: usize = CONNECTIONS_MAX + crate::limits::LINKS_MAX;

/// Who is at the other end: an identity and the key that proved it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) actor: Actor,
    pub(crate) spki: [u8; 32],
}

impl Peer {
    /// Identifies the peer from the certificates of a finished handshake.
    pub(crate) fn from_certificates(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let peer = stratavore_certs::tls::Peer::of_chain(Some(chain)).ok()?;
        Some(Self { actor: convert::identity::to_actor(&peer.identity)?, spki: peer.spki.0 })
    }
}

/// Answers the registry lookups of TLS handshakes. Raft needs such lookups when it connects to other nodes, so this object is
/// created before Raft starts.
pub(crate) struct Registry {
    /// `None` until Raft has started. It is cleared again at shutdown, because the handle keeps Raft's databases open and a
    /// late handshake must not hold on to them.
    raft: Mutex<Option<Handle>>,
    /// The public keys of the other nodes, as this node received them when it joined the cluster.
    keys_from_join: TrustedKeys,
    /// Public keys of nodes that this node has learnt from its peers since then (see [`Registry::add_reported_keys`]).
    reported_keys: Mutex<BTreeMap<NodeId, Vec<u8>>>,
    /// Collects the forgotten hosts that try to connect. Such a host's key is missing from the registry, so it is refused (rule
    /// P30).
    forgotten: ForgottenHosts,
}

impl Registry {
    /// Creates a registry that is not yet attached to Raft. Until [`Registry::attach`] is called, it admits only nodes (see
    /// [`Registry::node_status_without_state`]).
    pub(crate) fn new(keys_from_join: TrustedKeys) -> Self {
        let (raft, reported_keys) = (Mutex::new(None), Mutex::default());
        Self { raft, keys_from_join, reported_keys, forgotten: ForgottenHosts::default() }
    }

    /// Connects the registry to Raft. From now on the applied state decides which keys are admitted.
    pub(crate) fn attach(&self, raft: Handle) {
        *self.raft.lock() = Some(raft);
    }

    /// Disconnects the registry from Raft. From now on the applied state admits no key.
    pub(crate) fn detach(&self) {
        self.raft.lock().take();
    }

    fn raft(&self) -> Option<Handle> {
        self.raft.lock().clone()
    }

    /// The Raft address of `node` in the applied state.
    pub(crate) fn raft_address(&self, node: NodeId) -> Option<String> {
        let address = |state: &State| state.node(node).map(|node| node.addresses.raft.clone());
        self.raft().and_then(|raft| raft.read(address))
    }

    fn key_status(&self, actor: &Actor, spki: &[u8; 32]) -> KeyStatus {
        let Some(raft) = self.raft() else { return KeyStatus::Unknown };
        match raft.read(|state| query::check_admission(state, spki, actor)) {
            query::Admission::Admitted => KeyStatus::Admit,
            query::Admission::Removed => KeyStatus::Revoked,
            query::Admission::Unknown => KeyStatus::Unknown,
        }
    }

    pub(crate) const fn forgotten_hosts(&self) -> &ForgottenHosts {
        &self.forgotten
    }

    /// Stores a list of nodes and their keys that an admitted peer has reported. With these keys, this node can admit nodes that
    /// its applied state does not contain yet.
    pub(crate) fn add_reported_keys(&self, nodes: Vec<v1::TrustedNode>) {
        let keys = nodes.into_iter().map(|node| (NodeId(node.id), node.spki_sha256.to_vec()));
        self.reported_keys.lock().extend(keys);
    }

    /// Whether another node has told this node that `spki` is the key of `node`, either when this node joined or in a later
    /// report. Such keys are needed while this node replays the Raft log from its beginning: the applied state then contains
    /// hardly any nodes, but the leader must still be admitted.
    fn is_known_from_other_nodes(&self, node: NodeId, spki: &[u8; 32]) -> bool {
        let reported_keys = self.reported_keys.lock();
        self.keys_from_join.contains(node.0, spki)
            || reported_keys.get(&node).is_some_and(|known| known == spki)
    }

    /// Decides whether a peer node is allowed to exchange Raft messages with this node. Besides the nodes in the registry, this
    /// admits two more kinds. A peer that the applied state does not contain yet is admitted if another node has reported its
    /// key, so that the peer can bring this node up to date. A removed peer is admitted until it has left the Raft membership,
    /// because the membership change needs that peer's acknowledgements.
    pub(crate) fn node_key_status(&self, actor: &Actor, spki: &[u8; 32]) -> KeyStatus {
        let Actor::Node(node) = actor else { return KeyStatus::Unknown };
        let Some(raft) = self.raft() else { return self.node_status_without_state(*node, spki) };
        let (admission, has_cluster) =
            raft.read(|state| (query::check_admission(state, spki, actor), state.cluster().is_some()));
        match admission {
            // The applied state is still empty.
            _ if !has_cluster => self.node_status_without_state(*node, spki),
            query::Admission::Admitted => KeyStatus::Admit,
            query::Admission::Removed if is_member(&raft, *node) => KeyStatus::Admit,
            query::Admission::Removed => KeyStatus::Revoked,
            query::Admission::Unknown if self.is_known_from_other_nodes(*node, spki) => KeyStatus::Admit,
            query::Admission::Unknown => KeyStatus::Unknown,
        }
    }

    /// Decides whether to admit the peer `node` while this node has no applied state. When this node joined, it received
    /// the ids and keys of the existing nodes. A peer with one of those keys is admitted. So is any peer whose id is higher than
    /// all those ids: such a peer has joined later, so this node cannot know its key yet.
    fn node_status_without_state(&self, node: NodeId, spki: &[u8; 32]) -> KeyStatus {
        let joined_later = node.0 > self.keys_from_join.highest_node_id();
        if joined_later || self.keys_from_join.contains(node.0, spki) {
            KeyStatus::Admit
        } else {
            KeyStatus::Unknown
        }
    }

    /// Decides whether an open connection is allowed to stay open. A peer node's API connections follow the same rule as its
    /// Raft connections, so that both kinds close together.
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

/// The registry as the Raft port uses it: only nodes are admitted, by the rules of [`Registry::node_key_status`].
pub(crate) struct NodeRegistry(pub(crate) Arc<Registry>);

impl Admission for NodeRegistry {
    fn admit(&self, identity: &Identity, spki: &SpkiHash) -> KeyStatus {
        convert::identity::to_actor(identity)
            .map_or(KeyStatus::Unknown, |actor| self.0.node_key_status(&actor, &spki.0))
    }
}

/// The check on the ports other than Raft's. It admits any node, host or user whose key is in the applied state.
impl Admission for Registry {
    fn admit(&self, identity: &Identity, spki: &SpkiHash) -> KeyStatus {
        let Some(actor) = convert::identity::to_actor(identity) else { return KeyStatus::Unknown };
        let status = self.key_status(&actor, &spki.0);
        if let (KeyStatus::Unknown, Actor::Host(host), Some(raft)) = (status, &actor, self.raft()) {
            // If the host is a forgotten one, queue it to be recorded in the replicated state. It is refused either way.
            self.forgotten.queue_if_forgotten(&raft, *host, spki.0);
        }
        status
    }
}

/// Every open connection of this node.
#[derive(Debug, Clone)]
pub(crate) struct Connections {
    open: Arc<Mutex<BTreeMap<u64, OpenConnection>>>,
    next_id: Arc<AtomicU64>,
    stop: CancellationToken,
}

#[derive(Debug)]
struct OpenConnection {
    /// `None` on the port through which new members join the cluster, since they have no certificate yet.
    peer: Option<Peer>,
    cancellation: CancellationToken,
}

/// The registration of one open connection. Dropping it unregisters the connection.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    connections: Connections,
    id: u64,
    cancellation: CancellationToken,
}

impl ConnectionGuard {
    /// Cancelled when the connection must be closed.
    pub(crate) fn cancellation_token(&self) -> &CancellationToken {
        &self.cancellation
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.connections.open.lock().remove(&self.id);
    }
}

impl Connections {
    /// Creates an empty set of connections. Cancelling `stop` closes every connection in the set.
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self { open: Arc::default(), next_id: Arc::default(), stop }
    }

    /// Registers a connection, or returns `None` if the node has too many.
    pub(crate) fn register(&self, peer: Option<&Peer>) -> Option<ConnectionGuard> {
        let mut open = self.open.lock();
        if open.len() >= OPEN_CONNECTIONS_MAX {
            return None;
        }
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let cancellation = self.stop.child_token();
        open.insert(id, OpenConnection { peer: peer.cloned(), cancellation: cancellation.clone() });
        Some(ConnectionGuard { connections: self.clone(), id, cancellation })
    }

    /// The number of open connections.
    pub(crate) fn len(&self) -> usize {
        self.open.lock().len()
    }

    /// Closes the connections whose identity or key is no longer admitted. It also closes those of demoted users (users who
    /// have lost a role), so that their streaming calls are authorized again when they reconnect.
    fn close_unauthorized(&self, registry: &Registry, is_demoted: impl Fn(&Actor) -> bool) {
        let open = self.open.lock();
        for connection in open.values() {
            let Some(peer) = &connection.peer else { continue };
            if connection.cancellation.is_cancelled()
                || (registry.open_connection_status(peer) == KeyStatus::Admit && !is_demoted(&peer.actor))
            {
                continue;
            }
            tracing::info!(peer = %peer.actor, "closing the connection, because the peer's key or roles have changed");
            let cancellation = connection.cancellation.clone();
            if matches!(peer.actor, Actor::User(_)) {
                tokio::spawn(tokio::time::sleep(USER_CLOSE_DELAY).map(move |()| cancellation.cancel()));
            } else {
                cancellation.cancel();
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
        let mut applied = raft.subscribe_to_applied_index();
        // A user's count of demotions rises each time the user is demoted, so a changed count reveals a new demotion.
        let count_demotions = |state: &State| -> BTreeMap<_, _> {
            let demoted = state.users().filter(|user| user.demotions > 0);
            demoted.map(|user| (Actor::User(user.name.clone()), user.demotions)).collect()
        };
        let mut previous_counts = raft.read(count_demotions);
        // This task must not keep Raft's databases open at shutdown, so the loop gets a handle from the registry each time.
        drop(raft);
        loop {
            let current_counts = registry.raft().map(|raft| raft.read(count_demotions)).unwrap_or_default();
            self.close_unauthorized(&registry, |actor| {
                current_counts.get(actor) != previous_counts.get(actor)
            });
            previous_counts = current_counts;
            let next_change = async {
                tokio::time::sleep(CHECK_INTERVAL_MIN).await;
                applied.changed().await
            };
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                result = next_change => if result.is_err() { return Ok(()) },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p21_reported_node_keys_are_trusted_before_the_state_has_them() {
        let key_from_join = v1::TrustedNode { id: 3, spki_sha256: vec![7; 32].into() };
        let registry = Registry::new(TrustedKeys::from_join_response(&[key_from_join]));
        assert!(registry.is_known_from_other_nodes(NodeId(3), &[7; 32]));
        assert!(!registry.is_known_from_other_nodes(NodeId(3), &[8; 32]));
        assert!(!registry.is_known_from_other_nodes(NodeId(4), &[7; 32]));
        registry.add_reported_keys(vec![v1::TrustedNode { id: 4, spki_sha256: vec![7; 32].into() }]);
        assert!(registry.is_known_from_other_nodes(NodeId(4), &[7; 32]));
    }
}
