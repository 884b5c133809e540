//! Reads and writes two files. `agent.json` says which cluster this host belongs to. `trust.json`, the *trust bundle*, says which
//! nodes the host is allowed to connect to.
//!
//! A *welcome* is the message with which a gateway accepts a connection.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use stratavore_certs::{SpkiHash, files};
use stratavore_proto::v1;

use crate::data_dir::DataDir;

/// The contents of `agent.json`, which is written as the last step when the host joins a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Membership {
    pub(crate) host_id: String,
    pub(crate) name: String,
    pub(crate) cluster_id: String,
    pub(crate) incarnation: u64,
    /// The host's capacity for runners.
    pub(crate) slots: u32,
    pub(crate) labels: BTreeMap<String, String>,
    /// The gateways that the cluster named when the host joined.
    pub(crate) nodes: Vec<Gateway>,
}

/// One node that accepts connections from host agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Gateway {
    pub(crate) id: u64,
    /// The node's QUIC address, as HOST:PORT.
    pub(crate) quic: String,
}

/// The trust bundle: the latest list of nodes and their public keys that a gateway has sent (rule P18 in docs/internals/protocol.md).
/// Without `trust.json` the host agent accepts any node that the cluster's CA has certified.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrustBundle {
    pub(crate) nodes: Vec<Gateway>,
    /// The hashes of the public keys of the cluster's nodes, in base32.
    pub(crate) trusted: Vec<String>,
    /// The cluster's incarnation when this host last connected; 0 before the first connection (rule P1).
    #[serde(default)]
    pub(crate) incarnation: u64,
    /// The random bytes that identify that incarnation, in hex; empty before the first connection.
    #[serde(default)]
    pub(crate) nonce: String,
}

/// The advice shown for a data directory that cannot be used.
pub(crate) const JOIN_ADVICE: &str = "check --data-dir, or join a cluster with `stratavore-agent join --data-dir DIR \
    --server HOST:50054 --token-file F`";

/// Why a file of the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MembershipError {
    #[error("{dir} belongs to no cluster yet")]
    Missing { dir: String },
    #[error("{dir} belongs to a node, not to an agent")]
    BelongsToNode { dir: String },
    #[error("{path} is not in the expected format: {source}")]
    Malformed { path: String, source: serde_json::Error },
    #[error("cannot use {path}")]
    Io { path: String, source: io::Error },
    #[error(transparent)]
    Write(#[from] stratavore_certs::Error),
}

impl Gateway {
    /// Returns the gateways among `nodes`. A node is a gateway if it has a QUIC address.
    pub(crate) fn from_nodes(nodes: &[v1::NodeAddress]) -> Vec<Self> {
        let serving = nodes.iter().filter(|node| !node.quic.is_empty());
        serving.map(|node| Self { id: node.id, quic: node.quic.clone() }).collect()
    }
}

impl Membership {
    /// Returns `None` while the host belongs to no cluster.
    pub(crate) fn load_if_joined(dir: &DataDir) -> Result<Option<Self>, MembershipError> {
        read_json(&dir.agent_json())
    }

    pub(crate) fn load(dir: &DataDir) -> Result<Self, MembershipError> {
        Self::load_if_joined(dir)?.ok_or_else(|| {
            let dir_text = dir.root().display().to_string();
            let belongs_to_node = dir.root().join("node.json").exists();
            if belongs_to_node {
                MembershipError::BelongsToNode { dir: dir_text }
            } else {
                MembershipError::Missing { dir: dir_text }
            }
        })
    }

    pub(crate) fn save(&self, dir: &DataDir) -> Result<(), MembershipError> {
        write_json(&dir.agent_json(), self)
    }
}

impl TrustBundle {
    /// Returns the stored bundle, or [`Self::initial`] if there is none.
    pub(crate) fn load(dir: &DataDir, membership: &Membership) -> Result<Self, MembershipError> {
        let stored = read_json(&dir.trust_json())?;
        Ok(stored.unwrap_or_else(|| Self::initial(membership)))
    }

    /// The bundle that is used until the first welcome, with the gateways from `agent.json`. Each host tries them in a different
    /// order, which spreads the hosts over the nodes. A welcome then replaces the list and its order.
    pub(crate) fn initial(membership: &Membership) -> Self {
        Self { nodes: rendezvous_order(&membership.host_id, &membership.nodes), ..Self::default() }
    }

    /// Returns a copy with the nodes and keys that a gateway has sent. An empty list does not replace the previous one.
    pub(crate) fn with_nodes_and_keys(&self, nodes: &[v1::NodeAddress], trusted: &[v1::TrustedNode]) -> Self {
        let nodes = Gateway::from_nodes(nodes);
        let trusted: Vec<String> = trusted
            .iter()
            .filter_map(|node| parse_key_hash(&node.spki_sha256))
            .map(|hash| hash.to_string())
            .collect();
        Self {
            nodes: if nodes.is_empty() { self.nodes.clone() } else { nodes },
            trusted: if trusted.is_empty() { self.trusted.clone() } else { trusted },
            ..self.clone()
        }
    }

    /// Returns the bundle with the incarnation, nodes and keys of an accepted welcome.
    pub(crate) fn with_welcome(&self, welcome: &v1::Welcome) -> Self {
        let nonce = data_encoding::HEXLOWER.encode(&welcome.incarnation_nonce);
        Self {
            incarnation: welcome.incarnation,
            nonce,
            ..self.with_nodes_and_keys(&welcome.nodes, &welcome.trusted)
        }
    }

