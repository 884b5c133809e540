//! Creates the parts of a node, connects them to each other and spawns their tasks. A new background loop or
//! port is added here.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use stratavore_model::{NodeAddresses, NodeId};
use stratavore_raft::{Handle, RaftServer};
use tokio::net::TcpListener;

use crate::address::announce::Announce;
use crate::address::{self, Advertise};
use crate::api::Api;
use crate::config::{self, daemon};
use crate::grpc;
use crate::health::clock::{Clock, ClockWatch};
use crate::health::counted::EventMetrics;
use crate::health::http::{self, Probes};
use crate::health::metrics::Metrics;
use crate::health::quarantine::{Quarantine, QuarantineGuard};
use crate::history::History;
use crate::hosts::dispatch::Dispatch;
use crate::hosts::forgotten;
use crate::hosts::welcome::Periods;
use crate::identity::admission::{Connections, Registry};
use crate::identity::join::{self, Join};
use crate::identity::own_certificate::TlsPorts;
use crate::leader::Leader;
use crate::leader::liveness::Renewals;
use crate::leader::placement::PlacementCounters;
use crate::leader::speculative::SpeculativePlacer;
use crate::link::bundle::TrustUpdates;
use crate::link::certificate::Issuer;
use crate::link::endpoint::{AgentEndpoint, CloseWaiter};
use crate::link::handshake::Handshaker;
use crate::link::hub::Hub;
use crate::link::ingest::Ingest;
use crate::listen::accept::{Acceptor, AdmissionPolicy};
use crate::listen::bounds::JoinRateLimiter;
use crate::notify::Notifier;
use crate::peer::channels::Channels;
use crate::peer::contact::LeaderContactWatch;
use crate::peer::dial::Dialer;
use crate::peer::discovery::Discovery;
use crate::peer::renewals::RenewalRelay;
use crate::peer::service::Peers;
use crate::program::data_dir::NodeFile;
use crate::program::exit::Failure;
use crate::project_file::ProjectFiles;
use crate::server::tasks::{TaskKind, Tasks};
use crate::sessions::Sessions;
use crate::web::Web;
use crate::web::listener::Listener;

/// The groups of tasks, in the order in which they end.
pub(super) struct Groups {
    /// The tasks that accept TCP connections.
    accept: Tasks,
    /// The tasks that API requests spawn.
    api: Tasks,
    /// The tasks that work only while this node leads.
    leader: Tasks,
    /// The tasks of the links, which are the QUIC connections to agents.
    link: Tasks,
    /// The background loops that every node runs.
    pub(super) loops: Tasks,
    /// The gRPC and HTTP servers.
    serve: Tasks,
}

impl Groups {
    pub(super) fn below(root: &Tasks) -> Self {
        Self {
            accept: root.group(),
            api: root.group(),
            leader: root.group(),
            link: root.group(),
            loops: root.group(),
            serve: root.group(),
        }
    }

