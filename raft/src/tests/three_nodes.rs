//! Helpers that run nodes in this process, connected over plain TCP on loopback, and basic tests of a three-node cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::StreamExt;
use stratavore_model as model;
use stratavore_model::NodeId;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;

use crate::client::handle::Handle;
use crate::cluster::bootstrap::{BootstrapParams, bootstrap, prepare_learner};
use crate::cluster::timings::RaftTimings;
use crate::log::sync_point::StuckDisk;
use crate::network::{Connector, Peer, Transport};
use crate::open::{OpenParams, open};
use crate::tests::conformance::identity;

/// Far above what any step takes; a test that reaches it has failed.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The most connection attempts per second that a leader may make to a dead peer, for replication and heartbeats together.
const DIALS_PER_SECOND_MAX: usize = 20;

pub(crate) struct Node {
    id: u64,
    dir: TempDir,
    timings: RaftTimings,
    pub(crate) address: SocketAddr,
    /// `None` while the node is stopped.
    handle: Option<Handle>,
    server: JoinHandle<()>,
    /// How many connections this node has tried to open to its peers.
    pub(crate) dials: Arc<AtomicUsize>,
    connections: Connections,
}

/// A node's accepted connections. They are closed when it is stopped, as if its process had exited.
type Connections = Arc<Mutex<Vec<std::net::TcpStream>>>;

/// Connects to peers over plain TCP, and counts each attempt in `dials`.
pub(crate) fn connector(dials: Arc<AtomicUsize>) -> Connector {
    Arc::new(move |peer: Peer| {
        dials.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            let stream = TcpStream::connect(&peer.address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Transport>)
        })
    })
}

/// Returns a socket that is bound but does not listen, and its address. The address refuses connections while the socket is kept.
pub(crate) fn refusing_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}

impl Node {
    /// Starts node `id`; node 1 creates the cluster, the others wait to be added.
    pub(crate) async fn start(id: u64) -> Self {
        Self::start_with(id, RaftTimings::slow()).await
    }

    async fn start_with(id: u64, timings: RaftTimings) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let cluster_id = identity().cluster_id;
        if id == 1 {
            let first = entry(model::Actor::System, init_cluster());
            let raft_address = address.to_string();
            bootstrap(dir.path(), BootstrapParams { node_id: NodeId(1), cluster_id, raft_address, first })
                .await
                .unwrap();
        } else {
            prepare_learner(dir.path(), NodeId(id), cluster_id).unwrap();
        }
        let dials = Arc::new(AtomicUsize::new(0));
        let connections = Connections::default();
        let params = params(id, dir.path(), timings, &dials);
        let (handle, server) = serve(params, listener, &connections).await;
        Self { id, dir, timings, address, handle: Some(handle), server, dials, connections }
    }

    /// Starts again on the same address, after [`Self::stop`].
    pub(crate) async fn restart(&mut self) {
        let listener = TcpListener::bind(self.address).await.unwrap();
        let params = params(self.id, self.dir.path(), self.timings, &self.dials);
        let (handle, server) = serve(params, listener, &self.connections).await;
        (self.handle, self.server) = (Some(handle), server);
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.handle.as_ref().unwrap()
    }

    pub(crate) fn data_dir(&self) -> &std::path::Path {
        self.dir.path()
    }

    /// Stops the node as if its process had been killed: it does not transfer leadership first.
    pub(crate) async fn stop(&mut self) {
        self.server.abort();
        (&mut self.server).await.ok();
        self.cut_connections();
        self.handle.take().unwrap().shutdown().await;
    }

    /// Closes all accepted connections, as a firewall might. The port keeps listening.
    pub(crate) fn cut_connections(&self) {
        for connection in self.connections.lock().unwrap().drain(..) {
            connection.shutdown(std::net::Shutdown::Both).ok();
        }
    }
}

fn params(id: u64, dir: &std::path::Path, timings: RaftTimings, dials: &Arc<AtomicUsize>) -> OpenParams {
    OpenParams {
        data_dir: dir.to_path_buf(),
        node_id: NodeId(id),
        cluster_id: identity().cluster_id,
        timings,
        connector: Some(connector(dials.clone())),
    }
}

