//! Renews this node's own certificates when two thirds of their lifetime have passed, or when the cluster has a new certificate
//! authority (CA). A peer might know only a former CA, so the node has one certificate from the current CA and one from each
//! former CA. A renewal keeps the node's key. The node issues the certificates itself, stores them, and passes them to its
//! listeners, which use them for new connections.
//!
//! The replicated state holds the private keys of all these CAs, so a renewal needs no other node. Therefore a cluster can still
//! start after it was down for longer than a certificate's lifetime.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use stratavore_certs::tls;
use stratavore_certs::{Credentials, Validity};
use stratavore_model::{NodeId, State};
use stratavore_raft::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::changes;
use crate::convert::id;
use crate::data_dir::NodeFile;
use crate::exit::Failure;
use crate::identity::admission::{NodeRegistry, Registry};
use crate::identity::issuer::{Issuer, server_names};

/// How often to check whether a renewal is due. Certificates last for days, but a machine's clock might jump by years when it is
/// corrected just after boot, and the certificates then become invalid at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The TLS configurations of all ports. Each is in a watch channel, so that its listener sees a renewal.
#[derive(Clone)]
pub(crate) struct TlsPorts {
    grpc: watch::Sender<Arc<ServerConfig>>,
    raft: watch::Sender<Arc<ServerConfig>>,
    quic: watch::Sender<Arc<ServerConfig>>,
    /// For the port on which new machines and users join the cluster.
    join: watch::Sender<Arc<ServerConfig>>,
    /// This node's key and certificates.
    credentials: watch::Sender<Arc<Credentials>>,
    /// Decides which client keys are accepted.
    registry: Arc<Registry>,
}

/// One configuration per port.
struct Configs {
    grpc: Arc<ServerConfig>,
    raft: Arc<ServerConfig>,
    quic: Arc<ServerConfig>,
    join: Arc<ServerConfig>,
}

impl Configs {
    fn new(credentials: &Credentials, registry: &Arc<Registry>) -> Result<Self, stratavore_certs::Error> {
        Ok(Self {
            grpc: tls::grpc_server(credentials, registry.clone())?,
            // `NodeRegistry` narrows the registry, so that the Raft port accepts only the keys of nodes.
            raft: tls::raft_server(credentials, Arc::new(NodeRegistry(registry.clone())))?,
            quic: tls::quic_server(credentials, registry.clone())?,
            join: tls::join_server(credentials)?,
        })
    }
}

impl TlsPorts {
    /// # Errors
    /// Fails if no TLS configuration can be built from the credentials.
    pub(crate) fn new(credentials: &Arc<Credentials>, registry: Arc<Registry>) -> Result<Self, Failure> {
        let configs = Configs::new(credentials, &registry)
            .map_err(|error| Failure::generic("cannot use the node's certificate", &error))?;
        let Configs { grpc, raft, quic, join } = configs;
        Ok(Self {
            grpc: watch::Sender::new(grpc),
            raft: watch::Sender::new(raft),
            quic: watch::Sender::new(quic),
            join: watch::Sender::new(join),
            credentials: watch::Sender::new(credentials.clone()),
            registry,
        })
    }

    pub(crate) fn grpc(&self) -> watch::Receiver<Arc<ServerConfig>> {
        self.grpc.subscribe()
    }

    pub(crate) fn raft(&self) -> watch::Receiver<Arc<ServerConfig>> {
        self.raft.subscribe()
    }

    pub(crate) fn quic(&self) -> watch::Receiver<Arc<ServerConfig>> {
        self.quic.subscribe()
    }

    pub(crate) fn join(&self) -> watch::Receiver<Arc<ServerConfig>> {
        self.join.subscribe()
    }

    /// The key and certificates that this node presents when it connects to other nodes.
    pub(crate) fn credentials(&self) -> watch::Receiver<Arc<Credentials>> {
        self.credentials.subscribe()
    }

    fn install_credentials(&self, credentials: &Arc<Credentials>) -> Result<(), stratavore_certs::Error> {
        let configs = Configs::new(credentials, &self.registry)?;
        self.grpc.send_replace(configs.grpc);
        self.raft.send_replace(configs.raft);
        self.quic.send_replace(configs.quic);
        self.join.send_replace(configs.join);
        self.credentials.send_replace(credentials.clone());
        Ok(())
    }
}

/// The task that renews the certificates.
pub(crate) struct CertificateRenewer {
    node: NodeId,
    /// The host name or address under which others reach this node.
    advertised_host: String,
    /// The directory of the key and the certificates.
    pki_dir: PathBuf,
    raft: Handle,
    ports: TlsPorts,
}

impl CertificateRenewer {
    /// Creates the task, and renews the certificates immediately if they are due, before they are presented to any peer.
    pub(crate) fn new(node: &NodeFile, data_dir: &Path, raft: Handle, ports: TlsPorts) -> Self {
        let (advertised_host, pki_dir) = (node.advertise.clone(), data_dir.join("pki"));
        let task = Self { node: NodeId(node.node_id), advertised_host, pki_dir, raft, ports };
        task.renew_if_due();
        task
    }

    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut applied_index = self.raft.subscribe_to_applied_index();
        loop {
            // Also check after each change of the replicated state, which might have added a CA.
            tokio::select! {
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
                is_running = changes::wait_for_change(&mut applied_index, &stop) => if !is_running { return Ok(()) },
            }
            self.renew_if_due();
        }
    }

    fn renew_if_due(&self) {
        let current = self.ports.credentials.borrow().clone();
        // `leader_time_or` works on every node, not only on the leader. It returns this node's wall clock time, or the median of
        // the Raft voters' clocks if the wall clock is far off (see `health::clock`). Early in startup, it returns its argument,
        // the plain wall clock time.
        let now_s = self.raft.leader_time_or(id::now()).0 / 1000;
        // A certificate that was issued while the clock was ahead might not be valid yet. Renew it too, because browsers and
        // other TLS clients refuse it.
        let is_due = |validity: Validity| validity.renewal_due(now_s) || now_s < validity.not_before_unix_s;
        if self.raft.read(|state| has_same_cas(state, &current)) && !current.validity().is_ok_and(is_due) {
            return;
        }
        match self.renew(&current) {
            Ok(true) => tracing::info!("this node's certificates were renewed"),
            // This node has not received the replicated state yet, or was removed from the cluster. A removal is handled
            // elsewhere.
            Ok(false) => {}
            Err(error) => tracing::error!(%error, "this node's certificates were not renewed"),
        }
    }

    /// Issues, stores and installs new certificates. Returns false if this node's public key is not registered in
    /// its copy of the replicated state.
    fn renew(&self, current: &Credentials) -> Result<bool, Failure> {
        let to_failure = |error: &(dyn std::error::Error + 'static)| Failure::generic("cannot renew", error);
        let names = server_names(&self.advertised_host);
        let issuer = Issuer::new(self.raft.clone());
        let issued = issuer.issue_to_self(self.node, current.key(), &names).map_err(|e| to_failure(&e))?;
        let Some(renewed) = issued else { return Ok(false) };
        renewed.save(&self.pki_dir, "node").map_err(|e| to_failure(&e))?;
        self.ports.install_credentials(&Arc::new(renewed)).map_err(|e| to_failure(&e))?;
        Ok(true)
    }
}

/// Whether `credentials` has a certificate from every CA in the replicated state, and from no other CA.
fn has_same_cas(state: &State, credentials: &Credentials) -> bool {
    state
        .cluster()
        .is_none_or(|cluster| cluster.all_cas().map(|(ca, _)| ca).eq(credentials.cas().map(|ca| &**ca)))
}
