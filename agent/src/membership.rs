//! The files that say which cluster this host belongs to (`agent.json`) and which nodes it may connect to (`trust.json`, the *trust
//! bundle*).
//!
//! A *gateway* is a node that accepts agents' connections, and a *welcome* is the message with which it accepts one. The cluster's
//! *incarnation* is a number that each restore or forced recovery raises.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use stratavore_certs::{SpkiHash, files};
use stratavore_proto::v1;

use crate::data_dir::DataDir;

/// The contents of `agent.json`, which is written as the last step of a join.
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
    /// The gateways that the join returned.
    pub(crate) nodes: Vec<Gateway>,
}

/// One node that serves agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Gateway {
    pub(crate) id: u64,
    /// The node's QUIC address, as HOST:PORT.
    pub(crate) quic: String,
}

/// The contents of `trust.json`: the nodes and keys that a gateway sent last (rule P18 in docs/protocol.md). Without this file the
/// agent accepts any node that the cluster's CA has certified.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Trust {
    pub(crate) nodes: Vec<Gateway>,
    /// Key hashes of registered nodes, in base32.
    pub(crate) trusted: Vec<String>,
    /// The incarnation that this host last connected to; 0 before the first connection (rule P1).
    #[serde(default)]
    pub(crate) incarnation: u64,
    /// The random bytes that identify that incarnation, in hex; empty before the first connection.
    #[serde(default)]
    pub(crate) nonce: String,
}

/// The advice shown for a data directory that cannot be used.
pub(crate) const JOIN_FIRST: &str = "check --data-dir, or join a cluster with `stratavore-agent join --data-dir DIR --server HOST:50054 --token-file F`";

/// Why a file of the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MembershipError {
    #[error("{dir} belongs to no cluster yet")]
    Missing { dir: String },
    #[error("{dir} belongs to a node, not to an agent")]
    OfNode { dir: String },
    #[error("{path} is not in the expected format: {source}")]
    Malformed { path: String, source: serde_json::Error },
    #[error("cannot use {path}")]
    Io { path: String, source: io::Error },
    #[error(transparent)]
    Write(#[from] stratavore_certs::Error),
}

impl Gateway {
    /// Those of `nodes` that serve agents.
    pub(crate) fn of_nodes(nodes: &[v1::NodeAddress]) -> Vec<Self> {
        let serving = nodes.iter().filter(|node| !node.quic.is_empty());
        serving.map(|node| Self { id: node.id, quic: node.quic.clone() }).collect()
    }
}

impl Membership {
    /// `None` while the host belongs to no cluster.
    pub(crate) fn find(dir: &DataDir) -> Result<Option<Self>, MembershipError> {
        read_json(&dir.agent_json())
    }

    pub(crate) fn load(dir: &DataDir) -> Result<Self, MembershipError> {
        Self::find(dir)?.ok_or_else(|| {
            let dir_text = dir.root().display().to_string();
            let belongs_to_node = dir.root().join("node.json").exists();
            if belongs_to_node {
                MembershipError::OfNode { dir: dir_text }
            } else {
                MembershipError::Missing { dir: dir_text }
            }
        })
    }

    pub(crate) fn save(&self, dir: &DataDir) -> Result<(), MembershipError> {
        write_json(&dir.agent_json(), self)
    }
}

impl Trust {
    /// The stored bundle, or else [`Self::first`].
    pub(crate) fn load(dir: &DataDir, membership: &Membership) -> Result<Self, MembershipError> {
        let stored = read_json(&dir.trust_json())?;
        Ok(stored.unwrap_or_else(|| Self::first(membership)))
    }

    /// The initial bundle, with the nodes that the join returned. Each host orders them differently, so that hosts spread over the
    /// nodes until a welcome assigns an order.
    pub(crate) fn first(membership: &Membership) -> Self {
        Self { nodes: rendezvous_order(&membership.host_id, &membership.nodes), ..Self::default() }
    }

    /// Returns the bundle with the nodes and keys that a gateway has sent. An empty list keeps the known values.
    pub(crate) fn updated(&self, nodes: &[v1::NodeAddress], trusted: &[v1::TrustedNode]) -> Self {
        let nodes = Gateway::of_nodes(nodes);
        let trusted: Vec<String> =
            trusted.iter().filter_map(|node| spki(&node.spki_sha256)).map(|hash| hash.to_string()).collect();
        Self {
            nodes: if nodes.is_empty() { self.nodes.clone() } else { nodes },
            trusted: if trusted.is_empty() { self.trusted.clone() } else { trusted },
            ..self.clone()
        }
    }

    /// Returns the bundle with the incarnation, nodes and keys of an accepted welcome.
    pub(crate) fn welcomed(&self, welcome: &v1::Welcome) -> Self {
        let nonce = data_encoding::HEXLOWER.encode(&welcome.incarnation_nonce);
        Self { incarnation: welcome.incarnation, nonce, ..self.updated(&welcome.nodes, &welcome.trusted) }
    }

