//! Crash tests: a child process aborts at each point where the storage writes, syncs or renames. Everything that it acknowledged before
//! must be there when the directory is reopened (rule P19 in docs/internals/protocol.md).
//!
//! The child is this test binary. Environment variables tell it which script below to run and at which point to abort. It appends a line
//! to a journal file after each acknowledgement, and the parent checks the directory against that journal.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use futures::stream;
use openraft::LogIdOptionExt;
use openraft::entry::RaftEntry;
use openraft::storage::{
    RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine,
};

use crate::cluster::bootstrap::create_stores;
use crate::cluster::lost_quorum::recover_lost_quorum;
use crate::cluster::recover::{RecoverParams, recover_accepting_data_loss};
use crate::cluster::timings::RaftTimings;
use crate::error::OpenError;
use crate::layout::Layout;
use crate::log::sync_point;
use crate::open::{OpenParams, Stores, open, open_stores};
use crate::state::db::Identity;
use crate::state::machine::StateMachine;
use crate::tests::conformance::identity;
use crate::tests::reopen::{blanks, sample_log};
use crate::types::{LogEntry, Member, Membership, Vote, log_id};

const DIR_VARIABLE: &str = "STRATAVORE_CRASH_DIR";
/// Holds the script's name (its kind), a space, and the number of the point at which to abort.
const POINT_VARIABLE: &str = "STRATAVORE_CRASH_POINT";

/// Far more crash points than any script has. A test that gets this far fails.
const POINTS_MAX: u64 = 400;

/// The child's scripts. The journal lines `last` and `truncating` carry a term and an index, `vote` carries a term, and the
/// others an index.
struct Script {
    layout: Layout,
    journal: File,
}

impl Script {
    fn acknowledged(&mut self, what: &str) {
        // A single write needs no sync, because the page cache outlives the process.
        self.journal.write_all(format!("{what}\n").as_bytes()).unwrap();
    }

    fn open(&self) -> Stores {
        open_stores(&self.layout, identity()).unwrap()
    }

    /// Appends to the log, votes, truncates and purges. `blanks` makes empty entries of a term for a range of indexes.
    async fn log(&mut self) {
        let mut log = self.open().log;
        log.blocking_append(blanks(1, 0..10)).await.unwrap();
        self.acknowledged("last 1 9");
        log.save_vote(&Vote::new_committed(2, 1)).await.unwrap();
        self.acknowledged("vote 2");
        log.blocking_append(blanks(2, 10..20)).await.unwrap();
        self.acknowledged("last 2 19");
        log.close().await.unwrap();
        // Until the truncation completes, the log may end at either the old or the new last entry.
        self.acknowledged("truncating 2 14");
        log.truncate_after(Some(log_id(2, 14))).await.unwrap();
        self.acknowledged("last 2 14");
        log.save_vote(&Vote::new_committed(5, 1)).await.unwrap();
        self.acknowledged("vote 5");
        log.blocking_append(blanks(5, 15..30)).await.unwrap();
        self.acknowledged("last 5 29");
        log.save_committed(Some(log_id(5, 25))).await.unwrap();
        self.acknowledged("purging 12");
        log.purge(log_id(2, 12)).await.unwrap();
        log.close().await.unwrap();
        self.acknowledged("purged 12");
        log.blocking_append(blanks(5, 30..33)).await.unwrap();
        self.acknowledged("last 5 32");
    }

    /// Applies entries and builds a snapshot, twice. `sample_log` makes the entries up to an index.
    async fn build(&mut self) {
        let stores = self.open();
        let mut machine = StateMachine::new(stores.state.clone());
        for (from, upto) in [(0, 6), (7, 12)] {
            let line = format!("applied {upto}");
            apply(&mut machine, sample_log(upto).split_off(from)).await;
            self.acknowledged(&line);
            machine.build_snapshot().await.unwrap();
            self.acknowledged(&format!("snapshot {upto}"));
        }
    }

    /// Recovers from a lost quorum: one of three voters continues alone.
    async fn recover(&mut self) {
        recover_lost_quorum(self.layout.root(), recovery()).await.unwrap();
    }

