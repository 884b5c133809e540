//! Tests that the log and the state can be reopened after each kind of operation, even without a clean stop, and that damage is detected.
//!
//! "The mark" is the high-water mark: a file outside the log that records how far the log has been synced (rule P19 in docs/internals/protocol.md).

use std::io;
use std::sync::Arc;

use futures::stream;
use openraft::alias::SnapshotOf;
use openraft::entry::RaftEntry;
use openraft::storage::{
    RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine,
};
use prost::Message;
use rocksdb::WriteBatch;
use stratavore_model as model;
use tempfile::TempDir;

use crate::cluster::bootstrap::create_stores;
use crate::db::{self, LOGS, META, Recovery, column_family};
use crate::error::OpenError;
use crate::layout::Layout;
use crate::log::mark::{Mark, MarkFile};
use crate::log::store::{LogStore, MetaCell};
use crate::metrics::Counters;
use crate::open::{Stores, open_stores};
use crate::record::encode_entry;
use crate::record::raft_types::vote_to_pb;
use crate::state::machine::StateMachine;
use crate::state::store::StateStore;
use crate::tests::conformance::identity;
use crate::types::{
    Command, LogEntry, LogId, Member, Membership, StoredMembership, TypeConfig, Vote, log_id,
};

/// The data directory of a node. Nothing runs on it.
struct Node {
    _dir: TempDir,
    layout: Layout,
}

impl Node {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        create_stores(&layout, &identity()).unwrap();
        Self { _dir: dir, layout }
    }

    fn open(&self) -> Result<Stores, OpenError> {
        open_stores(&self.layout, identity())
    }

    fn log(&self) -> LogStore {
        self.open().unwrap().log
    }

    /// Drops the store as a dying process would, and opens it again.
    fn reopened(&self, log: LogStore) -> LogStore {
        drop(log);
        self.log()
    }

    /// Opens the log database directly, without the checks of the log store.
    fn raw_log(&self) -> rocksdb::DB {
        let create = false;
        db::open_log(&self.layout.log_dir(), create, Recovery::RefuseDamage).unwrap()
    }
}

/// Entries without a command, one for each index.
pub(crate) fn blanks(term: u64, indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
    indexes.map(|index| LogEntry::new_blank(log_id(term, index))).collect()
}

async fn log_ids(log: &mut LogStore) -> Vec<LogId> {
    log.try_get_log_entries(0..).await.unwrap().into_iter().map(|entry| entry.log_id).collect()
}

#[tokio::test]
async fn the_log_survives_reopening_after_each_kind_of_write() {
    let node = Node::new();
    let mut log = node.log();
    log.blocking_append(blanks(1, 0..10)).await.unwrap();
    let mut log = node.reopened(log);
    assert_eq!(log_ids(&mut log).await.len(), 10);

    let vote = Vote::new_committed(3, 1);
    log.save_vote(&vote).await.unwrap();
    let mut log = node.reopened(log);
    assert_eq!(log.read_vote().await.unwrap(), Some(vote));

    log.save_committed(Some(log_id(1, 7))).await.unwrap();
    log.close().await.unwrap();
    let mut log = node.reopened(log);
    assert_eq!(log.read_committed().await.unwrap(), Some(log_id(1, 7)));

    log.truncate_after(Some(log_id(1, 7))).await.unwrap();
    let mut log = node.reopened(log);
    assert_eq!(log_ids(&mut log).await.last(), Some(&log_id(1, 7)));

    log.blocking_append(blanks(3, 8..12)).await.unwrap();
    let mut log = node.reopened(log);
    assert_eq!(log_ids(&mut log).await.last(), Some(&log_id(3, 11)));

    log.purge(log_id(1, 5)).await.unwrap();
    let mut log = node.reopened(log);
    assert_eq!(log_ids(&mut log).await.first(), Some(&log_id(1, 6)));
    assert_eq!(log.get_log_state().await.unwrap().last_purged_log_id, Some(log_id(1, 5)));

    log.purge(log_id(3, 20)).await.unwrap();
    let mut log = node.reopened(log);
    assert_eq!(log_ids(&mut log).await, []);
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(log_id(3, 20)));

    log.blocking_append(blanks(4, 21..23)).await.unwrap();
    let mut log = node.reopened(log);
    assert_eq!(log_ids(&mut log).await, [log_id(4, 21), log_id(4, 22)]);
}