    /// Restoring the same backup twice creates two clusters with the same incarnation number but different nonces (rule P1). If
    /// this host belongs to one of them, this function detects a welcome from the other.
    ///
    /// # Errors
    /// Returns a message for the operator if the node belongs to the other cluster.
    pub(crate) fn check_incarnation(&self, welcome: &v1::Welcome) -> Result<(), String> {
        let nonce = data_encoding::HEXLOWER.encode(&welcome.incarnation_nonce);
        if welcome.incarnation != self.incarnation || self.nonce.is_empty() || nonce == self.nonce {
            return Ok(());
        }
        Err(format!(
            "the node belongs to a different cluster than this host, although both have incarnation {}: the same backup was \
             restored twice; stop one of the two clusters, or run `stratavore-agent trust` to switch to the node's cluster",
            welcome.incarnation
        ))
    }

    pub(crate) fn save(&self, dir: &DataDir) -> Result<(), MembershipError> {
        write_json(&dir.trust_json(), self)
    }

    /// The hashes of the trusted nodes' public keys; `None` until a gateway has sent them.
    pub(crate) fn keys(&self) -> Option<Vec<SpkiHash>> {
        let keys: Vec<SpkiHash> = self.trusted.iter().filter_map(|text| text.parse().ok()).collect();
        (!keys.is_empty()).then_some(keys)
    }
}

/// Reads the SHA-256 hash of a public key; `None` if the length is wrong.
fn parse_key_hash(bytes: &[u8]) -> Option<SpkiHash> {
    <[u8; 32]>::try_from(bytes).ok().map(SpkiHash)
}

pub(super) fn read_json<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<Option<T>, MembershipError> {
    let name = || path.display().to_string();
    match std::fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|source| MembershipError::Malformed { path: name(), source }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(MembershipError::Io { path: name(), source }),
    }
}

pub(super) fn write_json<T: Serialize>(path: &Path, value: &T) -> Result<(), MembershipError> {
    let text = serde_json::to_vec_pretty(value)
        .map_err(|source| MembershipError::Malformed { path: path.display().to_string(), source })?;
    Ok(files::write_private(path, &text)?)
}

/// Orders the nodes for this host by rendezvous hashing, which spreads hosts evenly and always gives a host the same order.
fn rendezvous_order(host_id: &str, nodes: &[Gateway]) -> Vec<Gateway> {
    let mut order: Vec<Gateway> = nodes.to_vec();
    order.sort_by_key(|node| (std::cmp::Reverse(rendezvous_weight(host_id, node.id)), node.id));
    order
}

fn rendezvous_weight(host_id: &str, node: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (host_id, node).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_without_membership_belongs_to_no_cluster() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::new(temp.path()).unwrap();
        dir.create().unwrap();
        let error = Membership::load(&dir).unwrap_err();
        assert!(error.to_string().contains("belongs to no cluster"), "{error}");
    }

    #[test]
    fn empty_lists_of_nodes_and_keys_leave_the_bundle_unchanged() {
        let old = TrustBundle {
            nodes: vec![Gateway { id: 1, quic: "a:1".into() }],
            trusted: vec![SpkiHash([7; 32]).to_string()],
            ..TrustBundle::default()
        };
        assert_eq!(old.with_nodes_and_keys(&[], &[]), old);
        let new = old.with_nodes_and_keys(&[], &[v1::TrustedNode { id: 2, spki_sha256: vec![9; 32].into() }]);
        assert_eq!(new.keys(), Some(vec![SpkiHash([9; 32])]));
    }

    #[test]
    fn p1_an_equal_incarnation_with_another_nonce_is_a_foreign_cluster() {
        let welcome = |incarnation, nonce: u8| v1::Welcome {
            incarnation,
            incarnation_nonce: vec![nonce; 16].into(),
            ..Default::default()
        };
        let bundle = TrustBundle::default().with_welcome(&welcome(2, 7));
        assert_eq!(bundle.check_incarnation(&welcome(2, 7)), Ok(()));
        assert_eq!(bundle.check_incarnation(&welcome(3, 8)), Ok(()), "a later incarnation has its own nonce");
        let error = bundle.check_incarnation(&welcome(2, 8)).unwrap_err();
        assert!(error.contains("restored twice"), "{error}");
        assert_eq!(
            TrustBundle::default().check_incarnation(&welcome(2, 8)),
            Ok(()),
            "a host that has never connected accepts any incarnation"
        );
    }

    fn nodes(n: u64) -> Vec<Gateway> {
        (1..=n).map(|id| Gateway { id, quic: format!("127.0.0.1:{id}") }).collect()
    }

    #[test]
    fn hosts_spread_evenly_and_keep_their_node_when_one_is_added() {
        let mut hosts_per_node = [0_u32; 3];
        for host in 0..3000 {
            let first_of_three = rendezvous_order(&format!("host-{host}"), &nodes(3))[0].id;
            hosts_per_node[usize::try_from(first_of_three).unwrap() - 1] += 1;
            // Adding a node moves only the hosts that go to the new one.
            let first_of_four = rendezvous_order(&format!("host-{host}"), &nodes(4))[0].id;
            assert!(first_of_four == first_of_three || first_of_four == 4);
        }
        assert!(hosts_per_node.iter().all(|hosts| (800..1200).contains(hosts)), "{hosts_per_node:?}");
    }
}
