//! Issues certificates for public keys that are registered in the replicated state. The cluster's CAs and
//! their private keys are part of that state, so any node can issue.
//!
//! The cluster gets a new CA when a node is removed. A peer may know only an older CA, so each node has one
//! certificate from every CA. Hosts and users are admitted by their registered key, so it does not matter
//! which CA signed their certificates.

use std::net::IpAddr;

use stratavore_certs::{Ca, Credentials, KeyPair, PublicKey, Validity};
use stratavore_model::command::RegisterKey;
use stratavore_model::{
    Actor, ClusterRecord, Command, Entry, NodeId, Rejected, Reply, SecretBytes, SpkiHash, query,
};
use stratavore_proto::v1::{self, node_message};
use stratavore_raft::{Handle, ProposeError};

use crate::convert::{self, id};
use crate::link::hub::LinkHandle;

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IssueError {
    #[error("the certificate request cannot be used: {0}")]
    Request(#[source] stratavore_certs::Error),
    #[error(transparent)]
    Refused(#[from] Rejected),
    #[error(transparent)]
    NotCommitted(#[from] ProposeError),
    #[error("the cluster's CA cannot issue: {0}")]
    Ca(#[source] stratavore_certs::Error),
    #[error("this node has no cluster state yet")]
    NoCluster,
    /// This node is out of contact with the leader, so its list of registered keys may be outdated (rule P17
    /// in docs/protocol.md).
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
        names: &[String],
    ) -> Result<Option<Credentials>, IssueError> {
        let (actor, key_hash) = (Actor::Node(node), key.public().hash().0);
        let cluster = self.raft.read(|state| {
            let known = query::admission(state, &key_hash, &actor) == query::Admission::Admitted;
            state.cluster().filter(|_| known).cloned()
        });
        cluster.map(|cluster| node_credentials(&cluster, node, key, names, self.now_s())).transpose()
    }

    /// Issues the first certificate of a node, host or user that is joining. The current CA signs it, because
    /// the join token contains that CA's hash. `key` must already be registered for `actor`.
    ///
    /// # Errors
    /// This node has no contact with the leader or no state yet, or the CA does not work, which is a bug.
    pub(crate) fn issue(
        &self,
        actor: &Actor,
        key: &PublicKey,
        names: &[String],
    ) -> Result<Issued, IssueError> {
        self.certify(actor, key, names, ClusterRecord::present_ca)
    }

    /// Renews the certificate of a host or user. The cluster's first CA signs it, because programs of the
    /// first release know no other CA.
    ///
    /// # Errors
    /// As [`Issuer::issue`].
    pub(crate) fn reissue(&self, actor: &Actor, key: &PublicKey) -> Result<Issued, IssueError> {
        self.certify(actor, key, &[], ClusterRecord::first_ca)
    }

    fn certify(
        &self,
        actor: &Actor,
        key: &PublicKey,
        names: &[String],
        select_ca: fn(&ClusterRecord) -> (&[u8], &SecretBytes),
    ) -> Result<Issued, IssueError> {
        if !self.raft.is_fresh() {
            return Err(IssueError::Stale);
        }
        let cluster = self.raft.read(|state| state.cluster().cloned()).ok_or(IssueError::NoCluster)?;
        let (ca_cert, ca_key) = select_ca(&cluster);
        let identity = convert::identity::identity(cluster.id, actor).ok_or(IssueError::NoCluster)?;
        let ca = Ca::from_parts(ca_cert, ca_key.reveal()).map_err(IssueError::Ca)?;
        let validity = Validity::for_identity(&identity, self.now_s());
        let certificate = ca.issue(key, &identity, names, validity).map_err(IssueError::Ca)?;
        Ok(Issued { certificate_der: certificate.to_vec(), ca_der: ca_cert.to_vec() })
    }

    fn now_s(&self) -> u64 {
        self.raft.leader_time_or(id::now()).0 / 1000
    }

    /// Registers the key in an agent's certificate request, if it is not `current_key`, and then issues a
    /// certificate for it.
    async fn renew(&self, actor: Actor, current_key: SpkiHash, csr_der: &[u8]) -> Result<Issued, IssueError> {
        let key = PublicKey::from_csr(csr_der).map_err(IssueError::Request)?;
        let new_key = key.hash().0;
        if new_key != current_key {
            let command = Command::RegisterKey(RegisterKey { present: current_key, new: new_key });
            let entry = Entry { actor: actor.clone(), request_id: None, at: id::now(), term: None, command };
            self.raft.propose(entry).await?.reply.into_result().map(drop::<Reply>)?;
        }
        // Bring the local state up to date before issuing from it.
        self.raft.linearize().await.map_err(|_| IssueError::Stale)?;
        self.reissue(&actor, &key)
    }

    /// Answers an agent's request for a new certificate. `current_key` is the hash of the key that it connected with.
    pub(crate) async fn answer(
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
    names: &[String],
    now_s: u64,
) -> Result<Credentials, IssueError> {
    let identity =
        convert::identity::identity(cluster.id, &Actor::Node(node)).ok_or(IssueError::NoCluster)?;
    let validity = Validity::for_identity(&identity, now_s);
    let certified = |(certificate, ca_key): (&[u8], &SecretBytes)| {
        let ca = Ca::from_parts(certificate, ca_key.reveal())?;
        let certificate = ca.issue(&key.public(), &identity, names, validity)?;
        Credentials::new(ca.certificate_der(), &certificate, key.copy()?)
    };
    let mut all = cluster.cas().map(|ca| certified(ca).map_err(IssueError::Ca));
    // The current CA comes first.
    let present = all.next().ok_or(IssueError::NoCluster)??;
    Ok(present.with_former(all.collect::<Result<_, _>>()?))
}

/// The DNS names and IP addresses to put into a node's certificate, so that third-party TLS clients can
/// verify its host name.
pub(crate) fn server_names(advertised: &str) -> Vec<String> {
    let mut names = vec![advertised.to_owned()];
    if advertised.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
        names.push("localhost".to_owned());
    }
    names
}