#[tokio::test]
async fn entries_older_than_the_cache_are_readable_and_an_append_with_a_gap_fails() {
    let node = Node::new();
    let mut log = node.log();
    for chunk in 0..6 {
        log.blocking_append(blanks(1, chunk * 1000..(chunk + 1) * 1000)).await.unwrap();
    }
    let all = log_ids(&mut log).await;
    assert_eq!(all.len(), 6000);
    assert_eq!((all[0].index(), all[5999].index()), (0, 5999));
    assert!(log.blocking_append(blanks(1, 6001..6002)).await.is_err());
    assert!(!log.limited_get_log_entries(10, 20).await.unwrap().is_empty());
}

#[tokio::test]
async fn p19_the_mark_advances_with_the_log_and_is_lowered_before_a_truncation() {
    let node = Node::new();
    let mut log = node.log();
    log.blocking_append(blanks(1, 0..10)).await.unwrap();
    log.close().await.unwrap();
    let last = || MarkFile::open(&node.layout.high_water_mark_file()).unwrap().unwrap().last_written().last;
    assert_eq!(last(), Some(log_id(1, 9)));
    log.truncate_after(Some(log_id(1, 4))).await.unwrap();
    assert_eq!(last(), Some(log_id(1, 4)), "the mark is lowered immediately, not by the periodic update");
    log.truncate_after(None).await.unwrap();
    assert_eq!(last(), None);
    drop(log);
    node.open().unwrap();
}

/// Applies `change` directly to the log database, and expects that opening the node fails with a corruption error that contains `detail`.
async fn assert_corrupt_after(change: impl FnOnce(&rocksdb::DB, &mut WriteBatch), detail: &str) {
    let node = Node::new();
    let mut log = node.log();
    log.blocking_append(blanks(1, 0..10)).await.unwrap();
    drop(log);
    {
        let raw = node.raw_log();
        let mut batch = WriteBatch::default();
        change(&raw, &mut batch);
        raw.write(batch).unwrap();
        raw.flush_wal(true).unwrap();
    }
    match node.open().map(|_| ()) {
        Err(OpenError::Corrupt { file, detail: found, .. }) => {
            assert!(file.starts_with(node.layout.log_dir()), "{}", file.display());
            assert!(found.contains(detail), "{found}");
        }
        other => panic!("{other:?}"),
    }
}

fn stored_entry(raw: &rocksdb::DB, index: u64) -> Vec<u8> {
    raw.get_cf(column_family(raw, LOGS).unwrap(), index.to_be_bytes()).unwrap().unwrap()
}

fn log_family(raw: &rocksdb::DB) -> &rocksdb::ColumnFamily {
    column_family(raw, LOGS).unwrap()
}

#[tokio::test]
async fn p19_missing_foreign_misplaced_and_altered_entries_are_detected() {
    assert_corrupt_after(
        |raw, batch| batch.delete_cf(log_family(raw), 4_u64.to_be_bytes()),
        "entry 4 is missing",
    )
    .await;
    // An entry with a valid checksum that belongs to a different log: it names 77 as the checksum of the entry before it.
    assert_corrupt_after(
        |raw, batch| {
            let other = crate::codec::wrap_with_checksum(4, 77, b"").0;
            batch.put_cf(log_family(raw), 4_u64.to_be_bytes(), other);
        },
        "entry 4 does not follow",
    )
    .await;
    assert_corrupt_after(
        |raw, batch| batch.put_cf(log_family(raw), 4_u64.to_be_bytes(), stored_entry(raw, 5)),
        "names position 5",
    )
    .await;
    assert_corrupt_after(
        |raw, batch| {
            let mut value = stored_entry(raw, 4);
            value[15] ^= 1;
            batch.put_cf(log_family(raw), 4_u64.to_be_bytes(), value);
        },
        "checksum mismatch",
    )
    .await;
    assert_corrupt_after(
        |raw, batch| batch.put_cf(column_family(raw, META).unwrap(), MetaCell::Vote.key(), b"x"),
        "Vote",
    )
    .await;
}

