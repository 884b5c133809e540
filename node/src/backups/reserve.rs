//! Reserves the identity that a backup gives to its restored node, for scheduled backups and for `cluster snapshot`.

use std::time::Duration;

use stratavore_certs::KeyPair;
use stratavore_model::command::ReserveNode;
use stratavore_model::{Actor, Command, Entry, Reply, SecretBytes};
use stratavore_raft::{Handle, ReservedNode};

use crate::convert::id;
use crate::error::ApiError;

/// The time that host agents need to receive and save the public key that [`reserve_node`] registers. All nodes could be lost
/// right after a backup, and could then no longer deliver that key. So a backup is reported as complete only after this time.
pub(crate) const KEY_PROPAGATION_TIME: Duration = Duration::from_secs(1);

/// Restoring this backup will create a new node. This function prepares that node's identity: it generates a key pair and
/// registers the public key now, so that host agents will already trust the new node (rule P18 in docs/internals/protocol.md).
pub(crate) async fn reserve_node(
    raft: &Handle,
    actor: Actor,
    metrics_port: Option<u16>,
) -> Result<ReservedNode, ApiError> {
    let key = KeyPair::generate().map_err(|error| ApiError::Backup(error.to_string()))?;
    // `spki` is the hash of the public key (its SubjectPublicKeyInfo).
    let command = Command::ReserveNode(ReserveNode { spki: key.public().hash().0 });
    let entry = Entry { actor, request_id: None, at: id::now(), term: None, command };
    match raft.propose(entry).await?.reply {
        Reply::Node(node) => {
            Ok(ReservedNode { node, key: SecretBytes::new(key.pkcs8_der().to_vec()), metrics_port })
        }
        Reply::Rejected(rejected) => Err(rejected.into()),
        other => Err(ApiError::Backup(format!("unexpected reply {other:?}"))),
    }
}
