//! A running node: `Server` starts the node's parts and shuts them down in the right order.

pub(crate) mod hand_over;
mod parts;
pub(crate) mod planned_stop;
pub(crate) mod tasks;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_model::NodeId;
use stratavore_raft::Handle;
use tokio::sync::mpsc;

use self::parts::{Groups, NodeParts};
use crate::address::{self, Advertise};
use crate::config::Config;
use crate::health::clock::Clock;
use crate::history::History;
use crate::hosts::welcome::Periods;
use crate::identity::admission::Registry;
use crate::identity::first_nodes::Trust;
use crate::identity::own_certificate::{OwnCertificate, TlsPorts};
use crate::identity::removal::Removal;
use crate::identity::removed_keys;
use crate::link::endpoint::CloseWaiter;
use crate::listen::sockets::Sockets;
use crate::peer::dial::Dialer;
use crate::program::data_dir::{self, DataDir};
use crate::program::exit::{Code, Failure};
use crate::program::storage;
use crate::server::hand_over::hand_over;
use crate::server::tasks::{TaskKind, Tasks};
use crate::web::listener::Listener;

pub use crate::listen::sockets::Addresses;

/// The time limit of each step of a graceful shutdown. Abandoning a step is safe, because the node must
/// survive a crash anyway.
const STEP_GRACE: Duration = Duration::from_secs(3);

/// What a node is started with.
#[derive(Debug, Clone)]
pub struct Options {
    pub data_dir: PathBuf,
    pub config: Config,
    /// A new address for this node. It is saved in the data directory and announced to the cluster.
    pub advertise: Option<Advertise>,
    /// Raft addresses at which to look for nodes that no longer answer at their recorded address.
    pub peers: Vec<Advertise>,
}

/// A running node.
pub struct Server {
    addresses: Addresses,
    raft: Handle,
    /// The node's tasks, in groups that are stopped one after another.
    groups: Groups,
    /// Closes the QUIC endpoint to which agents connect, and waits until they have been notified.
    close_waiter: CloseWaiter,
    fatal_errors: mpsc::Receiver<String>,
    /// The parent of all task groups.
    root: Tasks,
    /// The registered keys, against which TLS handshakes are checked. It holds a Raft handle until it is detached.
    registry: Arc<Registry>,
    /// Detects that this node was removed from the cluster.
    removal: Removal,
    node: NodeId,
    /// Held until the databases are closed.
    data_dir: DataDir,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

impl Server {
    /// Starts a node. When this returns it answers on all ports.
    ///
    /// # Errors
    /// A wrong directory, a taken port or damaged storage, each with its own exit code.
    pub async fn start(options: Options) -> Result<Self, Failure> {
        let started = Instant::now();
        let (data_dir, mut node) = DataDir::open(&options.data_dir)?;
        if let Some(Advertise { host, port }) = &options.advertise {
            node.advertise.clone_from(host);
            node.ports.grpc = port.unwrap_or(node.ports.grpc);
        }
        let ports = address::ports(&options.config, None, Some(node.ports));
        let credentials = Arc::new(data_dir.credentials(&node)?);
        let sockets = Sockets::bind(&address::binds(&options.config, &node.advertise, ports).await?)?;
        let web_listener = Listener::bind(&options.config.web)?;
        if options.advertise.is_some() {
            data_dir.write_node_file(&node)?;
        }
        let addresses =
            sockets.addresses().map_err(|error| Failure::generic("a socket has no address", &error))?;
        let registry = Arc::new(Registry::new(Trust::load(data_dir.path())?));
        let tls = TlsPorts::new(&credentials, registry.clone())?;
        let removal = Removal::new();
        let dialer = Dialer::new(tls.own(), registry.clone(), removal.clone());
        let connector = dialer.connector();
        let timings = options.config.raft.timings();
        let (raft, raft_server) = storage::open(data_dir.path(), &node, timings, connector).await?;
        registry.attach(raft.clone());
        let own_certificate = OwnCertificate::begin(&node, data_dir.path(), raft.clone(), tls.clone());
        // The leader sets the timestamp of every entry, including those that other nodes forward (rule P4 in
        // docs/protocol.md).
        let clock = Clock::new(NodeId(node.node_id));
        raft.set_leader_clock(Arc::new({
            let clock = clock.clone();
            move || clock.now()
        }));

        let (root, fatal_errors) = Tasks::root();
        let groups = Groups::below(&root);
        let history = History::new(&options.config)
            .map_err(|error| Failure::generic("a history metric is not valid", &error))?;
        let notifier = crate::notify::Notifier::new(options.config.web.origin());
        let services = (clock, history, notifier, (&options.config.sessions, data_dir.path()));
        let peer_access = (dialer, registry.clone());
        let parts = NodeParts::new(&node, raft.clone(), tls, peer_access, services, &root, started)?;
        // The private key seeds QUIC's stateless resets, because it is secret and survives restarts.
        let secret = credentials.key().pkcs8_der();
        let close_waiter = parts.start_link(&groups, sockets.quic, secret, periods(&options.config))?;
        parts.start_leader(&groups, options.config.daemon.idle_renewals_per_second, &options.config.quotas);
        parts.start_grpc(&groups, sockets.grpc, data_dir.path(), (&options.config.web, web_listener)).await;
        parts.start_raft(&groups, sockets.raft, raft_server);
        parts.start_join(&groups, sockets.join);
        parts.start_http(&groups, sockets.metrics, data_dir.path());
        parts.start_discovery(&groups, address::advertised(&node.advertise, ports), &options.peers);
        removed_keys::start(&groups.loops, raft.clone(), data_dir.path())?;
        groups.loops.spawn(TaskKind::Certificate, own_certificate.run(groups.loops.token().clone()));
        tracing::info!(cluster = %node.cluster_id, node = node.node_id, grpc = %addresses.grpc, "node started");
        let node = NodeId(node.node_id);
        Ok(Self {
            addresses,
            raft,
            groups,
            close_waiter,
            fatal_errors,
            root,
            registry,
            removal,
            node,
            data_dir,
        })
    }

