//! Tests that a node detects altered rows in its state database and rebuilds its state from a peer (rule P24 in docs/internals/protocol.md). The
//! digest is a hash over all rows, and a scrub rereads the rows from disk to check it.
//!
//! Also tests backups, restores and the recovery from a lost quorum. Each restore or recovery raises the incarnation (rule P1).
//!
//! `cluster()` starts three voters with ten projects, and node 1 leads. `propose` creates one project for each number in a range, and
//! returns the index of the last entry.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use stratavore_model as model;
use stratavore_model::NodeId;

use crate::cluster::backup::BackupHeader;
use crate::cluster::lost_quorum::recover_lost_quorum;
use crate::cluster::recover::{RecoverParams, recover_accepting_data_loss};
use crate::cluster::restore::{RestoreParams, read_backup_header, restore_from_file};
use crate::cluster::timings::RaftTimings;
use crate::error::{BackupError, OpenError};
use crate::fault::{DigestHandling, alter_project_paths};
use crate::open::{OpenParams, open};
use crate::tests::conformance::identity;
use crate::tests::three_nodes::{Node, assert_same_state, cluster, create_project_entry, propose};

fn node_set(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p24_altered_rows_are_found_and_the_state_is_rebuilt_from_a_peer() {
    let mut nodes = cluster().await;
    let last = propose(nodes[&1].handle(), 10..80).await;
    assert_same_state(&nodes[&1], &nodes[&2], last).await;
    assert_same_state(&nodes[&1], &nodes[&3], last).await;
    let report = nodes[&2].handle().compare_digests().await;
    assert_eq!((report.agree, report.differ, report.disputed), (node_set(&[1, 2, 3]), node_set(&[]), false));
    assert_eq!(nodes[&3].handle().scrub().await.unwrap(), None);

    nodes.get_mut(&3).unwrap().stop().await;
    // The stored digest stays as it was, as with a broken disk.
    alter_project_paths(nodes[&3].data_dir(), DigestHandling::Kept).unwrap();
    propose(nodes[&1].handle(), 80..120).await;
    nodes.get_mut(&3).unwrap().restart().await;
    // The node detects the damage by itself, because the rows do not match their stored digest.
    assert!(nodes[&3].handle().state_damage().is_some_and(|damage| damage.contains("digest")));
    // Every node also detects it by comparing digests with the majority.
    let last = propose(nodes[&1].handle(), 120..160).await;
    for id in 1..=3 {
        crate::tests::three_nodes::wait_until_applied(&nodes[&id], last).await;
    }
    for id in 1..=3 {
        let found = nodes[&id].handle().compare_digests().await;
        assert!(found.index > 0);
        assert_eq!(
            (found.agree, found.differ),
            (node_set(&[1, 2]), node_set(&[3])),
            "as reported by node {id}"
        );
    }

    let unknown = nodes[&3].handle().rebuild_state_from(NodeId(9)).await.unwrap_err();
    assert!(unknown.to_string().contains("node 9"), "{unknown}");
    let mut changes = nodes[&3].handle().subscribe_to_changes();
    nodes[&3].handle().rebuild_state_from(NodeId(2)).await.unwrap();
    assert!(
        changes.recv().await.unwrap().state_replaced,
        "subscribers are told to read the whole state again"
    );
    assert_eq!(nodes[&3].handle().state_damage(), None);
    assert_eq!(nodes[&3].handle().scrub().await.unwrap(), None);
    let last = propose(nodes[&3].handle(), 160..200).await;
    assert_same_state(&nodes[&1], &nodes[&3], last).await;
    assert_eq!(nodes[&1].handle().compare_digests().await.differ, node_set(&[]));

    // The repair persists across a restart.
    nodes.get_mut(&3).unwrap().stop().await;
    nodes.get_mut(&3).unwrap().restart().await;
    assert_eq!(nodes[&3].handle().state_damage(), None);
    assert_same_state(&nodes[&1], &nodes[&3], last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p24_a_state_is_rebuilt_while_entries_are_being_written() {
    let nodes = cluster().await;
    let writer = {
        let handle = nodes[&1].handle().clone();
        tokio::spawn(async move { propose(&handle, 1000..1300).await })
    };
    for _ in 0..5 {
        nodes[&2].handle().rebuild_state_from(NodeId(3)).await.unwrap();
    }
    let last = writer.await.unwrap();
    assert_same_state(&nodes[&1], &nodes[&2], last).await;
    assert_eq!(nodes[&2].handle().scrub().await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_a_lost_quorum_is_recovered_from_one_node_under_a_raised_incarnation() {
    let mut nodes = cluster().await;
    let last = propose(nodes[&1].handle(), 10..60).await;
    crate::tests::three_nodes::wait_until_applied(&nodes[&2], last).await;
    for id in 1..=3 {
        nodes.get_mut(&id).unwrap().stop().await;
    }
    let recover_params = |node: u64| RecoverParams {
        node_id: NodeId(node),
        cluster_id: identity().cluster_id,
        nonce: [3; 16],
        at: model::Millis(9000),
    };
    let dir = nodes[&2].data_dir().to_path_buf();
    // `recover_accepting_data_loss` is only for a cluster with a single voter.
    let wrong = recover_accepting_data_loss(&dir, recover_params(2)).await.unwrap_err();
    assert!(wrong.to_string().contains("3 voters"), "{wrong}");
    let recovered = recover_lost_quorum(&dir, recover_params(2)).await.unwrap();
    assert_eq!(recovered.incarnation, 2);
    assert!(recovered.last_kept >= last);
    assert!(recovered.losses.iter().any(|line| line.contains("1, 3")), "{:?}", recovered.losses);

    nodes.get_mut(&2).unwrap().restart().await;
    let alone = nodes[&2].handle();
    assert_eq!(alone.membership().voters().collect::<Vec<_>>(), [NodeId(2)]);
    assert_eq!(alone.read(|state| state.projects().len()), 60);
    propose(alone, 60..65).await;
    // A new node can join. It gets a snapshot, because the log begins after the recovered state.
    let fresh = Node::start(4).await;
    alone.add_learner(&alone.membership(), NodeId(4), fresh.address.to_string()).await.unwrap();
    let last = propose(alone, 65..70).await;
    assert_same_state(&nodes[&2], &fresh, last).await;
}

/// The parameters for restoring a backup as this node. The restore also creates one more project.
fn params(node: u64) -> RestoreParams {
    RestoreParams {
        node_id: NodeId(node),
        cluster_id: Some(identity().cluster_id),
        raft_address: "127.0.0.1:1".into(),
        nonce: [9; 16],
        incarnation_min: 0,
        now: model::Millis(5000),
        follow_up_entries: vec![create_project_entry(700)],
    }
}

async fn backup_of(node: &Node, path: &Path) -> BackupHeader {
    node.handle().snapshot_to_file(path, None).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_a_backup_restores_everything_under_a_raised_incarnation() {
    let nodes = cluster().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    let last = propose(nodes[&1].handle(), 10..60).await;
    // Even a backup taken on a follower includes everything that was acknowledged before.
    let header = backup_of(&nodes[&3], &file).await;
    assert!(header.index >= last && header.incarnation == 1 && header.node_id == NodeId(3), "{header:?}");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file is left");
    assert_eq!(read_backup_header(&file).unwrap(), header);
    propose(nodes[&1].handle(), 60..70).await;
    assert!(backup_of(&nodes[&1], &file).await.index > header.index, "the older backup is overwritten");

    let target = dir.path().join("restored");
    let (restored, ()) = restore_from_file(&file, &target, |_, _| Ok((params(7), ()))).await.unwrap();
    assert_eq!(restored.incarnation, 2);
    let again = restore_from_file(&file, &target, |_, _| Ok((params(7), ()))).await.unwrap_err();
    assert!(matches!(again, BackupError::Open(OpenError::AlreadyInitialized { .. })), "{again}");

    let open_params = OpenParams {
        data_dir: target,
        node_id: NodeId(7),
        cluster_id: identity().cluster_id,
        timings: RaftTimings::default(),
        connector: None,
    };
    let (handle, _server) = open(open_params).await.unwrap();
    assert_eq!(handle.read(model::State::incarnation), 2);
    // 10 at the start of the cluster, 60 more, and the one that the restore was given.
    assert_eq!(handle.read(|state| state.projects().len()), 71);
    assert_eq!(handle.state_damage(), None);
    assert_eq!(handle.membership().voters().collect::<Vec<_>>(), [NodeId(7)]);
    let applied = handle.propose(create_project_entry(800)).await.unwrap();
    assert!(applied.reply.rejected().is_none() && applied.index > restored.backup.index);
    let events = handle.events_after(None, 1000).unwrap();
    assert!(events.len() > 60, "the events must be restored too: {}", events.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_or_foreign_backup_is_refused_and_leaves_nothing() {
    let node = Node::start(1).await;
    propose(node.handle(), 0..20).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    backup_of(&node, &file).await;
    let whole = fs::read(&file).unwrap();
    let target = dir.path().join("target");

    let mut foreign = params(7);
    foreign.cluster_id = Some("fedcba9876543210".parse().unwrap());
    let other = restore_from_file(&file, &target, |_, _| Ok((foreign, ()))).await.unwrap_err();
    assert!(matches!(other, BackupError::OtherCluster { .. }), "{other}");

    let mut flipped = whole.clone();
    let middle = flipped.len() / 2;
    flipped[middle] ^= 1;
    for broken in [&whole[..whole.len() - 1], &whole[..30], &flipped, b"something else entirely"] {
        fs::write(&file, broken).unwrap();
        let refused = restore_from_file(&file, &target, |_, _| Ok((params(7), ()))).await.unwrap_err();
        assert!(matches!(refused, BackupError::Damaged { .. }), "{refused}");
        let left = fs::read_dir(&target).map_or(0, Iterator::count);
        assert_eq!(left, 0, "a refused restore leaves nothing behind");
    }
    fs::write(&file, &whole).unwrap();
    restore_from_file(&file, &target, |_, _| Ok((params(7), ()))).await.unwrap();
}
