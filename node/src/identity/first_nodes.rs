//! Reads and writes `trust.json`, which lists the public keys of the first nodes that this node knew: those that were in the
//! cluster when it joined. A new node uses the list to authenticate its peers until it has received the replicated state, which
//! has the current keys.

use std::path::Path;

use serde::{Deserialize, Serialize};
use stratavore_proto::v1;

use crate::exit::{Code, Failure};

const FILE: &str = "trust.json";

/// The public key of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TrustedKey {
    node: u64,
    /// The SHA-256 hash of the node's public key (its SubjectPublicKeyInfo), in hexadecimal.
    spki_sha256: String,
}

/// The node keys from the join response. The list is empty on the node that created the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrustedKeys {
    keys: Vec<TrustedKey>,
}

impl TrustedKeys {
    /// Builds the list from the join response.
    pub(crate) fn from_join_response(trusted: &[v1::TrustedNode]) -> Self {
        let to_key = |node: &v1::TrustedNode| TrustedKey {
            node: node.id,
            spki_sha256: data_encoding::HEXLOWER.encode(&node.spki_sha256),
        };
        Self { keys: trusted.iter().map(to_key).collect() }
    }

    /// Whether the list says that `node` has a key whose hash is `key_hash`.
    pub(crate) fn contains(&self, node: u64, key_hash: &[u8; 32]) -> bool {
        let hex = data_encoding::HEXLOWER.encode(key_hash);
        self.keys.iter().any(|key| key.node == node && key.spki_sha256 == hex)
    }

    /// The highest node id in the list, or 0 if it is empty. Ids increase and are never reused, so a node with a higher id joined
    /// after the list was made.
    pub(crate) fn highest_node_id(&self) -> u64 {
        self.keys.iter().map(|key| key.node).max().unwrap_or(0)
    }

    /// Writes the list to `trust.json` in `data_dir`.
    pub(crate) fn save(&self, data_dir: &Path) -> Result<(), Failure> {
        let path = data_dir.join(FILE);
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| Failure::generic("cannot write trust.json", &error))?;
        stratavore_certs::files::write_public(&path, &text)
            .map_err(|error| Failure::generic(&format!("cannot write {}", path.display()), &error))
    }

    /// Reads the list. Returns an empty list if the file is missing, as it is on the node that created the cluster.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or with [`Code::Corrupt`] if it cannot be parsed.
    pub(crate) fn load(data_dir: &Path) -> Result<Self, Failure> {
        let path = data_dir.join(FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(Failure::generic(&format!("cannot read {}", path.display()), &error)),
        };
        serde_json::from_str(&text).map_err(|error| {
            Failure::from_message(
                Code::Corrupt,
                format!("{} cannot be read: {error}", path.display()),
                "restore this file from a copy, or join again with an empty directory",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_list_loads_again_and_contains_only_the_saved_keys() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(TrustedKeys::load(dir.path()).unwrap(), TrustedKeys::default());
        let nodes = [v1::TrustedNode { id: 3, spki_sha256: vec![7; 32].into() }];
        TrustedKeys::from_join_response(&nodes).save(dir.path()).unwrap();
        let keys = TrustedKeys::load(dir.path()).unwrap();
        assert!(keys.contains(3, &[7; 32]));
        assert!(!keys.contains(3, &[8; 32]) && !keys.contains(4, &[7; 32]));
        assert_eq!(keys.highest_node_id(), 3);
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        assert_eq!(TrustedKeys::load(dir.path()).unwrap_err().code, Code::Corrupt);
    }
}
