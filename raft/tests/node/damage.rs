//! Tests that a node refuses to open damaged or truncated data, with an error that names the file and the remedy, and that it recovers
//! only on request (rule P19 in docs/internals/protocol.md).
//!
//! "The mark" is the high-water mark, a file that records how far the log has been synced.

use std::fs;
use std::path::{Path, PathBuf};

use stratavore_model::EventKind;
use stratavore_raft::{OpenError, RecoverParams, Recovered};
use tempfile::TempDir;

use crate::cluster::{NODE, cluster_id, create_and_open, create_project, now, open};
use crate::{create_projects, directory, has_project, project_names, propose_ok};

/// A stopped node with ten projects, and a copy of its directory from when it had five.
struct Stopped {
    dir: TempDir,
}

impl Stopped {
    async fn new() -> Self {
        let this = Self { dir: tempfile::tempdir().unwrap() };
        let handle = create_and_open(&this.node()).await;
        create_projects(&handle, (0..5).map(|n| format!("p{n}"))).await;
        handle.shutdown().await;
        directory::copy(&this.node(), &this.before());
        let (handle, server) = open(&this.node()).await.unwrap();
        create_projects(&handle, (5..10).map(|n| format!("p{n}"))).await;
        drop(server);
        handle.shutdown().await;
        this
    }

    fn node(&self) -> PathBuf {
        self.dir.path().join("node")
    }

    fn before(&self) -> PathBuf {
        self.dir.path().join("before")
    }

    fn fresh_copy(&self) -> PathBuf {
        let copy = self.dir.path().join("copy");
        if copy.exists() {
            fs::remove_dir_all(&copy).unwrap();
        }
        directory::copy(&self.node(), &copy);
        copy
    }
}

async fn recover(dir: &Path) -> Recovered {
    let params = RecoverParams { node_id: NODE, cluster_id: cluster_id(), nonce: [9; 16], at: now() };
    stratavore_raft::recover_accepting_data_loss(dir, params).await.unwrap()
}

