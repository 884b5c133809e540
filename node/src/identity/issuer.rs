//! Issues certificates for public keys that are registered in the replicated state. The cluster's certificate authorities (CAs)
//! and their private keys are part of that state, so any node can issue certificates.
//!
//! The cluster gets a new CA when a node is removed, because the removed node still has the old CA's private key.
//!
//! Whoever connects to a node might know only an older CA, so each node has one certificate from every CA. A host or user needs
//! only one certificate, from any of the CAs, because nodes recognise hosts and users by their registered public keys.

use std::net::IpAddr;

use stratavore_certs::{Ca, Credentials, KeyPair, PublicKey, Validity};
use stratavore_model::command::RegisterKey;
use stratavore_model::state::query;
use stratavore_model::{
    Actor, ClusterRecord, Command, Entry, NodeId, Rejected, Reply, SecretBytes, SpkiHash,
};
use stratavore_proto::v1::{self, node_message};
use stratavore_raft::{Handle, ProposeError};

use crate::convert::{self, id};
use crate::hub::LinkHandle;

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IssueError {
    #[error("the certificate request cannot be used: {0}")]
    Request(#[source] stratavore_certs::Error),
    #[error(transparent)]
    Refused(#[from] Rejected),
    #[error(transparent)]
    NotCommitted(#[from] ProposeError),
    #[error("the cluster's CA cannot issue a certificate: {0}")]
    Ca(#[source] stratavore_certs::Error),
    #[error("this node has no cluster state yet")]
    NoCluster,
    /// This node is out of contact with the leader, so its list of registered keys might be outdated (rule P17
    /// in docs/internals/protocol.md).
    #[error("this node has lost touch with the rest of the cluster")]
    Stale,
}

/// A certificate and the CA it chains to, in DER.
pub(crate) struct Issued {
    pub(crate) certificate_der: Vec<u8>,
    pub(crate) ca_der: Vec<u8>,
}

/// Issues certificates with the CAs in this node's applied state.
#[derive(Clone)]
pub(crate) struct Issuer {
    raft: Handle,
}

impl Issuer {
    pub(crate) fn new(raft: Handle) -> Self {
        Self { raft }
    }

    /// Issues this node's own certificates without asking another node. Returns `None` if the local state
    /// does not have `key` registered for `node`.
    ///
    /// # Errors
    /// A CA in the state does not work, which is a bug.
    pub(crate) fn issue_to_self(
        &self,
        node: NodeId,
        key: &KeyPair,
        alt_names: &[String],
    ) -> Result<Option<Credentials>, IssueError> {
        let (actor, key_hash) = (Actor::Node(node), key.public().hash().0);
        let cluster = self.raft.read(|state| {
            let is_registered =
                query::check_admission(state, &key_hash, &actor) == query::Admission::Admitted;
            state.cluster().filter(|_| is_registered).cloned()
        });
        cluster
            .map(|cluster| node_credentials(&cluster, node, key, alt_names, self.now_unix_seconds()))
            .transpose()
    }

    /// Issues the first certificate of a node, host or user that is joining. The joiner's token holds a hash that identifies the
    /// current CA, and the joiner accepts no other CA, so the current CA signs. `key` must already be registered for `actor`.
    ///
    /// # Errors
    /// Fails if this node has no contact with the leader, or has no state yet. Also fails if the CA does not work, which would be
    /// a bug.
    pub(crate) fn issue_first(
        &self,
        actor: &Actor,
        key: &PublicKey,
        alt_names: &[String],
    ) -> Result<Issued, IssueError> {
        self.issue_with_ca(actor, key, alt_names, ClusterRecord::current_ca)
    }

    /// Issues another certificate to a host or user that has already joined. The cluster's first CA signs it.
    ///
    /// # Errors
    /// As [`Issuer::issue_first`].
    pub(crate) fn reissue(&self, actor: &Actor, key: &PublicKey) -> Result<Issued, IssueError> {
        self.issue_with_ca(actor, key, &[], ClusterRecord::first_ca)
    }

    fn issue_with_ca(
        &self,
        actor: &Actor,
        key: &PublicKey,
        alt_names: &[String],
        select_ca: fn(&ClusterRecord) -> (&[u8], &SecretBytes),
    ) -> Result<Issued, IssueError> {
        if !self.raft.is_fresh() {
            return Err(IssueError::Stale);
        }
        let cluster = self.raft.read(|state| state.cluster().cloned()).ok_or(IssueError::NoCluster)?;
        let (ca_cert, ca_key) = select_ca(&cluster);
        let identity = convert::identity::from_actor(cluster.id, actor).ok_or(IssueError::NoCluster)?;
        let ca = Ca::from_parts(ca_cert, ca_key.reveal()).map_err(IssueError::Ca)?;
        let validity = Validity::for_identity(&identity, self.now_unix_seconds());
        let certificate = ca.issue(key, &identity, alt_names, validity).map_err(IssueError::Ca)?;
        Ok(Issued { certificate_der: certificate.to_vec(), ca_der: ca_cert.to_vec() })
    }

    /// Returns this node's wall clock time (`id::now`), or the median of the Raft voters' clocks if the wall clock is far from that
    /// median (see `health::clock`). Early in startup, it always returns the wall clock time.
    fn now_unix_seconds(&self) -> u64 {
        self.raft.leader_time_or(id::now()).0 / 1000
    }

    /// Issues a certificate for the public key in a host agent's certificate signing request. If that key is not `current_key`,
    /// it is registered first.
    async fn renew(&self, actor: Actor, current_key: SpkiHash, csr_der: &[u8]) -> Result<Issued, IssueError> {
        let key = PublicKey::from_csr(csr_der).map_err(IssueError::Request)?;
        let new_key = key.hash().0;
        if new_key != current_key {
            let command = Command::RegisterKey(RegisterKey { current: current_key, new: new_key });
            let entry = Entry { actor: actor.clone(), request_id: None, at: id::now(), term: None, command };
            self.raft.propose(entry).await?.reply.into_result().map(drop::<Reply>)?;
        }
        // Bring the local state up to date before issuing from it.
        self.raft.linearize().await.map_err(|_| IssueError::Stale)?;
        self.reissue(&actor, &key)
    }

    /// Answers a host agent's request for a new certificate. `link` is the agent's connection, and `current_key` is the hash of
    /// the public key with which the agent connected.
    pub(crate) async fn answer_certificate_request(
        &self,
        link: &LinkHandle,
        current_key: SpkiHash,
        request: v1::CertificateRequest,
    ) {
        let host = link.host();
        let response = match self.renew(Actor::Host(host), current_key, &request.csr_der).await {
            Ok(issued) => v1::CertificateResponse {
                certificate_der: issued.certificate_der.into(),
                ca_der: issued.ca_der.into(),
                error: String::new(),
            },
            Err(error) => {
                tracing::warn!(%host, %error, "certificate not renewed");
                v1::CertificateResponse { error: error.to_string(), ..Default::default() }
            }
        };
        link.send(node_message::Message::Certificate(response));
    }
}

/// Builds the credentials that `node` presents: its key, with a certificate from every CA that the cluster
/// has had.
///
/// # Errors
/// A CA does not work, which is a bug.
pub(crate) fn node_credentials(
    cluster: &ClusterRecord,
    node: NodeId,
    key: &KeyPair,
    alt_names: &[String],
    now_unix_seconds: u64,
) -> Result<Credentials, IssueError> {
    let identity =
        convert::identity::from_actor(cluster.id, &Actor::Node(node)).ok_or(IssueError::NoCluster)?;
    let validity = Validity::for_identity(&identity, now_unix_seconds);
    let credentials_from = |(ca_cert, ca_key): (&[u8], &SecretBytes)| {
        let ca = Ca::from_parts(ca_cert, ca_key.reveal())?;
        let certificate = ca.issue(&key.public(), &identity, alt_names, validity)?;
        Credentials::new(ca.certificate_der(), &certificate, key.copy()?)
    };
    let mut per_ca = cluster.all_cas().map(|ca| credentials_from(ca).map_err(IssueError::Ca));
    // The current CA comes first.
    let current = per_ca.next().ok_or(IssueError::NoCluster)??;
    Ok(current.with_former(per_ca.collect::<Result<_, _>>()?))
}

/// The subject alternative names (DNS names and IP addresses) to put into a node's certificate, so that third-party TLS clients
/// can verify its host name. `advertised` is the name or IP address at which others reach the node.
pub(crate) fn server_names(advertised: &str) -> Vec<String> {
    let mut alt_names = vec![advertised.to_owned()];
    if advertised.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
        alt_names.push("localhost".to_owned());
    }
    alt_names
}
