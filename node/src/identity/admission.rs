//! Admission by the registry, which is the authority: it is checked in every handshake, and open connections are closed when it no
//! longer admits them (P18).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use rustls_pki_types::CertificateDer;
use stratavore_certs::tls::{Admission, KeyStatus};
use stratavore_certs::{Identity, SpkiHash};
use stratavore_model::{Actor, NodeId, REVISED_SINCE, State, query};
use stratavore_proto::v1;
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::convert;
use crate::hosts::forgotten::Forgotten;
use crate::identity::first_nodes::Trust;
use crate::listen::bounds::CONNECTIONS_MAX;

/// Removal is checked at most this often under load, which stays well within the two seconds that P18 allows.
const SWEEP_PAUSE: Duration = Duration::from_millis(200);

/// People may remove or demote themselves, and should hear that it has worked.
const LAST_ANSWER: Duration = Duration::from_millis(500);

/// Agents and API clients of one node together.
const PLACES_MAX: usize = CONNECTIONS_MAX + crate::link::LINKS_MAX;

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
    /// Taken out again at the end, so that a late handshake cannot keep the databases open.
    raft: Mutex<Option<Handle>>,
    trust: Trust,
    /// Keys of nodes that registered nodes have attested.
    introduced: Mutex<BTreeMap<NodeId, Vec<u8>>>,
    forgotten: Forgotten,
}

impl Registry {
    /// Knows only the nodes in `trust` until [`Registry::attach`].
    pub(crate) fn new(trust: Trust) -> Self {
        let (raft, introduced) = (Mutex::new(None), Mutex::default());
        Self { raft, trust, introduced, forgotten: Forgotten::default() }
    }

    /// From now on the applied state decides.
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

    /// Where the applied state has the raft port of `node`.
    pub(crate) fn raft_address(&self, node: NodeId) -> Option<String> {
        let address = |state: &State| state.node(node).map(|node| node.addresses.raft.clone());
        self.raft().and_then(|raft| raft.read(address))
    }

    fn verdict(&self, actor: &Actor, spki: &[u8; 32]) -> KeyStatus {
        let Some(raft) = self.raft() else { return KeyStatus::Unknown };
        match raft.read(|state| query::admission(state, spki, actor)) {
            query::Admission::Admitted => KeyStatus::Admit,
            query::Admission::Removed => KeyStatus::Revoked,
            query::Admission::Unknown => KeyStatus::Unknown,
        }
    }

    /// Hosts that were refused and are to be waited for (P30).
    pub(crate) const fn forgotten(&self) -> &Forgotten {
        &self.forgotten
    }

    /// A registered node reports the other nodes. It is trusted for nodes that the applied state does not know yet, but will once it is
    /// up to date.
    pub(crate) fn introduce(&self, nodes: Vec<v1::TrustedNode>) {
        let keys = nodes.into_iter().map(|node| (NodeId(node.id), node.spki_sha256.to_vec()));
        self.introduced.lock().unwrap_or_else(PoisonError::into_inner).extend(keys);
    }

    /// Whether the key was attested by the node that let this one join, or by a registered node since. While the log is replayed from
    /// its beginning, the applied state knows hardly any node, and the leader must still get through.
    fn is_vouched_for(&self, node: NodeId, spki: &[u8; 32]) -> bool {
        let introduced = self.introduced.lock().unwrap_or_else(PoisonError::into_inner);
        self.trust.holds(node.0, spki) || introduced.get(&node).is_some_and(|known| known == spki)
    }

    /// Whether a node may use raft with this one. More permissive than the registry in two ways. A node that this one cannot know yet,
    /// because this one lags, must be able to bring it up to date if a registered node attests it. And a removed node is admitted until
    /// it has left the configuration, or its last acknowledgements would be missing.
    pub(crate) fn judge_node(&self, actor: &Actor, spki: &[u8; 32]) -> KeyStatus {
        let Actor::Node(node) = actor else { return KeyStatus::Unknown };
        let Some(raft) = self.raft() else { return self.judge_by_trust(*node, spki) };
        let (known, next, all_vouch) = raft.read(|state| {
            let next = state.cluster().map(|cluster| cluster.next_node);
            (query::admission(state, spki, actor), next, state.is_at(REVISED_SINCE))
        });
        match known {
            _ if next.is_none() => self.judge_by_trust(*node, spki),
            query::Admission::Admitted => KeyStatus::Admit,
            query::Admission::Removed if is_member(&raft, *node) => KeyStatus::Admit,
            query::Admission::Removed => KeyStatus::Revoked,
            query::Admission::Unknown if self.is_vouched_for(*node, spki) => KeyStatus::Admit,
            // Nodes of the first release attest no one. Ids increase, so this node was registered after what is applied here; or it
            // holds the CA's key, as every removed node does.
            query::Admission::Unknown if !all_vouch && next.is_some_and(|next| *node >= next) => {
                KeyStatus::Admit
            }
            query::Admission::Unknown => KeyStatus::Unknown,
        }
    }

