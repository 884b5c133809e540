//! Implements the join call, in which a new node, host or user trades a join token for a certificate. It is the only call on a
//! node's *join port*, which requires no client certificate. The replicated state machine checks the token and registers the
//! caller's public key. This module validates the request and issues the certificate. A repeated request with the same key gets
//! an equivalent answer, so a caller can retry after a lost response.

use std::net::IpAddr;
use std::time::Duration;

use stratavore_certs::{PublicKey, Secret};
use stratavore_model::command::{AdvanceOrder, Joiner};
use stratavore_model::{Actor, Code, Command, Entry, NodeId, Rejected, Reply};
use stratavore_proto::v1::join_service_server::JoinService;
use stratavore_proto::v1::{JoinRequest, JoinResponse};
use stratavore_raft::{Handle, ReadError};
use tonic::{Request, Response, Status};

use crate::address::reachable;
use crate::convert::{command, id};
use crate::error::ApiError;
use crate::gate::{Gate, Shut};
use crate::health::quarantine::Quarantine;
use crate::hosts::welcome;
use crate::identity::issuer::{IssueError, Issuer, server_names};
use crate::listen::stream::ConnectionInfo;

/// The size limit of a join request. It is small, because a request holds little more than a certificate signing request.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The time limit of a join call. It is short, because a join needs only one Raft commit and one signature.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest time that a connection to the join port stays open. This is enough for the TLS handshake and one call.
pub(crate) const CONNECTION_LIFETIME: Duration = Duration::from_secs(15);

/// Implements the gRPC service `JoinService` on one node.
pub(crate) struct JoinHandler {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// Signs certificates with the key of the cluster's CA.
    pub(crate) issuer: Issuer,
    /// Says whether this node is quarantined because its replicated state differs from the majority's. If so, it refuses joins
    /// (rule P24 in docs/internals/protocol.md).
    pub(crate) quarantine: Quarantine,
    pub(crate) gate: Gate,
}

#[tonic::async_trait]
impl JoinService for JoinHandler {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let peer = request.extensions().get::<ConnectionInfo>().map(|info| info.address);
        let request = request.into_inner();
        let (role, token) = (request.role, request.token_id.clone());
        let from = peer.map(tracing::field::display);
        match self.redeem(request, peer.map(|peer| peer.ip())).await {
            Ok(response) => {
                tracing::info!(token = %token.escape_debug(), id = %response.id, from, "joined");
                Ok(Response::new(response))
            }
            Err(error) => {
                tracing::warn!(token = %token.escape_debug(), role, from, %error, "join refused");
                Err(error.into())
            }
        }
    }
}

impl JoinHandler {
    /// Uses up the join token and issues the certificate.
    async fn redeem(
        &self,
        request: JoinRequest,
        caller_ip: Option<IpAddr>,
    ) -> Result<JoinResponse, ApiError> {
        self.quarantine.check_can_serve().map_err(ReadError::Unavailable)?;
        self.check_cluster(&request.cluster_id)?;
        let key = PublicKey::from_csr(&request.csr_der).map_err(|error| {
            Rejected::bad_argument(
                "csr_der",
                error.to_string(),
                "use the program `stratavore-agent` or `stratavore` to join",
            )
        })?;
        // A secret of the wrong length gets an all-zero hash, which matches no token.
        let secret_sha256 = Secret::from_bytes(&request.secret).map_or([0; 32], |secret| secret.hash());
        let command = command::redeem_token(request, secret_sha256, key.hash().0)?;
        self.check_gate(&command)?;
        self.check_reachable(&command, caller_ip)?;
        let token = if let Command::RedeemToken(redeem) = &command { Some(redeem.token) } else { None };
        let entry = |command| Entry {
            actor: Actor::Node(self.node),
            request_id: None,
            at: id::now(),
            term: None,
            command,
        };
        let outcome = self.raft.propose(entry(command)).await?.reply.into_result();
        // A pool's machine that cannot join still costs money, so the cluster must hear of it.
        if let Err(refusal) = &outcome
            && let Some(stray) =
                self.raft.read(|state| AdvanceOrder::for_refused_join(state, token?, refusal.code))
            && let Err(error) = self.raft.propose(entry(Command::AdvanceOrder(stray))).await
        {
            tracing::warn!(%error, "a pool's stray machine could not be recorded");
        }
        let reply = outcome?;
        // The response is built from this node's state, so wait until this node has applied the entry.
        self.raft.linearize().await?;
        match reply {
            Reply::Redeemed { identity, name } => self.build_response(&identity, name, &key),
            other => Err(ApiError::Internal(format!("unexpected reply {other:?}"))),
        }
    }