    /// Installs the snapshot of another node, whose directory the test has copied to `source`.
    async fn install(&mut self) {
        let source_node = open_stores(&Layout::new(&self.layout.root().join("source")), identity()).unwrap();
        let offered = StateMachine::new(source_node.state).get_current_snapshot().await.unwrap().unwrap();
        let stores = self.open();
        let mut machine = StateMachine::new(stores.state.clone());
        apply(&mut machine, sample_log(5)).await;
        self.acknowledged("applied 5");
        machine.install_snapshot(&offered.meta, offered.snapshot).await.unwrap();
        self.acknowledged("applied 12");
        self.acknowledged("snapshot 12");
        apply(&mut machine, sample_log(14).split_off(13)).await;
        self.acknowledged("applied 14");
    }
}

fn recovery() -> RecoverParams {
    let Identity { node_id, cluster_id } = identity();
    RecoverParams { node_id, cluster_id, nonce: [3; 16], at: stratavore_model::Millis(9000) }
}

async fn apply(machine: &mut StateMachine, entries: Vec<LogEntry>) {
    machine.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
}

/// The child process of the tests below. It is not a test by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run as a child process by the crash point tests"]
async fn child() {
    let dir = PathBuf::from(std::env::var_os(DIR_VARIABLE).expect("started by a crash point test"));
    let (kind, point) =
        std::env::var(POINT_VARIABLE).ok().and_then(|value| Some(owned(value.split_once(' ')?))).unwrap();
    let journal = OpenOptions::new().append(true).create(true).open(dir.join("journal")).unwrap();
    let mut script = Script { layout: Layout::new(&dir), journal };
    // From here on, the process aborts when it reaches the point with this number.
    sync_point::abort_at(point.parse().unwrap());
    match kind.as_str() {
        "log" => script.log().await,
        "build" => script.build().await,
        "install" => script.install().await,
        "recover" => script.recover().await,
        other => panic!("no script {other}"),
    }
    sync_point::abort_at(u64::MAX);
    script.acknowledged("end");
}

fn owned((kind, point): (&str, &str)) -> (String, String) {
    (kind.to_string(), point.to_string())
}

/// Runs the child until it aborts or finishes, and returns the lines of its journal.
fn run_child(dir: &Path, kind: &str, point: u64) -> Vec<String> {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["tests::crash_points::child", "--exact", "--ignored", "--nocapture", "--test-threads=1"])
        .env(DIR_VARIABLE, dir)
        .env(POINT_VARIABLE, format!("{kind} {point}"))
        .output()
        .unwrap();
    let journal = fs::read_to_string(dir.join("journal")).unwrap_or_default();
    let journal: Vec<String> = journal.lines().map(str::to_string).collect();
    let ended = journal.last().is_some_and(|line| line == "end");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.success(), ended, "{kind} {point}: {stderr}");
    assert!(!stderr.contains("panicked"), "{kind} {point}: {stderr}");
    journal
}

