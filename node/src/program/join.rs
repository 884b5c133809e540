//! `stratavored join`: prepares the data directory of a new node. It sends a join token to the cluster and gets a certificate in
//! return. When the node first starts, it becomes a Raft learner.
//!
//! The node's private key never leaves this machine. If the cluster's response is lost, the join must be repeated with a token
//! that is already used. The cluster accepts such a token only with the same public key, so the key is saved before the token is
//! sent. `node.json` is written last, because it marks the directory as complete.

use std::path::Path;

use stratavore_certs::{JoinToken, KeyPair, Role};
use stratavore_join::{JoinError, Kind};
use stratavore_model::{ClusterId, NodeAddresses, NodeId};
use stratavore_proto::v1;
use stratavore_settings::format_error_chain;

use crate::address::{self, Advertise};
use crate::config::Config;
use crate::data_dir::{DataDir, NodeFile};
use crate::exit::{Code, Failure};
use crate::identity::first_nodes::TrustedKeys;
use crate::program::init::refuse_port_zero;
use crate::storage;

/// What was asked for on the command line.
#[derive(Debug)]
pub struct Request {
    /// The `HOST:PORT` addresses at which existing nodes accept joins; any one of them is enough.
    pub servers: Vec<String>,
    pub token: JoinToken,
    /// The address at which others reach the new node.
    pub advertise: Advertise,
}

/// The result of `join`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    pub cluster_id: String,
    pub node_id: u64,
}

/// Joins the cluster that issued the token, and fills the empty `data_dir`.
///
/// # Errors
/// [`Code::Permission`] for a token that is not accepted, [`Code::Conflict`] for a directory in use, [`Code::Unreachable`] when
/// no server answers.
pub async fn join(data_dir: &Path, request: Request, config: &Config) -> Result<Joined, Failure> {
    let Request { servers, token, advertise } = request;
    if token.role() != Role::Node {
        return Err(Failure::from_message(
            Code::Usage,
            format!("cannot join as a node: this token is for a {}", token.role().as_str()),
            "create one with `stratavore token create --role node`",
        ));
    }
    // A new node has no ports saved in its data directory yet.
    let saved_ports = None;
    let ports = address::choose_ports(config, advertise.port, saved_ports);
    refuse_port_zero(ports)?;
    let dir = DataDir::create_joining(data_dir)?;
    let pki_dir = dir.path().join("pki");
    let key = stratavore_certs::files::create_private_dir(&pki_dir)
        .map_err(|error| Failure::generic(&format!("cannot make {}", pki_dir.display()), &error))
        .and_then(|()| {
            KeyPair::load_or_generate(&pki_dir.join("node.key"))
                .map_err(|error| Failure::generic("cannot load or create this node's key", &error))
        })?;
    let NodeAddresses { grpc, quic, raft, join } = address::advertised_addresses(&advertise.host, ports);
    let join_request = v1::JoinRequest {
        // The node has no id yet; the cluster assigns one in its response.
        node: Some(v1::NodeAddress { id: 0, grpc, quic, raft, join }),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        max_version: stratavore_model::NEWEST_CLUSTER_VERSION,
        ..stratavore_join::request(&token, &key).map_err(to_failure)?
    };
    let response = stratavore_join::redeem(&servers, &token, &join_request).await.map_err(to_failure)?;
    let credentials = stratavore_join::credentials(&token, key, &response).map_err(to_failure)?;
    let (Ok(cluster), Ok(node)) = (response.cluster_id.parse::<ClusterId>(), response.id.parse().map(NodeId))
    else {
        return Err(to_failure(JoinError::Unusable("it names no cluster or no node id".to_owned())));
    };
    dir.save_credentials(&credentials)?;
    // Save the public keys of the existing nodes, so that this node can admit its peers before it has the replicated state.
    TrustedKeys::from_join_response(&response.trusted).save(dir.path())?;
    stratavore_raft::prepare_learner(dir.path(), node, cluster)
        .map_err(|error| storage::open_failure(&error))?;
    // This writes `node.json`. The file has a field for a nonce, a random value that distinguishes two clusters restored from the
    // same backup. A joining node leaves that field empty.
    let nonce: &[u8] = &[];
    dir.finish_join(&NodeFile::new(cluster, node, nonce, advertise.host, ports))?;
    Ok(Joined { cluster_id: cluster.to_string(), node_id: node.0 })
}

fn to_failure(error: JoinError) -> Failure {
    let code = match error {
        JoinError::Setup(_) | JoinError::Unusable(_) => Code::Generic,
        JoinError::Refused { kind: Kind::Argument, .. } => Code::Usage,
        JoinError::Refused { kind: Kind::Permission, .. } | JoinError::OtherCluster(_) => Code::Permission,
        JoinError::Refused { kind: Kind::Conflict, .. } => Code::Conflict,
        JoinError::Unanswered(_) => Code::Unreachable,
    };
    Failure::from_message(code, format_error_chain(&error), error.next_step())
}
