//! A running node: the order in which its parts start and end.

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

/// Each step of the drain ends within this time or is abandoned: a crash must be as safe as a drain.
const STEP_GRACE: Duration = Duration::from_secs(3);

/// What a node is started with.
#[derive(Debug, Clone)]
pub struct Options {
    pub data_dir: PathBuf,
    pub config: Config,
    /// An address that differs from the directory's; it is stored there, and proposed to the cluster.
    pub advertise: Option<Advertise>,
    /// Raft ports at which to look for nodes that are not at the addresses that the cluster has.
    pub peers: Vec<Advertise>,
}

/// A running node.
pub struct Server {
    addresses: Addresses,
    raft: Handle,
    groups: Groups,
    farewell: CloseWaiter,
    announced: mpsc::Receiver<String>,
    root: Tasks,
    registry: Arc<Registry>,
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
    /// With the exit code that fits: wrong directory, taken port, damaged storage.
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
        let browsers = Listener::bind(&options.config.web)?;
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
        let own = OwnCertificate::begin(&node, data_dir.path(), raft.clone(), tls.clone());
        // P4: the leader stamps all entries, including forwarded ones.
        let clock = Clock::new(NodeId(node.node_id));
        raft.set_stamp(Arc::new({
            let clock = clock.clone();
            move || clock.now()
        }));

        let (root, announced) = Tasks::root();
        let groups = Groups::below(&root);
        let history = History::new(&options.config)
            .map_err(|error| Failure::generic("a metric of history is not valid", &error))?;
        let notifier = crate::notify::Notifier::new(options.config.web.origin());
        let made = (clock, history, notifier, (&options.config.sessions, data_dir.path()));
        let known = (dialer, registry.clone());
        let parts = NodeParts::new(&node, raft.clone(), tls, known, made, &root, started)?;
        let secret = credentials.key().pkcs8_der();
        let farewell = parts.start_link(&groups, sockets.quic, secret, periods(&options.config))?;
        parts.start_leader(&groups, options.config.daemon.idle_renewals_per_second, &options.config.quotas);
        parts.start_grpc(&groups, sockets.grpc, data_dir.path(), (&options.config.web, browsers)).await;
        parts.start_raft(&groups, sockets.raft, raft_server);
        parts.start_join(&groups, sockets.join);
        parts.start_http(&groups, sockets.metrics, data_dir.path());
        parts.start_discovery(&groups, address::advertised(&node.advertise, ports), &options.peers);
        removed_keys::start(&groups.loops, raft.clone(), data_dir.path())?;
        groups.loops.spawn(TaskKind::Certificate, own.run(groups.loops.token().clone()));
        tracing::info!(cluster = %node.cluster_id, node = node.node_id, grpc = %addresses.grpc, "node started");
        let node = NodeId(node.node_id);
        Ok(Self { addresses, raft, groups, farewell, announced, root, registry, removal, node, data_dir })
    }

    /// Where the node listens.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Resolves when the node cannot continue, with the reason: the process must then exit, without a drain.
    pub async fn failed(&mut self) -> Failure {
        let Self { raft, removal, announced, .. } = self;
        let reason = tokio::select! {
            reason = raft.fatal() => reason,
            Some(reason) = announced.recv() => reason,
            out = removal.happened(raft.clone()) => return data_dir::out(self.node, &out, &self.data_dir),
        };
        Failure::saying(
            Code::Fatal,
            format!("the node cannot go on: {reason}"),
            "start it again; if the message names a file or a full disk, see to that first",
        )
    }

    /// The consensus that this node takes part in.
    #[must_use]
    pub fn raft(&self) -> Handle {
        self.raft.clone()
    }

    /// Stops immediately, handing nothing over: to the other nodes it looks like a crash.
    pub async fn halt(self) {
        let Self { raft, root, registry, farewell, .. } = self;
        root.stop(Duration::ZERO).await;
        farewell.wait().await;
        registry.detach();
        raft.shutdown().await;
    }

    /// Shuts down in order: first what other nodes need from this one (P13, leadership), then new connections, viewers, leader loops,
    /// agents (which keep their runners), loops, calls in flight, raft.
    pub async fn drain(self) {
        let Self { raft, groups, farewell, root, registry, node, .. } = self;
        planned_stop::cover(node, &raft).await;
        hand_over(&raft).await;
        for (name, group) in groups.in_order() {
            if !group.stop(STEP_GRACE).await {
                tracing::debug!(group = name, "tasks did not end in time, they are left behind");
            }
            if name == "link" {
                farewell.wait().await;
            }
        }
        root.stop(STEP_GRACE).await;
        registry.detach();
        raft.shutdown().await;
        tracing::info!("node stopped");
    }
}

fn periods(config: &Config) -> Periods {
    Periods {
        resync: Duration::from_secs(config.daemon.reconcile_interval_seconds),
        load_report: Duration::from_secs(config.daemon.heartbeat_interval_seconds),
    }
}