    /// Checks that the welcome is not from a second restore of the same backup, which has the same incarnation number but another nonce
    /// (rule P1).
    ///
    /// # Errors
    /// A message that the node belongs to the other restore.
    pub(crate) fn check_incarnation(&self, welcome: &v1::Welcome) -> Result<(), String> {
        let nonce = data_encoding::HEXLOWER.encode(&welcome.incarnation_nonce);
        if welcome.incarnation != self.incarnation || self.nonce.is_empty() || nonce == self.nonce {
            return Ok(());
        }
        Err(format!(
            "the node belongs to a different incarnation {} from the one this host follows: the same backup was restored \
             twice; stop one of the two, or run `stratavore-agent trust` to change to this one",
            welcome.incarnation
        ))
    }

    pub(crate) fn save(&self, dir: &DataDir) -> Result<(), MembershipError> {
        write_json(&dir.trust_json(), self)
    }

    /// The keys of the trusted nodes; `None` until a gateway has sent them.
    pub(crate) fn keys(&self) -> Option<Vec<SpkiHash>> {
        let keys: Vec<SpkiHash> = self.trusted.iter().filter_map(|text| text.parse().ok()).collect();
        (!keys.is_empty()).then_some(keys)
    }
}

/// Reads the SHA-256 hash of a public key; `None` if the length is wrong.
fn spki(bytes: &[u8]) -> Option<SpkiHash> {
    <[u8; 32]>::try_from(bytes).ok().map(SpkiHash)
}

fn read_json<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<Option<T>, MembershipError> {
    let name = || path.display().to_string();
    match std::fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|source| MembershipError::Malformed { path: name(), source }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(MembershipError::Io { path: name(), source }),
    }
}

fn write_json<T: Serialize>(path: &Path, value: &T) -> Result<(), MembershipError> {
    let text = serde_json::to_vec_pretty(value)
        .map_err(|source| MembershipError::Malformed { path: path.display().to_string(), source })?;
    Ok(files::write_private(path, &text)?)
}

/// Orders the nodes for this host by rendezvous hashing, which spreads hosts evenly and always gives a host the same order.
fn rendezvous_order(host_id: &str, nodes: &[Gateway]) -> Vec<Gateway> {
    let mut order: Vec<Gateway> = nodes.to_vec();
    order.sort_by_key(|node| (std::cmp::Reverse(weight(host_id, node.id)), node.id));
    order
}

fn weight(host_id: &str, node: u64) -> u64 {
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
    fn a_welcome_without_lists_keeps_the_bundle() {
        let old = Trust {
            nodes: vec![Gateway { id: 1, quic: "a:1".into() }],
            trusted: vec![SpkiHash([7; 32]).to_string()],
            ..Trust::default()
        };
        assert_eq!(old.updated(&[], &[]), old);
        let new = old.updated(&[], &[v1::TrustedNode { id: 2, spki_sha256: vec![9; 32].into() }]);
        assert_eq!(new.keys(), Some(vec![SpkiHash([9; 32])]));
    }

    #[test]
    fn p1_an_equal_incarnation_with_another_nonce_is_a_foreign_cluster() {
        let welcome = |incarnation, nonce: u8| v1::Welcome {
            incarnation,
            incarnation_nonce: vec![nonce; 16].into(),
            ..Default::default()
        };
        let followed = Trust::default().welcomed(&welcome(2, 7));
        assert_eq!(followed.check_incarnation(&welcome(2, 7)), Ok(()));
        assert_eq!(followed.check_incarnation(&welcome(3, 8)), Ok(()), "a later one has its own");
        let refused = followed.check_incarnation(&welcome(2, 8)).unwrap_err();
        assert!(refused.contains("restored twice"), "{refused}");
        assert_eq!(
            Trust::default().check_incarnation(&welcome(2, 8)),
            Ok(()),
            "the first incarnation is accepted"
        );
    }

    fn nodes(n: u64) -> Vec<Gateway> {
        (1..=n).map(|id| Gateway { id, quic: format!("127.0.0.1:{id}") }).collect()
    }

    #[test]
    fn hosts_spread_evenly_and_keep_their_node_when_one_is_added() {
        let mut hosts_of = [0_u32; 3];
        for host in 0..3000 {
            let first = rendezvous_order(&format!("host-{host}"), &nodes(3))[0].id;
            hosts_of[usize::try_from(first).unwrap() - 1] += 1;
            // Adding a node moves only the hosts that go to the new one.
            let grown = rendezvous_order(&format!("host-{host}"), &nodes(4))[0].id;
            assert!(grown == first || grown == 4);
        }
        assert!(hosts_of.iter().all(|hosts| (800..1200).contains(hosts)), "{hosts_of:?}");
    }
}