    pub(super) fn in_order(&self) -> [(&'static str, &Tasks); 6] {
        [
            ("accept", &self.accept),
            ("api", &self.api),
            ("leader", &self.leader),
            ("link", &self.link),
            ("loops", &self.loops),
            ("serve", &self.serve),
        ]
    }
}

/// The handles and shared state from which the node's tasks are built.
pub(super) struct NodeParts {
    node: NodeId,
    raft: Handle,
    /// The table of the agents that are connected to this node.
    hub: Hub,
    connections: Connections,
    /// The registered keys, against which handshakes check a peer.
    registry: Arc<Registry>,
    /// One gRPC connection to each other node.
    channels: Channels,
    dialer: Dialer,
    /// Whether this node has stopped serving because its state is damaged.
    quarantine: Quarantine,
    clock: Clock,
    /// Issues certificates.
    issuer: Issuer,
    /// Queues the hosts' lease renewals, and knows how long each host has been silent.
    renewals: Renewals,
    event_metrics: EventMetrics,
    placement: PlacementCounters,
    history: History,
    notifier: Notifier,
    sessions: Sessions,
    tls: TlsPorts,
    started: Instant,
}

impl NodeParts {
    pub(super) fn new(
        node: &NodeFile,
        raft: Handle,
        tls: TlsPorts,
        (dialer, registry): (Dialer, Arc<Registry>),
        (clock, history, notifier, store): (Clock, History, Notifier, (&config::Sessions, &Path)),
        root: &Tasks,
        started: Instant,
    ) -> Result<Self, Failure> {
        let event_metrics =
            EventMetrics::new().map_err(|error| Failure::generic("a metric is not valid", &error))?;
        let me = NodeId(node.node_id);
        // A node that found its stored state damaged starts in quarantine and serves nothing, unless it is
        // the only voter (rule P24 in docs/protocol.md).
        let damage = raft.state_damage().filter(|_| raft.membership().voters().any(|voter| voter != me));
        let (hub, channels) = (Hub::default(), Channels::new(raft.clone(), dialer.clone()));
        let sessions = Sessions::open(me, raft.clone(), hub.clone(), channels.clone(), store)
            .map_err(|error| Failure::generic("the store of sessions cannot be opened", &error))?;
        Ok(Self {
            node: me,
            hub,
            sessions,
            connections: Connections::new(root.token().child_token()),
            registry,
            channels,
            dialer,
            quarantine: Quarantine::new(damage),
            clock,
            issuer: Issuer::new(raft.clone()),
            renewals: Renewals::new(),
            event_metrics,
            placement: PlacementCounters::default(),
            history,
            notifier,
            tls,
            raft,
            started,
        })
    }

    /// Starts the QUIC endpoint for agents, and most background loops. The key for QUIC's stateless resets is
    /// derived from `secret`. The result closes the endpoint at shutdown.
    pub(super) fn start_link(
        &self,
        groups: &Groups,
        socket: std::net::UdpSocket,
        secret: &[u8],
        periods: Periods,
    ) -> Result<CloseWaiter, Failure> {
        let (dispatch, dispatch_handle) = Dispatch::new(self.raft.clone(), periods);
        let (ingest, ingest_handle) = Ingest::new(self.raft.clone());
        let (relay, renewals) = RenewalRelay::new(&self.raft, self.renewals.clone(), self.channels.clone());
        let stop = groups.loops.token();
        groups.loops.spawn(TaskKind::Dispatch, dispatch.run(stop.clone()));
        groups.loops.spawn(TaskKind::Ingest, ingest.run(stop.clone()));
        groups.loops.spawn(TaskKind::Renewals, relay.run(stop.clone()));
        let contact = LeaderContactWatch { raft: self.raft.clone(), hub: self.hub.clone() };
        groups.loops.spawn(TaskKind::Contact, contact.run(stop.clone()));
        let guard = QuarantineGuard {
            node: self.node,
            raft: self.raft.clone(),
            hub: self.hub.clone(),
            quarantine: self.quarantine.clone(),
        };
        groups.loops.spawn(TaskKind::Quarantine, guard.run(stop.clone()));
        let watch = ClockWatch {
            node: self.node,
            raft: self.raft.clone(),
            channels: self.channels.clone(),
            clock: self.clock.clone(),
        };
        groups.loops.spawn(TaskKind::Clock, watch.run(stop.clone()));
        let trust = TrustUpdates { raft: self.raft.clone(), hub: self.hub.clone() };
        groups.loops.spawn(TaskKind::Trust, trust.run(stop.clone()));
        let record_forgotten =
            forgotten::run(self.registry.clone(), self.raft.clone(), self.node, stop.clone());
        groups.loops.spawn(TaskKind::Forgotten, record_forgotten);
        let sweep = self.connections.clone().run(self.raft.clone(), self.registry.clone(), stop.clone());
        groups.loops.spawn(TaskKind::Sweep, sweep);
        groups.loops.spawn(TaskKind::Count, self.event_metrics.clone().run(self.raft.clone(), stop.clone()));
        let heartbeat_task =
            self.history.clone().heartbeats(self.raft.clone(), self.hub.clone(), stop.clone());
        groups.loops.spawn_infallible(TaskKind::History, heartbeat_task);
        groups.loops.spawn_infallible(TaskKind::Sessions, self.sessions.clone().run(stop.clone()));
        let handshaker = Handshaker {
            sessions: self.sessions.clone(),
            node: self.node,
            raft: self.raft.clone(),
            hub: self.hub.clone(),
            connections: self.connections.clone(),
            dispatch: dispatch_handle,
            ingest: ingest_handle,
            renewals,
            issuer: self.issuer.clone(),
            counted: self.event_metrics.clone(),
            tasks: groups.link.clone(),
            quarantine: self.quarantine.clone(),
        };
        let link = AgentEndpoint::new(socket, &self.tls.quic(), handshaker, secret, groups.link.clone())?;
        let close_waiter = link.close_waiter();
        link.start(self.tls.quic());
        Ok(close_waiter)
    }