    fn check_gate(&self, command: &Command) -> Result<(), Shut> {
        let Command::RedeemToken(redeem) = command else { return Ok(()) };
        match redeem.joiner {
            // It would not have the gate's file.
            Joiner::Node { .. } => self.gate.permit().map(drop),
            Joiner::User { .. } => Ok(()),
            _ => self.gate.admit_host(),
        }
    }

    /// Checks that a joining node and the existing nodes could reach each other's addresses (rule P21). The check also passes for
    /// a retried join, where the joining node is already one of the existing nodes.
    fn check_reachable(&self, command: &Command, caller_ip: Option<IpAddr>) -> Result<(), Rejected> {
        let Command::RedeemToken(redeem) = command else { return Ok(()) };
        let Joiner::Node { addresses, .. } = &redeem.joiner else { return Ok(()) };
        self.raft.read(|state| reachable::check_joining_node(state, addresses, caller_ip))
    }

    /// Checks that the token is for this cluster. `id_in_token` is a cluster id or a prefix of one, and can be empty.
    fn check_cluster(&self, id_in_token: &str) -> Result<(), Rejected> {
        let cluster_id =
            self.raft.read(|state| state.cluster().map(|cluster| cluster.id.to_string())).unwrap_or_default();
        if id_in_token.is_empty() || cluster_id.starts_with(id_in_token) {
            return Ok(());
        }
        Err(Rejected::new(
            Code::TokenOfOtherCluster,
            format!("the token belongs to another cluster; this cluster's id is {cluster_id}"),
            "join at the address that was printed with the token",
        )
        .with_field("cluster_id"))
    }

    fn build_response(
        &self,
        identity: &Actor,
        name: String,
        key: &PublicKey,
    ) -> Result<JoinResponse, ApiError> {
        // This is the caller's first certificate, as opposed to a renewal.
        let issued = self.issuer.issue_first(identity, key, &self.certificate_names(identity))?;
        // `node_keys` are the hashes of the nodes' public keys. A host trusts only nodes that have one of these keys.
        let (cluster_id, incarnation, nodes, node_keys) = self.raft.read(|state| {
            let cluster = state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default();
            (cluster, state.incarnation(), welcome::node_addresses(state), welcome::trusted_node_keys(state))
        });
        let id = match identity {
            Actor::Host(id) => id.to_string(),
            Actor::Node(id) => id.to_string(),
            Actor::User(name) => name.to_string(),
            Actor::System => {
                return Err(ApiError::Internal(
                    "the join token was redeemed for the system identity, which cannot join".to_owned(),
                ));
            }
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

impl JoinHandler {
    /// The DNS names and IP addresses to put into the certificate. Only nodes get such names, because only nodes are TLS servers.
    fn certificate_names(&self, identity: &Actor) -> Vec<String> {
        let Actor::Node(id) = identity else { return Vec::new() };
        let grpc_address = self.raft.read(|state| state.node(*id).map(|node| node.addresses.grpc.clone()));
        let host = grpc_address
            .as_deref()
            .and_then(|grpc_address| grpc_address.rsplit_once(':'))
            .map(|(host, _)| host);
        host.map(|host| server_names(host.trim_matches(['[', ']']))).unwrap_or_default()
    }
}

impl From<IssueError> for ApiError {
    fn from(error: IssueError) -> Self {
        match error {
            IssueError::Refused(rejected) => rejected.into(),
            IssueError::NotCommitted(error) => error.into(),
            // This node has lost contact with the leader.
            IssueError::Stale => ReadError::Unavailable(error.to_string()).into(),
            IssueError::Request(_) | IssueError::Ca(_) | IssueError::NoCluster => {
                Self::Internal(error.to_string())
            }
        }
    }
}
