//! A running cluster node. `Server` starts the node's parts, and shuts them down in the right order.

pub(crate) mod hand_over;
mod migration;
mod parts;
pub(crate) mod planned_stop;
mod restored;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_model::NodeId;
use stratavore_raft::Handle;
use tokio::sync::mpsc;

use self::parts::{NodeParts, TaskGroups};
use crate::address::sockets::Sockets;
use crate::address::{self, Advertise};
use crate::backups;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::exit::{Code, Failure};
use crate::health::clock::Clock;
use crate::history::History;
use crate::hosts::welcome::MessageIntervals;
use crate::identity::admission::Registry;
use crate::identity::first_nodes::TrustedKeys;
use crate::identity::own_certificate::{CertificateRenewer, TlsPorts};
use crate::identity::removal::RemovalDetector;
use crate::identity::removal::removal_failure;
use crate::identity::removed_keys;
use crate::link::endpoint::EndpointCloser;
use crate::peer::dial::Dialer;
use crate::storage;
use crate::tasks::{TaskKind, Tasks};
use crate::web::listener::WebPort;

pub use crate::address::sockets::Addresses;

/// The time limit of each step of a graceful shutdown. Abandoning a step is safe, because the node must
/// survive a crash anyway.
const SHUTDOWN_STEP_TIMEOUT: Duration = Duration::from_secs(3);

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
    groups: TaskGroups,
    /// Closes the QUIC endpoint to which host agents connect, and waits until they have been told of the close.
    endpoint_closer: EndpointCloser,
    fatal_errors: mpsc::Receiver<String>,
    /// The parent of all task groups.
    root: Tasks,
    /// The public keys that TLS handshakes accept. The registry holds a Raft handle, which keeps the databases open, so it must
    /// be detached from Raft at shutdown.
    registry: Arc<Registry>,
    /// Detects that this node was removed from the cluster.
    removal: RemovalDetector,
    node: NodeId,
    /// The locked data directory. The lock must be held until the databases are closed.
    data_dir: DataDir,
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

