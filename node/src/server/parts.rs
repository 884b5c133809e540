//! Creates the parts of a node, connects them to each other and spawns their tasks. To give the node a new background loop or
//! port, start it here.

use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use stratavore_model::{NodeAddresses, NodeId};
use stratavore_raft::{Handle, RaftServer};
use tokio::net::TcpListener;

use super::migration;
use crate::address::announce::Announcer;
use crate::address::{self, Advertise};
use crate::api::Api;
use crate::backups::status::BackupStatus;
use crate::config::{self, daemon};
use crate::data_dir::NodeFile;
use crate::exit::Failure;
use crate::gate::Gate;
use crate::grpc;
use crate::grpc::peer_service::PeerServiceImpl;
use crate::health::clock::{Clock, ClockWatch};
use crate::health::quarantine::{Quarantine, QuarantineMonitor};
use crate::health::recorded_metrics::EventMetrics;
use crate::history::History;
use crate::hosts::dispatch::Dispatcher;
use crate::hosts::welcome::MessageIntervals;
use crate::hub::Hub;
use crate::identity::admission::{Connections, Registry};
use crate::identity::forgotten;
use crate::identity::issuer::Issuer;
use crate::identity::own_certificate::TlsPorts;
use crate::join::{self, JoinHandler};
use crate::leader::Leader;
use crate::leader::liveness::RenewalQueue;
use crate::leader::placement::PlacementCounters;
use crate::leader::speculative::SpeculativePlacer;
use crate::link::bundle::TrustUpdates;
use crate::link::endpoint::{AgentEndpoint, EndpointCloser};
use crate::link::handshake::Handshaker;
use crate::link::ingest::Ingest;
use crate::link::renewals::RenewalRelay;
use crate::listen::accept::{Acceptor, AdmissionPolicy};
use crate::listen::bounds::JoinRateLimiter;
use crate::monitoring::http::{self, HealthSources};
use crate::monitoring::metrics::MetricSources;
use crate::notify::Notifier;
use crate::peer::channels::Channels;
use crate::peer::contact::LeaderContactWatch;
use crate::peer::dial::Dialer;
use crate::peer::discovery::Discovery;
use crate::peer::environments::EnvironmentCalls;
use crate::project_file::ProjectFiles;
use crate::sessions::Sessions;
use crate::sign_on::SignOnService;
use crate::tasks::{TaskKind, Tasks};
use crate::web::Web;
use crate::web::listener::WebPort;

/// The groups of tasks, in the order in which they are stopped at shutdown.
pub(super) struct TaskGroups {
    /// The tasks that accept TCP connections.
    accept: Tasks,
    /// The tasks that API requests spawn.
    api: Tasks,
    /// The tasks that work only while this node is the Raft leader.
    leader: Tasks,
    /// The tasks that serve the links.
    link: Tasks,
    /// The background loops that every node runs.
    pub(super) loops: Tasks,
    /// The gRPC and HTTP servers.
    serve: Tasks,
}