    fn judge_by_trust(&self, node: NodeId, spki: &[u8; 32]) -> KeyStatus {
        let newer = node.0 > self.trust.highest();
        if newer || self.trust.holds(node.0, spki) { KeyStatus::Admit } else { KeyStatus::Unknown }
    }

    /// For open connections: nodes are checked as on the raft port, since both of their ports end together.
    fn judge_open(&self, peer: &Peer) -> KeyStatus {
        match peer.actor {
            Actor::Node(_) => self.judge_node(&peer.actor, &peer.spki),
            _ => self.verdict(&peer.actor, &peer.spki),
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
            .map_or(KeyStatus::Unknown, |actor| self.0.judge_node(&actor, &spki.0))
    }
}

impl Admission for Registry {
    fn admit(&self, identity: &Identity, spki: &SpkiHash) -> KeyStatus {
        let Some(actor) = convert::identity::actor(identity) else { return KeyStatus::Unknown };
        let verdict = self.verdict(&actor, &spki.0);
        if let (KeyStatus::Unknown, Actor::Host(host), Some(raft)) = (verdict, &actor, self.raft()) {
            self.forgotten.refused(&raft, *host, spki.0);
        }
        verdict
    }
}

/// Every open connection of this node.
#[derive(Debug, Clone)]
pub(crate) struct Connections {
    open: Arc<Mutex<BTreeMap<u64, Open>>>,
    next: Arc<AtomicU64>,
    stop: CancellationToken,
}

#[derive(Debug)]
struct Open {
    /// `None` on the join port.
    peer: Option<Peer>,
    token: CancellationToken,
}

/// One connection's entry; taken out on drop.
#[derive(Debug)]
pub(crate) struct ConnectionPlace {
    connections: Connections,
    key: u64,
    token: CancellationToken,
}

impl ConnectionPlace {
    /// Cancelled when the connection must be closed.
    pub(crate) fn token(&self) -> &CancellationToken {
        &self.token
    }
}

impl Drop for ConnectionPlace {
    fn drop(&mut self) {
        self.connections.open.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.key);
    }
}

impl Connections {
    /// No connections yet; all of them are closed when `stop` is cancelled.
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self { open: Arc::default(), next: Arc::default(), stop }
    }

    /// A slot for one more connection, or `None` when the node is full.
    pub(crate) fn enter(&self, peer: Option<&Peer>) -> Option<ConnectionPlace> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if open.len() >= PLACES_MAX {
            return None;
        }
        let key = self.next.fetch_add(1, Ordering::Relaxed);
        let token = self.stop.child_token();
        open.insert(key, Open { peer: peer.cloned(), token: token.clone() });
        Some(ConnectionPlace { connections: self.clone(), key, token })
    }

    /// How many are open.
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
                || (registry.judge_open(peer) == KeyStatus::Admit && !is_demoted(&peer.actor))
            {
                continue;
            }
            tracing::info!(peer = %peer.actor, "its key or roles have changed; its connection is closed");
            let token = connection.token.clone();
            if matches!(peer.actor, Actor::User(_)) {
                tokio::spawn(tokio::time::sleep(LAST_ANSWER).map(move |()| token.cancel()));
            } else {
                token.cancel();
            }
        }
    }

    /// Sweeps after every change of the applied state, until cancelled.
    pub(crate) async fn run(
        self,
        raft: Handle,
        registry: Arc<Registry>,
        stop: CancellationToken,
    ) -> Result<(), Infallible> {
        let mut applied = raft.applied();
        let demotions = |state: &State| -> BTreeMap<_, _> {
            let demoted = state.users().filter(|user| user.demotions > 0);
            demoted.map(|user| (Actor::User(user.name.clone()), user.demotions)).collect()
        };
        let mut before = raft.read(demotions);
        drop(raft);
        loop {
            let now = registry.raft().map(|raft| raft.read(demotions)).unwrap_or_default();
            self.sweep(&registry, |actor| now.get(actor) != before.get(actor));
            before = now;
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
    fn p21_whom_the_join_named_is_let_in_before_the_state_knows_them() {
        let named = v1::TrustedNode { id: 3, spki_sha256: vec![7; 32].into() };
        let registry = Registry::new(Trust::of_join(&[named]));
        assert!(registry.is_vouched_for(NodeId(3), &[7; 32]));
        assert!(!registry.is_vouched_for(NodeId(3), &[8; 32]));
        assert!(!registry.is_vouched_for(NodeId(4), &[7; 32]));
        registry.introduce(vec![v1::TrustedNode { id: 4, spki_sha256: vec![7; 32].into() }]);
        assert!(registry.is_vouched_for(NodeId(4), &[7; 32]));
    }
}