/// Opens a recovered node, and checks that it has incarnation `n` and accepts proposals.
async fn assert_works_in_incarnation(dir: &Path, n: u64) {
    let (handle, server) = open(dir).await.unwrap();
    assert_eq!(handle.read(stratavore_model::State::incarnation), n);
    let events = handle.events_after(None, 1000).unwrap();
    assert!(events.iter().any(|event| event.kind == EventKind::ClusterRecovered));
    propose_ok(&handle, create_project("afterwards")).await;
    assert_eq!(handle.newest_event().unwrap().unwrap().incarnation, n);
    drop(server);
    handle.shutdown().await;
    let (handle, server) = open(dir).await.unwrap();
    assert!(has_project(&handle, "afterwards"));
    drop(server);
    handle.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_a_partial_last_record_is_treated_as_a_crash() {
    let stopped = Stopped::new().await;
    let length = fs::metadata(directory::wal(&stopped.node())).unwrap().len();
    let mut seen = Vec::new();
    for cut in (1..length).step_by(usize::try_from(length / 24).unwrap()) {
        let copy = stopped.fresh_copy();
        // Simulate a crash before the mark was updated, with a state that is behind the log.
        directory::restore("high-water-mark", &stopped.before(), &copy);
        directory::restore("state", &stopped.before(), &copy);
        let wal = fs::OpenOptions::new().write(true).open(directory::wal(&copy)).unwrap();
        wal.set_len(length - cut).unwrap();
        let (handle, server) = open(&copy).await.unwrap();
        let names = project_names(&handle);
        let expected: Vec<String> = (0..names.len()).map(|n| format!("p{n}")).collect();
        assert_eq!(names, expected, "the remaining projects are the first ones, without a gap");
        assert!(names.len() >= 5, "the projects up to the mark are present");
        propose_ok(&handle, create_project("afterwards")).await;
        seen.push(names.len());
        drop(server);
        handle.shutdown().await;
    }
    assert!(
        seen.contains(&5) && seen.contains(&9),
        "the truncations range from losing one project to losing five: {seen:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_a_log_that_lost_acknowledged_entries_is_refused_as_below_the_mark() {
    let stopped = Stopped::new().await;
    let copy = stopped.fresh_copy();
    directory::restore("raft-log", &stopped.before(), &copy);
    directory::restore("state", &stopped.before(), &copy);
    match open(&copy).await {
        Err(error @ OpenError::BelowHighWaterMark { .. }) => {
            assert!(error.to_string().contains("recover --accept-loss"), "{error}");
        }
        other => panic!("{other:?}"),
    }
    let recovered = recover(&copy).await;
    assert_eq!(recovered.incarnation, 2);
    assert!(!recovered.losses.is_empty());
    assert_works_in_incarnation(&copy, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_a_flipped_bit_anywhere_in_the_log_is_detected() {
    let stopped = Stopped::new().await;
    let length = fs::metadata(directory::wal(&stopped.node())).unwrap().len();
    let length = usize::try_from(length).unwrap();
    let mut corrupt = 0;
    for byte in (0..length).step_by(length / 40) {
        let copy = stopped.fresh_copy();
        let wal = directory::wal(&copy);
        directory::flip_bit(&wal, byte);
        match open(&copy).await {
            Err(OpenError::Corrupt { file, way_out, .. }) => {
                corrupt += 1;
                assert!(file.starts_with(copy.join("raft-log")), "{}", file.display());
                assert!(way_out.contains("recover --accept-loss"), "{way_out}");
            }
            // A corrupt length looks like the end of the file, but the high-water mark detects it.
            Err(OpenError::BelowHighWaterMark { .. }) => {}
            Err(other) => panic!("byte {byte}: {other:?}"),
            Ok((handle, _)) => panic!("byte {byte}: opened with {} projects", project_names(&handle).len()),
        }
    }
    assert!(corrupt > 20, "only {corrupt} of 40 flips were reported as corruption");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_of_a_damaged_log_keeps_applied_state_and_raises_the_incarnation() {
    let stopped = Stopped::new().await;
    let copy = stopped.fresh_copy();
    let wal = directory::wal(&copy);
    let middle = usize::try_from(fs::metadata(&wal).unwrap().len() / 2).unwrap();
    directory::flip_bit(&wal, middle);
    let error = open(&copy).await.unwrap_err();
    assert!(matches!(&error, OpenError::Corrupt { file, .. } if *file == wal), "{error:?}");

    let recovered = recover(&copy).await;
    assert_eq!(recovered.incarnation, 2);
    let (handle, server) = open(&copy).await.unwrap();
    assert_eq!(project_names(&handle).len(), 10, "applied state was kept");
    drop(server);
    handle.shutdown().await;
    assert_works_in_incarnation(&copy, 2).await;
    // A second recovery raises the incarnation again.
    assert_eq!(recover(&copy).await.incarnation, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_or_missing_state_database_is_rebuilt_from_the_log() {
    let stopped = Stopped::new().await;
    let damages: [fn(&Path); 3] = [
        |copy| fs::write(copy.join("state/db-1/CURRENT"), "nonsense\n").unwrap(),
        |copy| fs::remove_file(copy.join("state/ACTIVE")).unwrap(),
        |copy| fs::remove_dir_all(copy.join("state")).unwrap(),
    ];
    for damage in damages {
        let copy = stopped.fresh_copy();
        damage(&copy);
        assert!(matches!(open(&copy).await, Err(OpenError::Corrupt { .. })));
        let recovered = recover(&copy).await;
        assert_eq!(recovered.losses.len(), 1, "{:?}", recovered.losses);
        let (handle, server) = open(&copy).await.unwrap();
        assert_eq!(project_names(&handle).len(), 10);
        drop(server);
        handle.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_names_the_missing_file() {
    let stopped = Stopped::new().await;
    for part in ["high-water-mark", "raft-log", "state/ACTIVE"] {
        let copy = stopped.fresh_copy();
        let path = copy.join(part);
        if path.is_dir() {
            fs::remove_dir_all(&path).unwrap()
        } else {
            fs::remove_file(&path).unwrap()
        }
        let error = open(&copy).await.unwrap_err();
        let message = error.to_string();
        assert!(message.contains(part) && message.contains("recover --accept-loss"), "{message}");
    }
}
