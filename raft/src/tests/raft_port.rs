//! Tests of the raft port. A node must refuse appends while it receives a snapshot, and a snapshot while it applies entries (rule P20 in
//! docs/internals/protocol.md). A client must not connect before it has a request, and must end a fully answered series of appends (an exchange)
//! without an error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use openraft::entry::RaftEntry;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use stratavore_model as model;
use stratavore_model::NodeId;
use stratavore_proto::raft as pb;
use stratavore_proto::raft::snapshot_request::Part;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::cluster::bootstrap::create_stores;
use crate::cluster::timings::RaftTimings;
use crate::db::{self, FORMAT_VERSION, Recovery};
use crate::fatal::FatalFailures;
use crate::layout::Layout;
use crate::log::tail::{Scan, Tail};
use crate::metrics::Counters;
use crate::network::Connector;
use crate::network::client::{Client, Network, PeerClient};
use crate::open::{OpenParams, Stores, assemble, open, open_mark, open_stores, start};
use crate::record::raft_types::{log_id_to_pb, stored_membership_to_pb, vote_to_pb};
use crate::state::db::Identity;
use crate::state::store::StateStore;
use crate::tests::conformance::identity;
use crate::tests::reopen::sample_log;
use crate::tests::three_nodes::{Node, TIMEOUT, connector, refusing_port};
use crate::types::{LogEntry, Member, Membership, StoredMembership, TypeConfig, Vote, log_id};

fn network(connector: Connector) -> Network {
    Network::new(identity().cluster_id, Some(connector))
}

pub(crate) fn client_of(node: &Node) -> Client {
    network(connector(Arc::default())).client(2, &node.address.to_string())
}

fn leader_vote() -> Vote {
    Vote::new_committed(1, 1)
}

/// The append that an idle leader sends.
pub(crate) fn heartbeat() -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest { vote: leader_vote(), prev_log_id: None, entries: Vec::new(), leader_commit: None }
}

async fn send_heartbeat(client: &mut Client) -> Result<pb::AppendResponse, Status> {
    let request =
        pb::AppendRequest { vote: Some(vote_to_pb(&leader_vote())), ..pb::AppendRequest::default() };
    let mut answers = client.append(futures::stream::iter([request])).await?.into_inner();
    answers.message().await?.ok_or_else(|| Status::aborted("not answered"))
}