    /// Starts the tasks that announce this node's addresses and that find nodes whose address has changed.
    pub(super) fn start_discovery(&self, groups: &Groups, own: NodeAddresses, peers: &[Advertise]) {
        let peer_addresses =
            peers.iter().map(|peer| address::host_port(&peer.host, peer.port.unwrap_or(daemon::RAFT_PORT)));
        let discovery_task = Discovery {
            me: self.node,
            raft: self.raft.clone(),
            dialer: self.dialer.clone(),
            own_address: own.raft.clone(),
            extra_addresses: peer_addresses.collect(),
        };
        groups.loops.spawn(TaskKind::Discovery, discovery_task.run(groups.loops.token().clone()));
        let announce = Announce {
            node: self.node,
            addresses: own,
            raft: self.raft.clone(),
            channels: self.channels.clone(),
            registry: self.registry.clone(),
        };
        groups.loops.spawn(TaskKind::Announce, announce.run(groups.loops.token().clone()));
    }

    fn project_files(&self) -> ProjectFiles {
        ProjectFiles {
            node: self.node,
            raft: self.raft.clone(),
            hub: self.hub.clone(),
            channels: self.channels.clone(),
        }
    }

    pub(super) fn start_leader(
        &self,
        groups: &Groups,
        idle_renewals_per_second: u32,
        quotas: &config::Quotas,
    ) {
        let leader = Leader {
            node: self.node,
            raft: self.raft.clone(),
            renewals: self.renewals.clone(),
            idle_renewals_per_second,
            placement: self.placement.clone(),
            quarantine: self.quarantine.clone(),
            history: self.history.clone(),
            notifier: self.notifier.clone(),
            project_files: self.project_files(),
            quotas: quotas.clone(),
            tasks: groups.leader.clone(),
        };
        groups.leader.spawn(TaskKind::Leader, leader.run(groups.leader.token().clone()));
    }