    /// Where the node listens.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Resolves when the node cannot continue, with the reason: the process must then exit, without calling
    /// [`Self::drain`].
    pub async fn failed(&mut self) -> Failure {
        let Self { raft, removal, fatal_errors, .. } = self;
        let reason = tokio::select! {
            reason = raft.fatal() => reason,
            Some(reason) = fatal_errors.recv() => reason,
            source = removal.wait_until_removed(raft.clone()) => return data_dir::removal_failure(self.node, &source, &self.data_dir),
        };
        Failure::saying(
            Code::Fatal,
            format!("the node cannot continue: {reason}"),
            "start it again; if the message names a file or a full disk, fix that first",
        )
    }

    /// The handle of this node's Raft instance.
    #[must_use]
    pub fn raft(&self) -> Handle {
        self.raft.clone()
    }

    /// Stops immediately, handing nothing over: to the other nodes it looks like a crash.
    pub async fn halt(self) {
        let Self { raft, root, registry, close_waiter, .. } = self;
        root.stop(Duration::ZERO).await;
        close_waiter.wait().await;
        registry.detach();
        raft.shutdown().await;
    }

    /// Shuts down gracefully. If this stop breaks the quorum, the node first turns on maintenance, which lets
    /// runners outlive the outage (rule P13). If the node leads, it transfers leadership. Then it stops accepting
    /// connections, and ends API streams, the leader's loops, agents' connections, background loops,
    /// calls in flight and Raft, in that order. Runners keep running.
    pub async fn drain(self) {
        let Self { raft, groups, close_waiter, root, registry, node, .. } = self;
        planned_stop::prepare(node, &raft).await;
        hand_over(&raft).await;
        for (name, group) in groups.in_order() {
            if !group.stop(STEP_GRACE).await {
                tracing::debug!(group = name, "some tasks did not end in time and are left behind");
            }
            // This group serves the agents' connections.
            if name == "link" {
                close_waiter.wait().await;
            }
        }
        root.stop(STEP_GRACE).await;
        registry.detach();
        raft.shutdown().await;
        tracing::info!("node stopped");
    }
}

/// How often node and agent exchange their full lists of runners, and how often an agent reports its load.
fn periods(config: &Config) -> Periods {
    Periods {
        resync: Duration::from_secs(config.daemon.reconcile_interval_seconds),
        load_report: Duration::from_secs(config.daemon.heartbeat_interval_seconds),
    }
}