fn header() -> pb::SnapshotRequest {
    let header = pb::SnapshotHeader {
        vote: Some(vote_to_pb(&leader_vote())),
        last: Some(log_id_to_pb(&log_id(1, 50))),
        membership: Some(stored_membership_to_pb(&StoredMembership::default())),
        row_format: FORMAT_VERSION,
        ..pb::SnapshotHeader::default()
    };
    pb::SnapshotRequest { part: Some(Part::Header(header)) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p20_appends_are_refused_while_a_snapshot_is_being_received() {
    let node = Node::start(2).await;
    let mut client = client_of(&node);
    send_heartbeat(&mut client).await.expect("an idle follower answers");

    let (parts, receiver) = mpsc::channel(1);
    let mut offering = client_of(&node);
    let transfer = tokio::spawn(async move { offering.snapshot(ReceiverStream::new(receiver)).await });
    parts.send(header()).await.unwrap();
    let busy = async {
        loop {
            match send_heartbeat(&mut client).await {
                Err(status) if status.message().contains("a snapshot is being installed") => return status,
                _ => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let busy = tokio::time::timeout(TIMEOUT, busy).await.expect("the follower is busy");
    assert_eq!(busy.code(), Code::Unavailable);
    let second = client.snapshot(futures::stream::iter([header()])).await.unwrap_err();
    assert_eq!(second.code(), Code::Unavailable);
    assert!(second.message().contains("another snapshot"), "{second}");

    // Interrupt the transfer: it leaves no files behind, and appends are accepted again.
    drop(parts);
    let broken = transfer.await.unwrap().unwrap_err();
    assert!(broken.message().contains("broke off"), "{broken}");
    send_heartbeat(&mut client).await.expect("appends are accepted again");
    let left = std::fs::read_dir(node.data_dir().join("state")).unwrap();
    assert!(
        left.filter_map(Result::ok).all(|file| !file.file_name().to_string_lossy().starts_with("incoming"))
    );
}

/// While this is true, [`blockable_apply`] blocks.
static APPLY_BLOCKED: AtomicBool = AtomicBool::new(false);

fn blockable_apply(
    state: &mut model::State,
    changes: &mut model::Changes,
    at: model::LogPosition,
    entry: &model::Entry,
) -> model::Outcome {
    while APPLY_BLOCKED.load(Ordering::SeqCst) {
        std::thread::sleep(Duration::from_millis(1));
    }
    model::apply(state, changes, at, entry)
}

/// Opens the stores like `open_stores`, but with [`blockable_apply`] as the function that applies entries.
fn stores_with_blockable_apply(layout: &Layout, identity: Identity) -> Stores {
    let log = db::open_log(&layout.log_dir(), false, Recovery::RefuseDamage).unwrap();
    let Scan::Intact(tail) = Tail::scan(&log).unwrap() else { panic!("a damaged log") };
    let (counters, fatal) = (Arc::<Counters>::default(), FatalFailures::new(layout.disk_reserve_file()));
    let state =
        StateStore::open(layout.clone(), identity, blockable_apply, counters.clone(), fatal.clone()).unwrap();
    assemble(log, tail, open_mark(layout).unwrap(), state, counters, fatal).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn p20_a_snapshot_is_accepted_only_when_everything_committed_is_applied() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let identity = Identity { node_id: NodeId(2), ..identity() };
    create_stores(&layout, &identity).unwrap();
    let stores = stores_with_blockable_apply(&layout, identity);
    let (_node, server) = start(stores, RaftTimings::slow(), Some(connector(Arc::default()))).await.unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let routes = tonic::transport::Server::builder().add_routes(server.into_routes());
    let serving = tokio::spawn(routes.serve_with_incoming(incoming));

    APPLY_BLOCKED.store(true, Ordering::SeqCst);
    let committed = AppendEntriesRequest::<TypeConfig> {
        vote: leader_vote(),
        prev_log_id: None,
        entries: sample_log(4),
        leader_commit: Some(log_id(1, 3)),
    };
    let mut peer = peer(connector(Arc::default()), address.clone()).await;
    let answers = peer.stream_append(futures::stream::iter([committed]), option()).await.unwrap();
    assert!(answers.collect::<Vec<_>>().await.iter().all(|answer| matches!(answer, Ok(Ok(_)))));
    let mut client = network(connector(Arc::default())).client(2, &address);
    let early = client.snapshot(futures::stream::iter([header()])).await.unwrap_err();
    // Unblock before any assertion can fail, because a blocked task would keep the test process from exiting.
    APPLY_BLOCKED.store(false, Ordering::SeqCst);
    assert!(early.message().contains("busy: committed entries"), "{early}");
    assert_eq!(early.code(), Code::Unavailable, "this code makes the leader retry the snapshot");

    // Retry as a leader would, because openraft learns of an applied entry a moment after the state has changed.
    let offered = async {
        loop {
            let refused = client.snapshot(futures::stream::iter([header()])).await.unwrap_err();
            if !refused.message().contains("busy") {
                return refused;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let status = tokio::time::timeout(TIMEOUT, offered).await.expect("the committed entries are applied");
    // The snapshot was accepted this time. It fails only because the stream ends after the header.
    assert!(status.message().contains("broke off"), "{status}");
    serving.abort();
}

async fn peer(connector: Connector, address: String) -> PeerClient {
    network(connector).new_client(2, &Member { raft_address: address }).await
}

fn option() -> RPCOption {
    RPCOption::new(TIMEOUT)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fully_answered_append_stream_ends_without_an_error() {
    let node = Node::start(2).await;
    let mut peer = peer(connector(Arc::default()), node.address.to_string()).await;
    for _ in 0..3 {
        let requests = futures::stream::iter([heartbeat(), heartbeat(), heartbeat()]);
        let answers: Vec<_> = peer.stream_append(requests, option()).await.unwrap().collect().await;
        assert_eq!(answers.len(), 3, "{answers:?}");
        assert!(answers.iter().all(|answer| matches!(answer, Ok(Ok(_)))), "{answers:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_peer_is_not_dialled_before_there_is_a_request() {
    let dials = Arc::new(AtomicUsize::new(0));
    let (_socket, dead) = refusing_port();
    let mut peer = peer(connector(dials.clone()), dead).await;
    let nothing = futures::stream::pending::<AppendEntriesRequest<TypeConfig>>();
    let exchange = tokio::time::timeout(Duration::from_millis(200), peer.stream_append(nothing, option()));
    assert!(exchange.await.is_err(), "the client waits for the first request");
    assert_eq!(dials.load(Ordering::Relaxed), 0);
    assert!(peer.stream_append(futures::stream::iter([heartbeat()]), option()).await.is_err());
    assert!(dials.load(Ordering::Relaxed) >= 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p20_entries_known_to_be_committed_are_applied_before_the_port_opens() {
    let (_socket, dead) = refusing_port();
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    create_stores(&layout, &identity()).unwrap();
    {
        let mut log = open_stores(&layout, identity()).unwrap().log;
        let mut entries = sample_log(12);
        // Two voters, and the other is down: there is no leader, and nothing new is committed.
        let nodes: std::collections::BTreeMap<u64, Member> =
            [1, 2].map(|id| (id, Member { raft_address: dead.clone() })).into();
        let members = Membership::new(vec![[1, 2].into()], nodes).unwrap();
        entries[0] = LogEntry::new_membership(log_id(1, 0), members);
        log.blocking_append(entries).await.unwrap();
        log.save_vote(&leader_vote()).await.unwrap();
        log.save_committed(Some(log_id(1, 9))).await.unwrap();
        log.close().await.unwrap();
    }
    let params = OpenParams {
        data_dir: dir.path().to_path_buf(),
        node_id: identity().node_id,
        cluster_id: identity().cluster_id,
        timings: RaftTimings::slow(),
        connector: Some(connector(Arc::default())),
    };
    let (handle, _server) = open(params).await.unwrap();
    assert_eq!(
        *handle.subscribe_to_applied_index().borrow(),
        9,
        "exactly the entries known to be committed are applied"
    );
}
