//! Renews this node's own certificates: the replicated CAs certify the same key again when two thirds of the lifetime are over or the CA
//! has changed, and the certificates are stored and handed to the listeners. New connections use them; open ones continue. No other node
//! is needed, so nodes that were all down for longer than a certificate's lifetime come back with new ones.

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

/// Certificate lifetimes are measured in days, but a machine's clock may be corrected by years just after it starts.
const LOOK: Duration = Duration::from_secs(10);

/// The TLS configurations of all ports, each behind a watch.
#[derive(Clone)]
pub(crate) struct TlsPorts {
    grpc: watch::Sender<Arc<ServerConfig>>,
    raft: watch::Sender<Arc<ServerConfig>>,
    quic: watch::Sender<Arc<ServerConfig>>,
    join: watch::Sender<Arc<ServerConfig>>,
    own: watch::Sender<Arc<Credentials>>,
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

/// Keeps the certificates fresh.
pub(crate) struct OwnCertificate {
    node: NodeId,
    advertised: String,
    pki: PathBuf,
    raft: Handle,
    ports: TlsPorts,
}

impl OwnCertificate {
    /// Renews the certificates immediately if they are due, before they are presented to any peer.
    pub(crate) fn begin(node: &NodeFile, data_dir: &Path, raft: Handle, ports: TlsPorts) -> Self {
        let (advertised, pki) = (node.advertise.clone(), data_dir.join("pki"));
        let own = Self { node: NodeId(node.node_id), advertised, pki, raft, ports };
        own.look();
        own
    }

    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut applied = self.raft.applied();
        loop {
            tokio::select! {
                () = tokio::time::sleep(LOOK) => {}
                goes_on = changes::next(&mut applied, &stop) => if !goes_on { return Ok(()) },
            }
            self.look();
        }
    }

    fn look(&self) {
        let present = self.ports.own.borrow().clone();
        let now_s = self.raft.stamped(id::now()).0 / 1000;
        // A certificate issued by a clock that was ahead is useless to nodes and agents of the first release.
        let due = |validity: Validity| validity.renewal_due(now_s) || now_s < validity.not_before_unix_s;
        if self.raft.read(|state| has_every_ca(state, &present)) && !present.validity().is_ok_and(due) {
            return;
        }
        match self.renew(&present) {
            Ok(true) => tracing::info!("this node's certificates were renewed"),
            // This node has no state yet, or was removed: the other nodes will tell it.
            Ok(false) => {}
            Err(error) => tracing::error!(%error, "this node's certificates were not renewed"),
        }
    }

    /// False when the state that is applied here does not hold this node's key.
    fn renew(&self, present: &Credentials) -> Result<bool, Failure> {
        let failed = |error: &(dyn std::error::Error + 'static)| Failure::generic("cannot renew", error);
        let names = server_names(&self.advertised);
        let issuer = Issuer::new(self.raft.clone());
        let issued = issuer.issue_to_self(self.node, present.key(), &names).map_err(|e| failed(&e))?;
        let Some(renewed) = issued else { return Ok(false) };
        renewed.save(&self.pki, "node").map_err(|e| failed(&e))?;
        self.ports.replace(&Arc::new(renewed)).map_err(|e| failed(&e))?;
        Ok(true)
    }
}

/// Whether `own` is certified by every CA in state, and by no other.
fn has_every_ca(state: &State, own: &Credentials) -> bool {
    state.cluster().is_none_or(|cluster| cluster.cas().map(|(ca, _)| ca).eq(own.cas().map(|ca| &**ca)))
}