/// The numbers in each journal line that starts with the word `what`, oldest line first.
fn numbers<'a>(journal: &'a [String], what: &str) -> Vec<Vec<u64>> {
    let lines = journal.iter().filter_map(|line: &'a String| line.strip_prefix(what)?.strip_prefix(' '));
    lines.map(|rest| rest.split(' ').map(|n| n.parse().unwrap()).collect()).collect()
}

fn newest(journal: &[String], what: &str) -> Option<Vec<u64>> {
    numbers(journal, what).pop()
}

/// Runs the script with a crash at point 1, 2, 3 and so on, until it finishes, and checks the directory after each run. Returns the first
/// point that the script did not reach.
async fn at_every_point(
    kind: &str,
    prepare: impl Fn(&Layout),
    check: impl AsyncFn(&Stores, &[String]),
) -> u64 {
    for point in 1..POINTS_MAX {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        create_stores(&layout, &identity()).unwrap();
        prepare(&layout);
        let journal = run_child(dir.path(), kind, point);
        let stores = open_stores(&layout, identity())
            .unwrap_or_else(|error| panic!("{kind} {point}: {error}; journal {journal:?}"));
        check(&stores, &journal).await;
        if journal.last().is_some_and(|line| line == "end") {
            return point;
        }
    }
    panic!("{kind}: the script never ran to completion");
}

async fn check_log(stores: &Stores, journal: &[String]) {
    let mut log = stores.log.clone();
    let state = log.get_log_state().await.unwrap();
    let vote = log.read_vote().await.unwrap().map_or(0, |vote| vote.leader_id.term);
    if let Some(expected) = newest(journal, "vote") {
        assert!(vote >= expected[0], "voted in term {expected:?}, found {vote}: {journal:?}");
    }
    let last = state.last_log_id;
    let needed = newest(journal, "last").map(|at| log_id(at[0], at[1]));
    let is_truncating = journal.last().is_some_and(|line| line.starts_with("truncating"));
    let truncated_to = newest(journal, "truncating").map(|at| log_id(at[0], at[1])).filter(|_| is_truncating);
    // Between the request for a truncation and its completion, the old and the new last entry are both valid.
    let needed = if last < needed && truncated_to.is_some() { needed.min(truncated_to) } else { needed };
    assert!(last >= needed, "acknowledged {needed:?}, found {last:?}: {journal:?}");
    if let Some(purged) = newest(journal, "purged") {
        assert!(state.last_purged_log_id.next_index() > purged[0], "{journal:?}");
    }
    let purge_limit = newest(journal, "purging").map_or(0, |purging| purging[0] + 1);
    let first = state.last_purged_log_id.next_index();
    assert!(first <= purge_limit, "more was purged than requested: {first}, {journal:?}");
    // The remaining entries are readable and have no gap.
    let entries = log.try_get_log_entries(0..).await.unwrap();
    assert!(entries.iter().map(|entry| entry.log_id.index()).eq(first..last.next_index()), "{journal:?}");
    // The log accepts new entries.
    let next = last.next_index();
    log.blocking_append(blanks(9, next..next + 3)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_a_crash_at_any_point_of_a_log_write_loses_nothing_acknowledged() {
    let points = at_every_point("log", |_| {}, check_log).await;
    assert!(points > 20, "only {points} crash points: script steps or crash points are missing");
}

async fn check_state(stores: &Stores, journal: &[String]) {
    // The image is the state in memory, with the position up to which it is applied.
    let applied_index = |stores: &Stores| stores.state.image().applied.map_or(0, |id| id.index());
    let applied = applied_index(stores);
    // The page cache survives a process's death, so the state's write-ahead log is intact.
    if let Some(acknowledged) = newest(journal, "applied") {
        assert!(applied >= acknowledged[0], "applied {acknowledged:?}, found {applied}: {journal:?}");
    }
    {
        let image = stores.state.image();
        assert_eq!(image.state.digest(), image.state.recomputed_digest());
    }
    let mut machine = StateMachine::new(stores.state.clone());
    let snapshot = machine.get_current_snapshot().await.unwrap();
    let found = snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id).map_or(0, |id| id.index());
    if let Some(reported) = newest(journal, "snapshot") {
        assert!(found >= reported[0], "snapshot {reported:?}, found {found}: {journal:?}");
    }
    if found > applied {
        // The snapshot was stored, but the node had not switched to it yet. openraft installs it again at startup.
        let snapshot = snapshot.unwrap();
        machine.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
        assert_eq!(applied_index(stores), found, "{journal:?}");
    }
    // After applying the same entries, the crashed node must have the same state as one that never crashed.
    let other = tempfile::tempdir().unwrap();
    let layout = Layout::new(other.path());
    create_stores(&layout, &identity()).unwrap();
    let clean = open_stores(&layout, identity()).unwrap();
    let mut reference = StateMachine::new(clean.state.clone());
    apply(&mut reference, sample_log(20)).await;
    let from = usize::try_from(stores.state.image().applied.next_index()).unwrap();
    apply(&mut machine, sample_log(20).split_off(from)).await;
    assert_eq!(stores.state.image().state.digest(), clean.state.image().state.digest(), "{journal:?}");
    machine.build_snapshot().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_a_crash_while_building_a_snapshot_leaves_the_old_or_the_new_one() {
    let points = at_every_point("build", |_| {}, check_state).await;
    assert!(points > 8, "only {points} points");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_a_crash_while_installing_a_snapshot_leaves_the_old_or_the_new_state() {
    // All runs copy the same source node, because they only read its snapshot.
    let source = tempfile::tempdir().unwrap();
    let source_node = Layout::new(source.path());
    create_stores(&source_node, &identity()).unwrap();
    {
        let stores = open_stores(&source_node, identity()).unwrap();
        let mut machine = StateMachine::new(stores.state.clone());
        apply(&mut machine, sample_log(12)).await;
        machine.build_snapshot().await.unwrap();
        stores.log.close().await.unwrap();
    }
    let copy_source = |layout: &Layout| copy_tree(source.path(), &layout.root().join("source"));
    let points = at_every_point("install", copy_source, check_state).await;
    assert!(points > 8, "only {points} points");
}

/// Creates the directory of one of three voters, with entries in its log that it has not applied yet.
async fn create_one_of_three_voters(layout: &Layout) {
    create_stores(layout, &identity()).unwrap();
    let stores = open_stores(layout, identity()).unwrap();
    let members: BTreeMap<u64, Member> = [1, 2, 3].map(|id| (id, Member::default())).into();
    let three = Membership::new(vec![[1, 2, 3].into()], members).unwrap();
    let mut entries = sample_log(12);
    entries[0] = LogEntry::new_membership(log_id(1, 0), three);
    let mut log = stores.log.clone();
    log.save_vote(&Vote::new_committed(1, 2)).await.unwrap();
    log.blocking_append(entries.clone()).await.unwrap();
    entries.truncate(8);
    apply(&mut StateMachine::new(stores.state.clone()), entries).await;
    log.close().await.unwrap();
    // Wait until both databases are closed, which drops the senders of these channels.
    let closed = [stores.log.subscribe_to_close(), stores.state.subscribe_to_close()];
    drop((log, stores));
    for mut closed in closed {
        while closed.changed().await.is_ok() {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_an_interrupted_forced_recovery_must_be_repeated_before_the_node_runs() {
    let (mut refused, mut point) = (0, 0);
    while point < POINTS_MAX {
        // The later crash points belong to an ordinary commit and are all alike, so most of them are skipped.
        point += if refused < 12 { 1 } else { 7 };
        let dir = tempfile::tempdir().unwrap();
        create_one_of_three_voters(&Layout::new(dir.path())).await;
        let journal = run_child(dir.path(), "recover", point);
        let start_node = || {
            let Identity { node_id, cluster_id } = identity();
            let (data_dir, timings) = (dir.path().to_path_buf(), RaftTimings::default());
            open(OpenParams { data_dir, node_id, cluster_id, timings, connector: None })
        };
        let ended = journal.last().is_some_and(|line| line == "end");
        if !ended {
            match start_node().await {
                Err(OpenError::HalfRecovered { flags, .. }) => {
                    assert!(flags.contains("--lost-quorum"), "{point}: {flags}");
                    refused += 1;
                }
                // The crash came before the recovery's first change or after its last.
                Ok((handle, server)) => {
                    drop(server);
                    let voters = handle.membership().voters().count();
                    let incarnation = handle.read(stratavore_model::State::incarnation);
                    // A recovery leaves one voter and raises the incarnation from 1 to 2. Both must have happened, or neither.
                    assert!(matches!((voters, incarnation), (3, 1) | (1, 2)), "{point}: {voters} voters");
                    handle.shutdown().await;
                }
                Err(other) => panic!("{point}: {other}"),
            }
            // A plain `--accept-loss` must also continue the interrupted recovery.
            let again = recover_accepting_data_loss(dir.path(), recovery()).await;
            match again {
                Ok(_) => {}
                Err(OpenError::OtherVoters { .. }) => {
                    recover_lost_quorum(dir.path(), recovery()).await.unwrap();
                }
                Err(other) => panic!("{point}: {other}"),
            }
        }
        let (handle, server) = start_node().await.unwrap();
        drop(server);
        assert!(handle.read(stratavore_model::State::incarnation) >= 2, "{point}");
        assert_eq!(handle.membership().voters().count(), 1, "{point}");
        assert_eq!(handle.read(|state| state.projects().len()), 11, "{point}: the whole log is applied");
        handle.shutdown().await;
        if ended {
            assert!(refused > 8, "only {refused} refusals");
            return;
        }
    }
    panic!("the recovery never ran to completion");
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let path = file.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_tree(&path, &target);
        } else {
            fs::copy(&path, &target).unwrap();
        }
    }
}