async fn serve(
    params: OpenParams,
    listener: TcpListener,
    connections: &Connections,
) -> (Handle, JoinHandle<()>) {
    let (handle, server) = open(params).await.unwrap();
    let accepted = connections.clone();
    let incoming = TcpListenerStream::new(listener).map(move |stream| {
        let stream = stream?.into_std()?;
        accepted.lock().unwrap().push(stream.try_clone()?);
        TcpStream::from_std(stream)
    });
    let serving =
        tonic::transport::Server::builder().add_routes(server.into_routes()).serve_with_incoming(incoming);
    (handle, tokio::spawn(async move { serving.await.unwrap() }))
}

pub(crate) fn entry(actor: model::Actor, command: model::Command) -> model::Entry {
    model::Entry { actor, request_id: None, at: model::Millis(1000), term: None, command }
}

fn init_cluster() -> model::Command {
    model::Command::InitCluster(Box::new(model::command::InitCluster {
        wants_task_hold: false,
        cluster: identity().cluster_id,
        nonce: [1; 16],
        lease: model::LeaseSettings::default(),
        ca_cert_der: Vec::new(),
        ca_key_der: model::SecretBytes::new(vec![1]),
        node: NodeId(1),
        node_addresses: model::NodeAddresses::default(),
        node_spki: [1; 32],
        node_version: String::new(),
        admin: "admin".parse().unwrap(),
        admin_spki: [2; 32],
        version: model::NEWEST_CLUSTER_VERSION,
        node_max_version: model::NEWEST_CLUSTER_VERSION,
    }))
}

/// An entry that creates the project `p{n}`.
pub(crate) fn create_project_entry(n: usize) -> model::Entry {
    let create = model::command::CreateProject {
        name: format!("p{n}").parse().unwrap(),
        path: "/tmp".into(),
        command: Vec::new(),
        max_runners: 0,
        agent: String::new(),
        max_memory_bytes: 0,
        time_zone: String::new(),
        repository: None,
    };
    entry(model::Actor::User("admin".parse().unwrap()), model::Command::CreateProject(create))
}

/// Creates one project for each number, and returns the index of the last entry.
pub(crate) async fn propose(handle: &Handle, numbers: std::ops::Range<usize>) -> u64 {
    let mut last = 0;
    for n in numbers {
        let applied = handle.propose(create_project_entry(n)).await.unwrap();
        assert!(applied.reply.rejected().is_none(), "{:?}", applied.reply);
        last = applied.index;
    }
    last
}

/// Waits until `node` has applied `index`.
pub(crate) async fn wait_until_applied(node: &Node, index: u64) {
    let mut applied = node.handle().subscribe_to_applied_index();
    let waited = tokio::time::timeout(TIMEOUT, applied.wait_for(|applied| *applied >= index)).await;
    waited.expect("the node catches up").unwrap();
}