    pub(super) async fn start_grpc(
        &self,
        groups: &Groups,
        listener: TcpListener,
        data_dir: &Path,
        (config, web_listener): (&config::Web, Option<Listener>),
    ) {
        let api = Api {
            web_origin: config.origin(),
            overview: crate::api::page::Overview::default(),
            diff_dir: crate::api::page::DiffDir::new(data_dir),
            project_files: self.project_files(),
            sessions: self.sessions.clone(),
            node: self.node,
            raft: self.raft.clone(),
            placer: SpeculativePlacer::new(self.raft.clone(), self.placement.clone()),
            hub: self.hub.clone(),
            renewals: self.renewals.clone(),
            tasks: groups.api.clone(),
            channels: self.channels.clone(),
            issuer: self.issuer.clone(),
            quarantine: self.quarantine.clone(),
            clock: self.clock.clone(),
            history: self.history.clone(),
            notifier: self.notifier.clone(),
            started: self.started,
            data_dir: data_dir.to_path_buf(),
        };
        let peers = Peers {
            store: self.sessions.store.clone(),
            raft: self.raft.clone(),
            hub: self.hub.clone(),
            renewals: self.renewals.clone(),
            tasks: groups.api.clone(),
            quarantine: self.quarantine.clone(),
            dialer: self.dialer.clone(),
        };
        let api = Arc::new(api);
        let web = Web::new(api.clone(), self.connections.clone(), groups.serve.clone());
        if let Some(web_listener) = web_listener {
            // These routes serve the page on which a person answers a question from a notification.
            let answers = crate::notify::links::router(api.clone());
            groups
                .accept
                .spawn(TaskKind::Accept, web_listener.run(web.clone(), answers, groups.accept.clone()));
        }
        let routes = grpc::routes(api, peers).await;
        let acceptor = self.acceptor(
            "grpc",
            listener,
            self.tls.grpc(),
            AdmissionPolicy::CertifiedOrWeb(web.clone()),
            groups,
        );
        let serving = grpc::api(routes, web, acceptor.start(), groups.serve.token().clone());
        groups.serve.spawn(TaskKind::Serve, serving);
    }

    pub(super) fn start_raft(&self, groups: &Groups, listener: TcpListener, server: RaftServer) {
        let acceptor = self.acceptor("raft", listener, self.tls.raft(), AdmissionPolicy::Certified, groups);
        let serving = grpc::raft(server.into_routes(), acceptor.start(), groups.serve.token().clone());
        groups.serve.spawn(TaskKind::Serve, serving);
    }

    /// Serves the port on which newcomers, who have no certificate yet, join the cluster.
    pub(super) fn start_join(&self, groups: &Groups, listener: TcpListener) {
        let gate = Arc::new(Mutex::new(JoinRateLimiter::new(Instant::now())));
        let admission_policy = AdmissionPolicy::Unauthenticated { lifetime: join::CONNECTION_LIFETIME, gate };
        let acceptor = self.acceptor("join", listener, self.tls.join(), admission_policy, groups);
        let join = Join {
            node: self.node,
            raft: self.raft.clone(),
            issuer: self.issuer.clone(),
            quarantine: self.quarantine.clone(),
        };
        let serving = grpc::join(join, acceptor.start(), groups.serve.token().clone());
        groups.serve.spawn(TaskKind::Serve, serving);
    }

    /// Serves the health probes and the metrics, if there is a listener for them.
    pub(super) fn start_http(&self, groups: &Groups, listener: Option<TcpListener>, data_dir: &Path) {
        let Some(listener) = listener else { return };
        let metrics = Metrics {
            store: self.sessions.store.clone(),
            raft: self.raft.clone(),
            hub: self.hub.clone(),
            connections: self.connections.clone(),
            placement: self.placement.clone(),
            history: self.history.clone(),
            notifier: self.notifier.clone(),
            counted: self.event_metrics.clone(),
            quarantine: self.quarantine.clone(),
            clock: self.clock.clone(),
            started: self.started,
            own: self.tls.own(),
        };
        let (raft, hub, quarantine) = (self.raft.clone(), self.hub.clone(), self.quarantine.clone());
        let probes = Probes { raft, hub, quarantine, data_dir: data_dir.to_owned(), metrics };
        groups.serve.spawn(TaskKind::Http, http::serve(listener, probes, groups.serve.token().clone()));
    }

    fn acceptor(
        &self,
        name: &'static str,
        listener: TcpListener,
        tls: tokio::sync::watch::Receiver<Arc<rustls::ServerConfig>>,
        admission_policy: AdmissionPolicy,
        groups: &Groups,
    ) -> Acceptor {
        Acceptor::new(name, listener, tls, admission_policy, self.connections.clone(), groups.accept.clone())
    }
}