impl Server {
    /// Starts a node. When this returns, the node is serving all its ports. Data of an earlier release is migrated first, which
    /// waits for a majority of the nodes.
    ///
    /// # Errors
    /// Fails if the data directory is not usable, if a port is in use, or if the storage is damaged. Each case has its own exit
    /// code.
    pub async fn start(options: Options) -> Result<Self, Failure> {
        let started_at = Instant::now();
        let (data_dir, mut node_file) = DataDir::open(&options.data_dir)?;
        if let Some(Advertise { host, port }) = &options.advertise {
            node_file.advertise.clone_from(host);
            node_file.ports.grpc = port.unwrap_or(node_file.ports.grpc);
        }
        let ports = address::choose_ports(&options.config, None, Some(node_file.ports));
        let node = NodeId(node_file.node_id);
        let credentials = Arc::new(data_dir.load_credentials(&node_file)?);
        let (gate, probe) = restored::load_gate(&options, &node_file, &credentials).await?;
        let bind_addresses =
            address::resolve_bind_addresses(&options.config, &node_file.advertise, ports).await?;
        let sockets = Sockets::bind(&bind_addresses)?;
        let web_listener = WebPort::open(&options.config.web);
        if options.advertise.is_some() {
            data_dir.write_node_file(&node_file)?;
        }
        let addresses =
            sockets.addresses().map_err(|error| Failure::generic("a socket has no address", &error))?;
        let registry = Arc::new(Registry::new(TrustedKeys::load(data_dir.path())?));
        let tls = TlsPorts::new(&credentials, registry.clone())?;
        let removal = RemovalDetector::new();
        let dialer = Dialer::new(tls.credentials(), registry.clone(), removal.clone());
        let (connector, timings) = (dialer.connector(), options.config.raft.timings());
        let (raft, raft_server) = storage::open(data_dir.path(), &node_file, timings, connector).await?;
        registry.attach(raft.clone());
        let own_certificate = CertificateRenewer::new(&node_file, data_dir.path(), raft.clone(), tls.clone());
        // While this node is the leader, this clock supplies the timestamp of every Raft entry, including the entries that other
        // nodes forward to it (rule P4 in docs/internals/protocol.md).
        let clock = Clock::new(node);
        let leader_clock = clock.clone();
        raft.set_leader_clock(Arc::new(move || leader_clock.now()));

        let (root, mut fatal_errors) = Tasks::root();
        let groups = TaskGroups::new_under(&root);
        // `history` exports the cluster's events to Postgres and RabbitMQ, and `notifier` sends notifications to people.
        let history = History::new(&options.config, gate.clone())
            .map_err(|error| Failure::generic("a history metric is not valid", &error))?;
        let notifier = crate::notify::Notifier::new(&options.config, gate.clone());
        let services = (clock.clone(), history, notifier, (&options.config, data_dir.path()));
        let peer_access = (dialer, registry.clone(), gate.clone());
        let parts = NodeParts::new(&node_file, raft.clone(), tls, peer_access, services, &root, started_at)?;
        parts.start_raft(&groups, sockets.raft, raft_server);
        let own_addresses = address::advertised_addresses(&node_file.advertise, ports);
        parts.start_discovery(&groups, own_addresses, &options.peers);
        tokio::select! {
            migrated = parts.migrate(&root, &sockets.grpc) => migrated?,
            failure = wait_for_failure(node, &raft, &removal, &mut fatal_errors, &data_dir) => return Err(failure),
        }
        // QUIC derives its stateless reset tokens from a seed that must be secret and must survive restarts. The node's private
        // key meets both needs.
        let reset_seed = credentials.key().pkcs8_der();
        let periods = host_agent_periods(&options.config);
        let endpoint_closer = parts.start_host_agent_endpoint(&groups, sockets.quic, reset_seed, periods)?;
        parts.start_leader_tasks(
            &groups,
            // Each host regularly renews a lease to show that it is alive. If all renewals together would exceed this rate, hosts
            // without runners renew less often.
            options.config.daemon.idle_renewals_per_second,
            &options.config.quotas,
        );
        let watched = (parts.backups.clone(), parts.quarantine.clone(), parts.sessions.clone());
        backups::schedule::start(&groups.loops, &options.config, data_dir.path(), (&raft, clock), watched);
        restored::start(&groups.loops, gate, probe, &raft, node);
        parts.start_grpc(&groups, sockets.grpc, data_dir.path(), (&options.config, web_listener)).await;
        // New nodes, hosts and users join the cluster through this port.
        parts.start_join_listener(&groups, sockets.join);
        parts.start_http(&groups, sockets.metrics, data_dir.path());
        // A backup still contains the public keys that were removed from the cluster after it was taken. Keep a file of all removed
        // keys, so that a restore can remove them again.
        removed_keys::start(&groups.loops, raft.clone(), data_dir.path())?;
        let stop = groups.loops.cancellation_token().clone();
        groups.loops.spawn(TaskKind::Certificate, own_certificate.run(stop));
        tracing::info!(cluster = %node_file.cluster_id, node = node_file.node_id, grpc = %addresses.grpc, "node started");
        Ok(Self {
            addresses,
            raft,
            groups,
            endpoint_closer,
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

    /// Waits until the node cannot continue, and returns the reason. The process must then exit without calling
    /// [`Self::shut_down_gracefully`].
    pub async fn wait_for_failure(&mut self) -> Failure {
        wait_for_failure(self.node, &self.raft, &self.removal, &mut self.fatal_errors, &self.data_dir).await
    }

    /// The handle of this node's Raft instance.
    #[must_use]
    pub fn raft(&self) -> Handle {
        self.raft.clone()
    }

    /// Stops immediately, without transferring leadership. To the other nodes this looks like a crash.
    pub async fn halt(self) {
        let Self { raft, root, registry, endpoint_closer, .. } = self;
        root.stop(Duration::ZERO).await;
        endpoint_closer.close_and_wait().await;
        registry.detach();
        raft.shutdown().await;
    }

    /// Shuts the node down gracefully. Runners keep running.
    ///
    /// Some runners are stopped when their host has had no contact with the cluster for a while. If there are such runners, and
    /// the cluster would have no quorum without this node, the node first turns on maintenance mode. That mode gives the runners
    /// more time (rule P13).
    ///
    /// If the node is the leader, it transfers leadership. Then it stops accepting connections. Finally it ends these, in order:
    /// API streams, the leader's tasks, the host agents' connections, background loops, calls in flight, and Raft.
    pub async fn shut_down_gracefully(self) {
        let Self { raft, groups, endpoint_closer, root, registry, node, .. } = self;
        planned_stop::prepare(node, &raft).await;
        for (name, group) in groups.in_order() {
            if !group.stop(SHUTDOWN_STEP_TIMEOUT).await {
                tracing::debug!(group = name, "some tasks did not end in time and are left behind");
            }
            // The group "link" serves the host agents' connections.
            if name == "link" {
                endpoint_closer.close_and_wait().await;
            }
        }
        root.stop(SHUTDOWN_STEP_TIMEOUT).await;
        registry.detach();
        raft.shutdown().await;
        tracing::info!("node stopped");
    }
}

async fn wait_for_failure(
    node: NodeId,
    raft: &Handle,
    removal: &RemovalDetector,
    fatal_errors: &mut mpsc::Receiver<String>,
    data_dir: &DataDir,
) -> Failure {
    let reason = tokio::select! {
        reason = raft.wait_for_fatal_error() => reason,
        Some(reason) = fatal_errors.recv() => reason,
        source = removal.wait_until_removed(raft.clone()) => return removal_failure(node, &source, data_dir),
    };
    Failure::from_message(
        Code::Fatal,
        format!("the node cannot continue: {reason}"),
        "start it again; if the message names a file or a full disk, fix that first",
    )
}

/// How often a node and a host agent exchange their full lists of runners, and how often a host agent reports its host's load.
fn host_agent_periods(config: &Config) -> MessageIntervals {
    MessageIntervals {
        resync: Duration::from_secs(config.daemon.reconcile_interval_seconds),
        load_report: Duration::from_secs(config.daemon.heartbeat_interval_seconds),
    }
}