impl TaskGroups {
    pub(super) fn new_under(root: &Tasks) -> Self {
        Self {
            accept: root.child_group(),
            api: root.child_group(),
            leader: root.child_group(),
            link: root.child_group(),
            loops: root.child_group(),
            serve: root.child_group(),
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
    /// The table of the host agents that are connected to this node.
    hub: Hub,
    /// All open connections of this node.
    connections: Connections,
    /// The public keys that are registered in the cluster. TLS handshakes check the peer's key against them.
    registry: Arc<Registry>,
    /// One gRPC connection to each other node.
    channels: Channels,
    dialer: Dialer,
    /// Whether this node has stopped serving because its copy of the replicated state is damaged.
    pub(super) quarantine: Quarantine,
    pub(super) backups: BackupStatus,
    /// Supplies the timestamps of Raft entries, and knows how far this node's clock is from those of the other voters.
    clock: Clock,
    /// Issues certificates.
    issuer: Issuer,
    /// Queues the hosts' requests to renew their leases, and tracks how long each host has been silent.
    renewals: RenewalQueue,
    event_metrics: EventMetrics,
    /// Metrics about the scheduler, which chooses hosts for commands.
    placement_counters: PlacementCounters,
    /// Exports the cluster's events to Postgres and RabbitMQ, and answers queries about past events.
    history: History,
    /// Notifies people of events, for example by e-mail.
    notifier: Notifier,
    pub(super) sessions: Sessions,
    tls: TlsPorts,
    started: Instant,
}

impl NodeParts {
    pub(super) fn new(
        node: &NodeFile,
        raft: Handle,
        tls: TlsPorts,
        (dialer, registry, gate): (Dialer, Arc<Registry>, Gate),
        (clock, history, notifier, (config, data_dir)): (Clock, History, Notifier, (&config::Config, &Path)),
        root: &Tasks,
        started: Instant,
    ) -> Result<Self, Failure> {
        let event_metrics =
            EventMetrics::new().map_err(|error| Failure::generic("a metric is not valid", &error))?;
        let me = NodeId(node.node_id);
        // A node that found its stored state damaged starts in quarantine and serves nothing, unless it is
        // the only voter (rule P24 in docs/internals/protocol.md).
        let damage = raft.state_damage().filter(|_| raft.membership().voters().any(|voter| voter != me));
        let (hub, channels) = (Hub::default(), Channels::new(raft.clone(), dialer.clone()));
        let sessions =
            Sessions::open(me, raft.clone(), hub.clone(), channels.clone(), gate, (config, data_dir))
                .map_err(|error| Failure::generic("the session store cannot be opened", &error))?;
        Ok(Self {
            node: me,
            hub,
            sessions,
            connections: Connections::new(root.cancellation_token().child_token()),
            registry,
            channels,
            dialer,
            quarantine: Quarantine::new(damage),
            backups: BackupStatus::default(),
            clock,
            issuer: Issuer::new(raft.clone()),
            renewals: RenewalQueue::new(),
            event_metrics,
            placement_counters: PlacementCounters::default(),
            history,
            notifier,
            tls,
            raft,
            started,
        })
    }

    /// Starts the QUIC endpoint for host agents, and most background loops. The key for QUIC's stateless resets is derived from
    /// `reset_seed`. At shutdown, the caller uses the returned value to close the endpoint.
    pub(super) fn start_host_agent_endpoint(
        &self,
        groups: &TaskGroups,
        socket: std::net::UdpSocket,
        reset_seed: &[u8],
        message_intervals: MessageIntervals,
    ) -> Result<EndpointCloser, Failure> {
        // `dispatch` tells host agents what to run, and `ingest` commits their reports through Raft.
        let (dispatch, dispatch_handle) = Dispatcher::new(self.raft.clone(), message_intervals);
        let (ingest, ingest_handle) = Ingest::new(self.raft.clone());
        // `relay` forwards the hosts' lease renewals to the leader.
        let (relay, relay_handle) =
            RenewalRelay::new(&self.raft, self.renewals.clone(), self.channels.clone());
        let stop_token = groups.loops.cancellation_token();
        groups.loops.spawn(TaskKind::Dispatch, dispatch.run(stop_token.clone()));
        groups.loops.spawn(TaskKind::Ingest, ingest.run(stop_token.clone()));
        groups.loops.spawn(TaskKind::Renewals, relay.run(stop_token.clone()));
        // Advises host agents to use another node if this one loses contact with the leader.
        let contact_watch = LeaderContactWatch { raft: self.raft.clone(), hub: self.hub.clone() };
        groups.loops.spawn(TaskKind::LeaderContact, contact_watch.run(stop_token.clone()));
        let quarantine_monitor = QuarantineMonitor {
            node: self.node,
            raft: self.raft.clone(),
            hub: self.hub.clone(),
            quarantine: self.quarantine.clone(),
        };
        groups.loops.spawn(TaskKind::Quarantine, quarantine_monitor.run(stop_token.clone()));
        let clock_watch = ClockWatch {
            node: self.node,
            raft: self.raft.clone(),
            channels: self.channels.clone(),
            clock: self.clock.clone(),
        };
        groups.loops.spawn(TaskKind::Clock, clock_watch.run(stop_token.clone()));
        // Sends host agents the current addresses and public keys of the cluster's nodes.
        let trust_updates = TrustUpdates { raft: self.raft.clone(), hub: self.hub.clone() };
        groups.loops.spawn(TaskKind::SendTrustedNodes, trust_updates.run(stop_token.clone()));
        let record_forgotten =
            forgotten::run(self.registry.clone(), self.raft.clone(), self.node, stop_token.clone());
        groups.loops.spawn(TaskKind::RecordForgottenHosts, record_forgotten);
        // Closes the connections of peers whose key has been revoked.
        let close_revoked =
            self.connections.clone().run(self.raft.clone(), self.registry.clone(), stop_token.clone());
        groups.loops.spawn(TaskKind::CloseRevoked, close_revoked);
        groups.loops.spawn(
            TaskKind::CountEvents,
            self.event_metrics.clone().run(self.raft.clone(), stop_token.clone()),
        );
        // If configured, publishes to RabbitMQ a heartbeat for each command that runs on a connected host.
        let heartbeat_task =
            self.history.clone().publish_heartbeats(self.raft.clone(), self.hub.clone(), stop_token.clone());
        groups.loops.spawn_infallible(TaskKind::History, heartbeat_task);
        let keep_vectors = self.history.clone().keep_vectors(
            self.raft.clone(),
            self.sessions.store.clone(),
            stop_token.clone(),
        );
        groups.loops.spawn_infallible(TaskKind::History, keep_vectors);
        groups.loops.spawn_infallible(TaskKind::Sessions, self.sessions.clone().run(stop_token.clone()));
        let handshaker = Handshaker {
            sessions: self.sessions.clone(),
            node: self.node,
            raft: self.raft.clone(),
            hub: self.hub.clone(),
            connections: self.connections.clone(),
            dispatch: dispatch_handle,
            ingest: ingest_handle,
            renewals: relay_handle,
            issuer: self.issuer.clone(),
            // The counters and histograms that the links update.
            counted: self.event_metrics.clone(),
            tasks: groups.link.clone(),
            quarantine: self.quarantine.clone(),
        };
        let endpoint =
            AgentEndpoint::new(socket, &self.tls.quic(), handshaker, reset_seed, groups.link.clone())?;
        let endpoint_closer = endpoint.closer();
        endpoint.start(self.tls.quic());
        Ok(endpoint_closer)
    }

    /// Starts the tasks that announce this node's addresses and that find nodes whose address has changed. `peers` are extra
    /// addresses at which to look for those nodes.
    pub(super) fn start_discovery(
        &self,
        groups: &TaskGroups,
        own_addresses: NodeAddresses,
        peers: &[Advertise],
    ) {
        let peer_addresses = peers
            .iter()
            .map(|peer| address::format_host_port(&peer.host, peer.port.unwrap_or(daemon::RAFT_PORT)));
        let discovery_task = Discovery {
            me: self.node,
            raft: self.raft.clone(),
            dialer: self.dialer.clone(),
            own_address: own_addresses.raft.clone(),
            extra_addresses: peer_addresses.collect(),
        };
        groups
            .loops
            .spawn(TaskKind::Discovery, discovery_task.run(groups.loops.cancellation_token().clone()));
        let announcer = Announcer {
            node: self.node,
            addresses: own_addresses,
            raft: self.raft.clone(),
            channels: self.channels.clone(),
            registry: self.registry.clone(),
        };
        groups.loops.spawn(TaskKind::Announce, announcer.run(groups.loops.cancellation_token().clone()));
    }

    /// Returns the handle that fetches a project's `.stratavore.yaml` from a host.
    fn project_files(&self) -> ProjectFiles {
        ProjectFiles {
            node: self.node,
            raft: self.raft.clone(),
            hub: self.hub.clone(),
            channels: self.channels.clone(),
        }
    }

    /// Starts the task that runs the leader's loops whenever this node is the Raft leader.
    ///
    /// `idle_renewals_per_second` is a target for the total rate of lease renewals. If the hosts would exceed that rate, those
    /// that run no commands renew their leases less often.
    pub(super) fn start_leader_tasks(
        &self,
        groups: &TaskGroups,
        idle_renewals_per_second: u32,
        quotas: &config::Quotas,
    ) {
        let leader = Leader {
            gate: self.sessions.gate.clone(),
            node: self.node,
            raft: self.raft.clone(),
            renewals: self.renewals.clone(),
            idle_renewals_per_second,
            placement_counters: self.placement_counters.clone(),
            quarantine: self.quarantine.clone(),
            history: self.history.clone(),
            notifier: self.notifier.clone(),
            project_files: self.project_files(),
            quotas: quotas.clone(),
            sessions: self.sessions.clone(),
            environments: self.environment_calls(),
            default_isolation: stratavore_model::Isolation::parse(&self.sessions.config.isolation)
                .unwrap_or_default(),
            tasks: groups.leader.clone(),
        };
        groups.leader.spawn(TaskKind::Leader, leader.run(groups.leader.cancellation_token().clone()));
    }

    fn environment_calls(&self) -> EnvironmentCalls {
        EnvironmentCalls {
            node: self.node,
            raft: self.raft.clone(),
            hub: self.hub.clone(),
            channels: self.channels.clone(),
        }
    }

    pub(super) async fn start_grpc(
        &self,
        groups: &TaskGroups,
        listener: TcpListener,
        data_dir: &Path,
        (config, web_listener): (&config::Config, Option<WebPort>),
    ) {
        let sign_on =
            Arc::new(SignOnService::new(self.node, self.raft.clone(), self.sessions.gate.clone(), config));
        groups.leader.spawn_infallible(
            TaskKind::AccountChecks,
            sign_on.clone().run_checks(groups.leader.cancellation_token().clone()),
        );
        let api = Api {
            sign_on,
            gate: self.sessions.gate.clone(),
            backups: self.backups.clone(),
            web_origin: config.web.origin(),
            preview_links: config.preview_links(),
            web_problem: web_listener.as_ref().map(WebPort::problem),
            environments: self.environment_calls(),
            // The list of sessions and other commands that the web page shows.
            overview: crate::api::page::OverviewCache::default(),
            project_files: self.project_files(),
            sessions: self.sessions.clone(),
            node: self.node,
            raft: self.raft.clone(),
            // Chooses a host for a new command early, so that the request to run it and the choice of host are written to the
            // Raft log together. That saves one disk sync.
            placer: SpeculativePlacer::new(
                self.raft.clone(),
                self.placement_counters.clone(),
                config.sessions.task_hold(),
            ),
            hub: self.hub.clone(),
            renewals: self.renewals.clone(),
            tasks: groups.api.clone(),
            channels: self.channels.clone(),
            issuer: self.issuer.clone(),
            quarantine: self.quarantine.clone(),
            clock: self.clock.clone(),
            history: self.history.clone(),
            notifier: self.notifier.clone(),
            started_at: self.started,
            data_dir: data_dir.to_path_buf(),
        };
        let peer_service = PeerServiceImpl {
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
            // These routes serve the page on which a person answers a coding agent's question. Notifications link to that page.
            let answer_routes = crate::web::answer_links::router(api.clone());
            groups
                .accept
                .spawn(TaskKind::Accept, web_listener.run(web.clone(), answer_routes, groups.accept.clone()));
        }
        let routes = grpc::routes(api, peer_service).await;
        let acceptor = self.acceptor(
            "grpc",
            listener,
            self.tls.grpc(),
            AdmissionPolicy::CertifiedOrWeb(Arc::new(web.clone())),
            groups,
        );
        let serve_task = grpc::serve_api(
            routes,
            web,
            self.raft.clone(),
            acceptor.start(),
            groups.serve.cancellation_token().clone(),
        );
        groups.serve.spawn(TaskKind::Serve, serve_task);
    }

    /// Migrates data of an earlier release, if this node has such data. Meanwhile callers of `api_port` are told why it waits.
    pub(super) async fn migrate(&self, root: &Tasks, api_port: &TcpListener) -> Result<(), Failure> {
        if !self.raft.read(stratavore_model::migration::is_needed) {
            return Ok(());
        }
        let listener = api_port
            .as_fd()
            .try_clone_to_owned()
            .and_then(|copy| TcpListener::from_std(copy.into()))
            .map_err(|error| Failure::generic("the API port cannot be opened", &error))?;
        let tasks = root.child_group();
        let acceptor = Acceptor::new(
            "grpc",
            listener,
            self.tls.grpc(),
            AdmissionPolicy::Certified,
            self.connections.clone(),
            tasks.clone(),
        );
        let stop = tasks.cancellation_token().clone();
        tasks.spawn(TaskKind::Serve, grpc::serve_unavailable(migration::WAITING, acceptor.start(), stop));
        migration::run(self.node, &self.raft).await?;
        tasks.stop(super::SHUTDOWN_STEP_TIMEOUT).await;
        Ok(())
    }

    pub(super) fn start_raft(&self, groups: &TaskGroups, listener: TcpListener, server: RaftServer) {
        let acceptor = self.acceptor("raft", listener, self.tls.raft(), AdmissionPolicy::Certified, groups);
        let serve_task = grpc::serve_raft(
            server.into_routes(),
            acceptor.start(),
            groups.serve.cancellation_token().clone(),
        );
        groups.serve.spawn(TaskKind::Serve, serve_task);
    }

    /// Serves the port on which new nodes, hosts and users join the cluster. They have no certificate yet.
    pub(super) fn start_join_listener(&self, groups: &TaskGroups, listener: TcpListener) {
        let rate_limiter = Arc::new(Mutex::new(JoinRateLimiter::new(Instant::now())));
        let admission_policy =
            AdmissionPolicy::Unauthenticated { lifetime: join::CONNECTION_LIFETIME, rate_limiter };
        let acceptor = self.acceptor("join", listener, self.tls.join(), admission_policy, groups);
        let join = JoinHandler {
            gate: self.sessions.gate.clone(),
            node: self.node,
            raft: self.raft.clone(),
            issuer: self.issuer.clone(),
            quarantine: self.quarantine.clone(),
        };
        let serve_task = grpc::serve_join(join, acceptor.start(), groups.serve.cancellation_token().clone());
        groups.serve.spawn(TaskKind::Serve, serve_task);
    }

    /// Serves the health probes and the metrics, if there is a listener for them.
    pub(super) fn start_http(&self, groups: &TaskGroups, listener: Option<TcpListener>, data_dir: &Path) {
        let Some(listener) = listener else { return };
        let metrics = MetricSources {
            backups: self.backups.clone(),
            store: self.sessions.store.clone(),
            raft: self.raft.clone(),
            hub: self.hub.clone(),
            connections: self.connections.clone(),
            placement: self.placement_counters.clone(),
            event_export: self.history.clone(),
            notifier: self.notifier.clone(),
            event_metrics: self.event_metrics.clone(),
            quarantine: self.quarantine.clone(),
            clock: self.clock.clone(),
            started_at: self.started,
            credentials: self.tls.credentials(),
        };
        let (raft, hub, quarantine) = (self.raft.clone(), self.hub.clone(), self.quarantine.clone());
        let probes = HealthSources { raft, hub, quarantine, data_dir: data_dir.to_owned(), metrics };
        groups
            .serve
            .spawn(TaskKind::Http, http::serve(listener, probes, groups.serve.cancellation_token().clone()));
    }

    fn acceptor(
        &self,
        name: &'static str,
        listener: TcpListener,
        tls: tokio::sync::watch::Receiver<Arc<rustls::ServerConfig>>,
        admission_policy: AdmissionPolicy,
        groups: &TaskGroups,
    ) -> Acceptor {
        Acceptor::new(name, listener, tls, admission_policy, self.connections.clone(), groups.accept.clone())
    }
}
