//! Renews this node's own certificates when two thirds of their lifetime have passed or the cluster's CA has
//! changed. The replicated state holds the private keys of the current and all former CAs. The node has each
//! of them certify its existing key, stores the certificates, and passes them to its listeners for new connections.
//!
//! This needs no other node, so a cluster that was down for longer than a certificate's lifetime can still
//! start.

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
use crate::identity::admission::{NodeRegistry, Registry};
use crate::link::certificate::{Issuer, server_names};
use crate::program::data_dir::NodeFile;
use crate::program::exit::Failure;

/// Certificates last for days, but the check is frequent because a machine's clock may be corrected by years
/// just after boot.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The TLS configurations of all ports. Each is in a watch channel, so that its listener sees a renewal.
#[derive(Clone)]
pub(crate) struct TlsPorts {
    grpc: watch::Sender<Arc<ServerConfig>>,
    raft: watch::Sender<Arc<ServerConfig>>,
    quic: watch::Sender<Arc<ServerConfig>>,
    join: watch::Sender<Arc<ServerConfig>>,
    /// This node's key and certificates.
    own: watch::Sender<Arc<Credentials>>,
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
    fn of(own: &Credentials, registry: &Arc<Registry>) -> Result<Self, stratavore_certs::Error> {
        Ok(Self {
            grpc: tls::grpc_server(own, registry.clone())?,
            raft: tls::raft_server(own, Arc::new(NodeRegistry(registry.clone())))?,
            quic: tls::quic_server(own, registry.clone())?,
            join: tls::join_server(own)?,
        })
    }
}

impl TlsPorts {
    /// # Errors
    /// The credentials cannot be used.
    pub(crate) fn new(own: &Arc<Credentials>, registry: Arc<Registry>) -> Result<Self, Failure> {
        let configs = Configs::of(own, &registry)
            .map_err(|error| Failure::generic("cannot use the node's certificate", &error))?;
        let Configs { grpc, raft, quic, join } = configs;
        Ok(Self {
            grpc: watch::Sender::new(grpc),
            raft: watch::Sender::new(raft),
            quic: watch::Sender::new(quic),
            join: watch::Sender::new(join),
            own: watch::Sender::new(own.clone()),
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

    /// The certificate to dial with.
    pub(crate) fn own(&self) -> watch::Receiver<Arc<Credentials>> {
        self.own.subscribe()
    }

    fn replace(&self, own: &Arc<Credentials>) -> Result<(), stratavore_certs::Error> {
        let configs = Configs::of(own, &self.registry)?;
        self.grpc.send_replace(configs.grpc);
        self.raft.send_replace(configs.raft);
        self.quic.send_replace(configs.quic);
        self.join.send_replace(configs.join);
        self.own.send_replace(own.clone());
        Ok(())
    }
}

/// The task that renews the certificates.
pub(crate) struct OwnCertificate {
    node: NodeId,
    /// The host name or address under which others reach this node.
    advertised: String,
    /// The directory of the key and the certificates.
    pki: PathBuf,
    raft: Handle,
    ports: TlsPorts,
}

impl OwnCertificate {
    /// Creates the task, and renews the certificates immediately if they are due, before they are presented to any peer.
    pub(crate) fn begin(node: &NodeFile, data_dir: &Path, raft: Handle, ports: TlsPorts) -> Self {
        let (advertised, pki) = (node.advertise.clone(), data_dir.join("pki"));
        let task = Self { node: NodeId(node.node_id), advertised, pki, raft, ports };
        task.renew_if_due();
        task
    }

    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut applied = self.raft.applied();
        loop {
            tokio::select! {
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
                is_running = changes::next(&mut applied, &stop) => if !is_running { return Ok(()) },
            }
            self.renew_if_due();
        }
    }

    fn renew_if_due(&self) {
        let current = self.ports.own.borrow().clone();
        let now_s = self.raft.leader_time_or(id::now()).0 / 1000;
        // Also renew a certificate that is not valid yet because it was issued while the clock was ahead. Nodes
        // and agents of the first release refuse such a certificate.
        let due = |validity: Validity| validity.renewal_due(now_s) || now_s < validity.not_before_unix_s;
        if self.raft.read(|state| has_every_ca(state, &current)) && !current.validity().is_ok_and(due) {
            return;
        }
        match self.renew(&current) {
            Ok(true) => tracing::info!("this node's certificates were renewed"),
            // This node has no state yet, or it was removed, which other code detects.
            Ok(false) => {}
            Err(error) => tracing::error!(%error, "this node's certificates were not renewed"),
        }
    }

    /// Issues, stores and installs new certificates. Returns false if the applied state does not have this
    /// node's key.
    fn renew(&self, current: &Credentials) -> Result<bool, Failure> {
        let failed = |error: &(dyn std::error::Error + 'static)| Failure::generic("cannot renew", error);
        let names = server_names(&self.advertised);
        let issuer = Issuer::new(self.raft.clone());
        let issued = issuer.issue_to_self(self.node, current.key(), &names).map_err(|e| failed(&e))?;
        let Some(renewed) = issued else { return Ok(false) };
        renewed.save(&self.pki, "node").map_err(|e| failed(&e))?;
        self.ports.replace(&Arc::new(renewed)).map_err(|e| failed(&e))?;
        Ok(true)
    }
}

/// Whether `own` is certified by every CA in the replicated state, and by no other.
fn has_every_ca(state: &State, own: &Credentials) -> bool {
    state.cluster().is_none_or(|cluster| cluster.cas().map(|(ca, _)| ca).eq(own.cas().map(|ca| &**ca)))
}