/// Applies `change` to a stopped node's files, and expects that opening the node fails because it has less than it acknowledged.
async fn assert_below_mark_after(change: impl FnOnce(&Node, &rocksdb::DB, &mut WriteBatch), detail: &str) {
    let node = Node::new();
    let mut log = node.log();
    log.save_vote(&Vote::new_committed(3, 1)).await.unwrap();
    log.blocking_append(blanks(3, 0..10)).await.unwrap();
    log.save_committed(Some(log_id(3, 8))).await.unwrap();
    log.close().await.unwrap();
    drop(log);
    {
        let raw = node.raw_log();
        let mut batch = WriteBatch::default();
        change(&node, &raw, &mut batch);
        raw.write(batch).unwrap();
        raw.flush_wal(true).unwrap();
    }
    match node.open().map(|_| ()) {
        Err(error @ OpenError::BelowHighWaterMark { .. }) => {
            assert!(error.to_string().contains(detail), "{error}");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn p19_a_lost_entry_vote_or_committed_entry_is_detected() {
    let delete_from = |raw: &rocksdb::DB, batch: &mut WriteBatch, from: u64| {
        (from..10).for_each(|index| batch.delete_cf(log_family(raw), index.to_be_bytes()));
    };
    assert_below_mark_after(|_, raw, batch| delete_from(raw, batch, 9), "entry 9 of term 3").await;
    let lower_vote = |_: &Node, raw: &rocksdb::DB, batch: &mut WriteBatch| {
        let vote = vote_to_pb(&Vote::new_committed(2, 1)).encode_to_vec();
        batch.put_cf(column_family(raw, META).unwrap(), MetaCell::Vote.key(), MetaCell::Vote.seal(&vote));
    };
    assert_below_mark_after(lower_vote, "a vote of term 2").await;
    // The mark can be up to a second old. Then only the stored committed position reveals the loss.
    let lose_committed = |node: &Node, raw: &rocksdb::DB, batch: &mut WriteBatch| {
        delete_from(raw, batch, 5);
        let mut file = MarkFile::open(&node.layout.high_water_mark_file()).unwrap().unwrap();
        let mark = Mark { last: Some(log_id(3, 4)), ..file.last_written().clone() };
        file.write(mark).unwrap();
    };
    assert_below_mark_after(lose_committed, "entry 8 of term 3 committed").await;
}

#[tokio::test]
async fn p22_a_newer_storage_format_is_refused() {
    let node = Node::new();
    {
        let raw = node.raw_log();
        let newer = Message::encode_to_vec(&stratavore_proto::raft::StoreIdentity {
            format: db::FORMAT_VERSION + 1,
            ..identity().to_pb()
        });
        raw.put_cf(
            column_family(&raw, META).unwrap(),
            MetaCell::Identity.key(),
            MetaCell::Identity.seal(&newer),
        )
        .unwrap();
    }
    assert!(matches!(node.open().map(|_| ()), Err(OpenError::UnknownFormat { found: 2, known: 1, .. })));
}

fn create_project(n: u64) -> model::Command {
    model::Command::CreateProject(model::command::CreateProject {
        name: format!("p{n}").parse().unwrap(),
        path: "/tmp".into(),
        command: Vec::new(),
        max_runners: 0,
        agent: String::new(),
        max_memory_bytes: 0,
        time_zone: String::new(),
        repository: None,
    })
}

fn entry(index: u64, actor: model::Actor, command: model::Command) -> LogEntry {
    let entry =
        model::Entry { actor, request_id: None, at: model::Millis(1000 + index), term: None, command };
    LogEntry::new_normal(log_id(1, index), Command::from_bytes(encode_entry(&entry)))
}

fn init() -> model::Command {
    model::Command::InitCluster(Box::new(model::command::InitCluster {
        wants_task_hold: false,
        cluster: identity().cluster_id,
        nonce: [1; 16],
        lease: model::LeaseSettings::default(),
        ca_cert_der: Vec::new(),
        ca_key_der: model::SecretBytes::new(vec![1]),
        node: model::NodeId(1),
        node_addresses: model::NodeAddresses::default(),
        node_spki: [1; 32],
        node_version: String::new(),
        admin: "admin".parse().unwrap(),
        admin_spki: [2; 32],
        version: model::NEWEST_CLUSTER_VERSION,
        node_max_version: model::NEWEST_CLUSTER_VERSION,
    }))
}

/// A log with a membership entry at index 0, `InitCluster` at index 1, and a new project at each further index up to `last`.
pub(crate) fn sample_log(last: u64) -> Vec<LogEntry> {
    let members = Membership::new(
        vec![[1].into()],
        [(1, Member::default())].into_iter().collect::<std::collections::BTreeMap<_, _>>(),
    )
    .unwrap();
    let mut entries =
        vec![LogEntry::new_membership(log_id(1, 0), members), entry(1, model::Actor::System, init())];
    let admin = || model::Actor::User("admin".parse().unwrap());
    entries.extend((2..=last).map(|n| entry(n, admin(), create_project(n))));
    entries
}

async fn apply(machine: &mut StateMachine, entries: Vec<LogEntry>) -> io::Result<()> {
    machine.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await
}

/// The last applied entry, the membership, the hash of the state, and the events.
type StateSummary = (Option<LogId>, StoredMembership, [u8; 32], Vec<model::RecordedEvent>);

fn summarize(stores: &Stores) -> StateSummary {
    let events = crate::state::events::read_after(&stores.state.db(), None, 1000).unwrap();
    let image = stores.state.image();
    assert_eq!(image.state.digest(), image.state.recomputed_digest());
    (image.applied, image.membership.clone(), image.state.digest(), events)
}

#[tokio::test(flavor = "multi_thread")]
async fn state_and_snapshot_survive_reopening() {
    let node = Node::new();
    let stores = node.open().unwrap();
    let mut machine = StateMachine::new(stores.state.clone());
    apply(&mut machine, sample_log(20)).await.unwrap();
    let at_snapshot = summarize(&stores);
    let snapshot = machine.build_snapshot().await.unwrap();
    apply(&mut machine, sample_log(30).split_off(21)).await.unwrap();
    let after = summarize(&stores);
    assert_ne!(at_snapshot.2, after.2);
    drop((machine, snapshot, stores));

    let stores = node.open().unwrap();
    assert_eq!(summarize(&stores), after);
    let mut machine = StateMachine::new(stores.state.clone());
    let current = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(current.meta.last_log_id, at_snapshot.0);

    // Install the snapshot on another node, and reopen that node.
    let other = Node::new();
    let other_stores = other.open().unwrap();
    let mut follower = StateMachine::new(other_stores.state.clone());
    let mut changes = other_stores.state.subscribe_to_changes();
    follower.install_snapshot(&current.meta, current.snapshot).await.unwrap();
    assert_eq!(summarize(&other_stores), at_snapshot);
    assert!(changes.recv().await.unwrap().state_replaced);
    apply(&mut follower, sample_log(30).split_off(21)).await.unwrap();
    assert_eq!(summarize(&other_stores), after);
    drop((follower, other_stores));
    let other_stores = other.open().unwrap();
    assert_eq!(summarize(&other_stores), after);
    let kept = StateMachine::new(other_stores.state).get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(kept.meta.last_log_id, at_snapshot.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_snapshot_replaces_the_older_when_its_last_reader_is_gone() {
    let node = Node::new();
    let stores = node.open().unwrap();
    let mut machine = StateMachine::new(stores.state.clone());
    apply(&mut machine, sample_log(5)).await.unwrap();
    let old: SnapshotOf<TypeConfig, Arc<crate::state::snapshot::SnapshotDir>> =
        machine.build_snapshot().await.unwrap();
    apply(&mut machine, sample_log(9).split_off(6)).await.unwrap();
    machine.build_snapshot().await.unwrap();
    let path = old.snapshot.path().to_path_buf();
    assert!(path.exists(), "the old snapshot is kept while it has a reader");
    drop(old);
    assert!(!path.exists());
    drop((machine, stores));
    // Opening removes an unfinished snapshot that a crash has left.
    std::fs::create_dir(node.layout.snapshots_dir().join("building.tmp")).unwrap();
    node.open().unwrap();
    assert_eq!(std::fs::read_dir(node.layout.snapshots_dir()).unwrap().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn p22_an_unknown_command_stops_the_node() {
    let node = Node::new();
    let stores = node.open().unwrap();
    let mut machine = StateMachine::new(stores.state.clone());
    apply(&mut machine, sample_log(3)).await.unwrap();
    // The last three bytes encode the command. Replace them with an empty field number 900, as a later version might write it.
    let encoded = [encode_entry(&model::Entry {
        actor: model::Actor::System,
        request_id: None,
        at: model::Millis(1),
        term: None,
        command: model::Command::Batch(Vec::new()),
    })
    .to_vec()]
    .concat();
    let cut = encoded.len() - 3;
    let unknown = [&encoded[..cut], &[0xa2, 0x38, 0x00]].concat();
    let entry = LogEntry::new_normal(log_id(1, 4), Command::from_bytes(unknown.into()));
    assert!(apply(&mut machine, vec![entry]).await.is_err());
    let reason = stores.fatal.first_reason().unwrap();
    assert!(reason.contains("does not know the command"), "{reason}");
}

/// Applies entries as usual, but panics from index 5 on, outside of the code in which the model catches panics.
fn apply_then_panic(
    state: &mut model::State,
    changes: &mut model::Changes,
    at: model::LogPosition,
    entry: &model::Entry,
) -> model::Outcome {
    let outcome = model::apply(state, changes, at, entry);
    assert!(at.index < 5, "a defect behind the guard");
    outcome
}

#[tokio::test(flavor = "multi_thread")]
async fn p23_a_panic_that_the_model_does_not_catch_stops_the_node_and_leaves_the_disk_intact() {
    let node = Node::new();
    let fatal = crate::fatal::FatalFailures::new(node.layout.disk_reserve_file());
    let store =
        StateStore::open(node.layout.clone(), identity(), apply_then_panic, Arc::default(), fatal.clone())
            .unwrap();
    let mut machine = StateMachine::new(store);
    apply(&mut machine, sample_log(4)).await.unwrap();
    assert!(apply(&mut machine, sample_log(9).split_off(5)).await.is_err());
    assert!(
        fatal.first_reason().unwrap().contains("create_project at log entry 5"),
        "{:?}",
        fatal.first_reason()
    );
    drop(machine);

    let stores = node.open().unwrap();
    assert_eq!(stores.state.image().applied, Some(log_id(1, 4)));
    let mut machine = StateMachine::new(stores.state.clone());
    apply(&mut machine, sample_log(9).split_off(5)).await.unwrap();
    assert_eq!(stores.state.image().state.projects().len(), 8);
}

/// Answers every command as the model does after it has caught a panic. Such a command is called poisoned.
fn refuse_with_internal_error(
    _: &mut model::State,
    _: &mut model::Changes,
    _: model::LogPosition,
    _: &model::Entry,
) -> model::Outcome {
    model::Outcome { reply: model::Reply::Rejected(model::Rejected::internal_error()), events: Vec::new() }
}

#[tokio::test]
async fn p23_a_poisoned_command_is_refused_and_counted_and_later_entries_are_applied() {
    let node = Node::new();
    let counters = Arc::<Counters>::default();
    let fatal = crate::fatal::FatalFailures::new(node.layout.disk_reserve_file());
    let store =
        StateStore::open(node.layout, identity(), refuse_with_internal_error, counters.clone(), fatal)
            .unwrap();
    let mut responses = Vec::new();
    store.apply(&sample_log(3), |answers| responses = answers).await.unwrap();
    let refusal = responses[1].reply.as_ref().and_then(model::Reply::rejected).unwrap();
    assert_eq!(refusal.code, model::Code::InternalError);
    assert_eq!(Counters::read(&counters.apply_panics), 3);
    assert_eq!(store.image().applied, Some(log_id(1, 3)));
    assert!(store.fatal().first_reason().is_none());
}
