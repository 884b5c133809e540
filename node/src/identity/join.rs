//! Implements the only call of a node's unauthenticated *join port*. In it, a new node, host or user trades a join token
//! for a certificate. The state machine checks the token and registers the caller's key; this module checks the
//! request's form and issues the certificate. A repeated request with the same key gets an equivalent answer,
//! so a caller can retry after a lost response.

use std::net::IpAddr;
use std::time::Duration;

use stratavore_certs::{PublicKey, Secret};
use stratavore_model::command::Joiner;
use stratavore_model::{Actor, Code, Command, Entry, NodeId, Rejected, Reply, State};
use stratavore_proto::v1::join_service_server::JoinService;
use stratavore_proto::v1::{JoinRequest, JoinResponse};
use stratavore_raft::{Handle, ReadError};
use tonic::{Request, Response, Status};

use crate::address::reachable;
use crate::api::error::ApiError;
use crate::convert::{command, id};
use crate::health::quarantine::Quarantine;
use crate::hosts::welcome;
use crate::link::certificate::{IssueError, Issuer, server_names};
use crate::listen::stream::ConnectionInfo;

/// A request holds only a certificate signing request and a few labels.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// A join needs only one Raft commit and one signature.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a connection to the join port may last. It needs time only for a handshake, one call and the answer.
pub(crate) const CONNECTION_LIFETIME: Duration = Duration::from_secs(15);

/// `JoinService` of one node.
pub(crate) struct Join {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// Signs certificates with the key of the cluster's CA.
    pub(crate) issuer: Issuer,
    /// A quarantined node, whose state differs from the majority's, refuses joins (rule P24 in
    /// docs/protocol.md).
    pub(crate) quarantine: Quarantine,
}

#[tonic::async_trait]
impl JoinService for Join {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let from = request.extensions().get::<ConnectionInfo>().map(|info| info.address);
        let request = request.into_inner();
        let (role, token) = (request.role, request.token_id.clone());
        match self.redeem(request, from.map(|from| from.ip())).await {
            Ok(response) => {
                tracing::info!(token = %token.escape_debug(), id = %response.id, ?from, "joined");
                Ok(Response::new(response))
            }
            Err(error) => {
                tracing::warn!(token = %token.escape_debug(), role, ?from, %error, "join refused");
                Err(error.into())
            }
        }
    }
}

impl Join {
    /// Uses up the token and issues the certificate. `from` is the caller's address.
    async fn redeem(&self, request: JoinRequest, from: Option<IpAddr>) -> Result<JoinResponse, ApiError> {
        self.quarantine.check().map_err(ReadError::Unavailable)?;
        self.check_cluster(&request.cluster_id)?;
        self.check_client_version(&request)?;
        let key = PublicKey::from_csr(&request.csr_der).map_err(|error| {
            Rejected::bad_argument("csr_der", error.to_string(), "join with stratavore-agent or stratavore")
        })?;
        // A secret of the wrong length cannot be right: it gets a hash that matches nothing.
        let secret_sha256 = Secret::from_bytes(&request.secret).map_or([0; 32], |secret| secret.hash());
        let command = command::redeem(request, secret_sha256, key.hash().0)?;
        self.check_reachable(&command, from)?;
        let entry =
            Entry { actor: Actor::Node(self.node), request_id: None, at: id::now(), term: None, command };
        let reply = self.raft.propose(entry).await?.reply.into_result()?;
        // The response is built from this node's state, which must therefore include the entry.
        self.raft.linearize().await?;
        match reply {
            Reply::Redeemed { identity, name } => self.respond(&identity, name, &key),
            other => Err(ApiError::Internal(format!("unexpected reply {other:?}"))),
        }
    }

    /// Checks that a joining node and the existing nodes could reach each other's addresses (rule P21). A
    /// retry passes too, although the node's addresses are then already recorded.
    fn check_reachable(&self, command: &Command, from: Option<IpAddr>) -> Result<(), Rejected> {
        let Command::RedeemToken(redeem) = command else { return Ok(()) };
        let Joiner::Node { addresses, .. } = &redeem.joiner else { return Ok(()) };
        self.raft.read(|state| reachable::check(state, addresses, from))
    }

    /// Checks that the token is for this cluster. `in_token` is a cluster id or a prefix of one.
    fn check_cluster(&self, in_token: &str) -> Result<(), Rejected> {
        let own =
            self.raft.read(|state| state.cluster().map(|cluster| cluster.id.to_string())).unwrap_or_default();
        if in_token.is_empty() || own.starts_with(in_token) {
            return Ok(());
        }
        Err(Rejected::new(
            Code::TokenForeign,
            format!("the token belongs to another cluster, this one is {own}"),
            "join at the address that was printed with the token",
        )
        .field("cluster_id"))
    }

    /// Refuses programs of the first release once the CA has been replaced. Newer ones say in each TLS handshake
    /// which CA they trust (`names_ca`). The old ones cannot, so they would be shown the first CA and trust no node.
    /// This runs before the token is used up.
    fn check_client_version(&self, request: &JoinRequest) -> Result<(), Rejected> {
        if request.names_ca || !self.raft.read(has_changed_ca) {
            return Ok(());
        }
        let message = "this program is too old to join: it can only use the cluster's first CA, which was replaced after \
                       a node was removed";
        let next = "install the version that the nodes run, and join with the same token";
        Err(Rejected::new(Code::VersionTooOld, message, next))
    }

    fn respond(&self, identity: &Actor, name: String, key: &PublicKey) -> Result<JoinResponse, ApiError> {
        let issued = self.issuer.issue(identity, key, &self.host_names(identity))?;
        let (cluster_id, incarnation, nodes, node_keys) = self.raft.read(|state| {
            let cluster = state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
            (cluster, state.incarnation(), welcome::nodes(state), welcome::trusted(state))
        });
        let id = match identity {
            Actor::Host(id) => id.to_string(),
            Actor::Node(id) => id.to_string(),
            Actor::User(name) => name.to_string(),
            Actor::System => return Err(ApiError::Internal("a token made a system identity".to_owned())),
        };
        Ok(JoinResponse {
            id,
            name,
            cluster_id,
            certificate_der: issued.certificate_der.into(),
            ca_der: issued.ca_der.into(),
            nodes,
            incarnation,
            trusted: node_keys,
        })
    }
}

impl Join {
    /// The host names to put into the certificate. Only nodes have any, because only they are servers.
    fn host_names(&self, identity: &Actor) -> Vec<String> {
        let Actor::Node(id) = identity else { return Vec::new() };
        let grpc = self.raft.read(|state| state.node(*id).map(|node| node.addresses.grpc.clone()));
        let host = grpc.as_deref().and_then(|grpc| grpc.rsplit_once(':')).map(|(host, _)| host);
        host.map(|host| server_names(host.trim_matches(['[', ']']))).unwrap_or_default()
    }
}

/// Whether there was another CA before the current one.
pub(crate) fn has_changed_ca(state: &State) -> bool {
    state.cluster().is_some_and(|cluster| !cluster.former_cas.is_empty())
}

impl From<IssueError> for ApiError {
    fn from(error: IssueError) -> Self {
        match error {
            IssueError::Refused(rejected) => rejected.into(),
            IssueError::NotCommitted(error) => error.into(),
            IssueError::Stale => ReadError::Unavailable(error.to_string()).into(),
            IssueError::Request(_) | IssueError::Ca(_) | IssueError::NoCluster => {
                Self::Internal(error.to_string())
            }
        }
    }
}