/// Waits until both nodes have applied `index`, and asserts that their states and events are equal.
pub(crate) async fn assert_same_state(a: &Node, b: &Node, index: u64) {
    wait_until_applied(a, index).await;
    wait_until_applied(b, index).await;
    // On a busy machine, an election may append another entry, so wait until both nodes are at the same index.
    let at_same_index = async {
        loop {
            let ((index_a, digest_a), (index_b, digest_b)) = (a.handle().digest(), b.handle().digest());
            if index_a == index_b {
                return (digest_a, digest_b);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let (digest_a, digest_b) =
        tokio::time::timeout(TIMEOUT, at_same_index).await.expect("both nodes reach the same index");
    assert_eq!(digest_a, digest_b);
    assert_eq!(a.handle().events_after(None, 1000).unwrap(), b.handle().events_after(None, 1000).unwrap());
}

/// Starts three voters with ten projects. Node 1 is the leader.
pub(crate) async fn cluster() -> BTreeMap<u64, Node> {
    cluster_with(RaftTimings::slow()).await
}

pub(crate) async fn cluster_with(timings: RaftTimings) -> BTreeMap<u64, Node> {
    let mut nodes = BTreeMap::new();
    for id in 1..=3 {
        nodes.insert(id, Node::start_with(id, timings).await);
    }
    let leader = nodes[&1].handle();
    propose(leader, 0..10).await;
    for id in 2..=3 {
        // A membership change names the membership that the caller has seen.
        let seen = leader.membership();
        leader.add_learner(&seen, NodeId(id), nodes[&id].address.to_string()).await.unwrap();
        // A second change is refused, because `seen` is now out of date.
        let (_socket, dead) = refusing_port();
        assert!(leader.add_learner(&seen, NodeId(9), dead).await.is_err());
    }
    let seen = leader.membership();
    leader.set_voters(&seen, [1, 2, 3].map(NodeId)).await.unwrap();
    assert_eq!(leader.membership().voters().count(), 3);
    // Two of three nodes are enough to commit, so on a busy machine the third may have applied nothing yet.
    let last = *leader.subscribe_to_applied_index().borrow();
    for node in nodes.values() {
        wait_until_applied(node, last).await;
        // The core publishes its membership apart from the state machine, which can be ahead of it.
        let waiter = node.handle().raft().wait(Some(TIMEOUT));
        waiter.voter_ids([1, 2, 3], "the node knows all voters").await.unwrap();
    }
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_voters_agree_and_survive_the_loss_of_their_leader() {
    let mut nodes = cluster().await;
    let last = propose(nodes[&1].handle(), 10..60).await;
    assert_same_state(&nodes[&1], &nodes[&2], last).await;
    assert_same_state(&nodes[&1], &nodes[&3], last).await;

    nodes.get_mut(&1).unwrap().stop().await;
    let mut leadership = nodes[&2].handle().leadership();
    let election = tokio::time::timeout(TIMEOUT, async {
        let other = |id: NodeId| id != NodeId(1);
        leadership.wait_for(|now| now.leader.is_some_and(other)).await.unwrap().leader.unwrap()
    });
    let new_leader = election.await.expect("another node becomes the leader");
    let last = propose(nodes[&new_leader.0].handle(), 60..70).await;
    assert_same_state(&nodes[&2], &nodes[&3], last).await;
    nodes[&new_leader.0].handle().linearize().await.unwrap();

    // The dead peer is dialled with back-off, not in a loop; how often depends on how long the writes take.
    let dials = nodes[&new_leader.0].dials.clone();
    let (before, began) = (dials.load(Ordering::Relaxed), Instant::now());
    propose(nodes[&new_leader.0].handle(), 70..200).await;
    let (attempts, took) = (dials.load(Ordering::Relaxed) - before, began.elapsed());
    let bound = 100 + DIALS_PER_SECOND_MAX * usize::try_from(took.as_secs()).unwrap();
    assert!(attempts < bound, "{attempts} connection attempts in {took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_stuck_disk_still_commits_through_its_followers() {
    let nodes = cluster().await;
    let leader = nodes[&1].handle();
    // Until this is dropped, nothing in the leader's directory can be synced to disk.
    let stuck = StuckDisk::covering(nodes[&1].data_dir());
    // Each proposal commits although the leader has not synced it to its own disk.
    propose(leader, 10..30).await;
    leader.linearize().await.unwrap();
    let last = propose(nodes[&2].handle(), 30..40).await;
    assert!(leader.leadership().borrow().is_leader, "node 1 is still the leader");
    drop(stuck);
    assert_same_state(&nodes[&1], &nodes[&3], last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_catches_up_by_snapshot_and_keeps_it_after_a_restart() {
    let first = Node::start(1).await;
    let leader = first.handle();
    let last = propose(leader, 0..50).await;
    // Purge the whole log, so that a new node can catch up only by a snapshot.
    leader.raft().trigger().snapshot().await.unwrap();
    let built = leader.raft().wait(Some(TIMEOUT));
    built.metrics(|metrics| metrics.snapshot.is_some_and(|id| id.index() >= last), "snapshot").await.unwrap();
    leader.raft().trigger().purge_log(last).await.unwrap();
    let purged = leader.raft().wait(Some(TIMEOUT));
    purged.metrics(|metrics| metrics.purged.is_some_and(|id| id.index() >= last), "purged").await.unwrap();

    let mut second = Node::start(2).await;
    let mut changes = second.handle().subscribe_to_changes();
    let seen = leader.membership();
    leader.add_learner(&seen, NodeId(2), second.address.to_string()).await.unwrap();
    let last = propose(leader, 50..60).await;
    assert_same_state(&first, &second, last).await;
    assert!(changes.recv().await.unwrap().state_replaced, "the new node's first change is a snapshot");

    let digest = second.handle().digest();
    second.stop().await;
    let params = OpenParams {
        data_dir: second.dir.path().to_path_buf(),
        node_id: NodeId(2),
        cluster_id: identity().cluster_id,
        timings: RaftTimings::slow(),
        connector: None,
    };
    let (handle, _server) = open(params).await.unwrap();
    assert_eq!(handle.digest(), digest);
    assert_eq!(handle.metrics().role, crate::Role::Learner);
}
