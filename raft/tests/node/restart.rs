//! Tests a running node's guarantees, and that they hold across a restart.

use std::path::Path;

use futures::future::join_all;
use stratavore_model::command::{EventRetention, Launch, Trim};
use stratavore_model::{
    Actor, Code, Command, Entry, EventId, EventKind, NodeId, Reply, RunnerId, RunnerSpec,
};
use stratavore_raft::{ENTRY_BYTES_MAX, EventError, OpenError, ProposeError, Role};

use crate::cluster::{self, NODE, create_and_open, create_project, open, open_params, set_quota};
use crate::{create_projects, directory, has_project, project_names, propose_ok};

fn launch(id: RunnerId) -> Entry {
    let spec = RunnerSpec { command: vec!["/bin/true".into()], ..RunnerSpec::default() };
    Entry {
        actor: Actor::User("admin".parse().unwrap()),
        request_id: None,
        at: cluster::now(),
        term: None,
        command: Command::Launch(Launch {
            project: "p0".parse().unwrap(),
            ids: vec![id],
            name: None,
            spec,
            no_queue: false,
        }),
    }
}

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|n| format!("p{n}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_acknowledged_is_there_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let handle = create_and_open(dir.path()).await;
    create_projects(&handle, names(20)).await;
    let runner = RunnerId::from_random([5; 10]);
    propose_ok(&handle, launch(runner)).await;
    let before = (
        handle.digest().1,
        project_names(&handle),
        handle.events_after(None, 1000).unwrap(),
        handle.runner_events(runner, 10).unwrap(),
    );
    assert!(before.2.iter().any(|event| event.kind == EventKind::RunnerLaunched));
    let (term, index) = (handle.metrics().term, handle.digest().0);
    handle.shutdown().await;

    let (handle, server) = open(dir.path()).await.unwrap();
    let after = (
        handle.digest().1,
        project_names(&handle),
        handle.events_after(None, 1000).unwrap(),
        handle.runner_events(runner, 10).unwrap(),
    );
    assert_eq!(before, after);
    // A restarted leader must take a new term, which invalidates the pending decisions of the old process (rule P7 in docs/internals/protocol.md).
    assert!(handle.metrics().term > term);
    assert!(
        *handle.subscribe_to_applied_index().borrow() > index,
        "the new leader's first entry was applied"
    );
    drop(server);
    handle.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applying_the_log_again_gives_the_same_state() {
    let dir = tempfile::tempdir().unwrap();
    let node = dir.path().join("node");
    let old = dir.path().join("old");
    let handle = create_and_open(&node).await;
    create_projects(&handle, names(5)).await;
    handle.shutdown().await;
    directory::copy(&node, &old);

    let (handle, server) = open(&node).await.unwrap();
    create_projects(&handle, (5..30).map(|n| format!("p{n}"))).await;
    propose_ok(&handle, launch(RunnerId::from_random([6; 10]))).await;
    let before = (handle.digest().1, handle.events_after(None, 1000).unwrap());
    drop(server);
    handle.shutdown().await;

    // Simulate a power loss that has discarded the newest rows and events of the state database, but not the log.
    directory::restore("state", &old, &node);
    let (handle, _server) = open(&node).await.unwrap();
    assert_eq!(before, (handle.digest().1, handle.events_after(None, 1000).unwrap()));
    assert!(has_project(&handle, "p29"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_concurrent_proposals_share_syncs() {
    let dir = tempfile::tempdir().unwrap();
    let handle = create_and_open(dir.path()).await;
    propose_ok(&handle, create_project("p0")).await;
    let syncs = |handle: &stratavore_raft::Handle| handle.metrics().sync_latency.count;
    let before = syncs(&handle);
    let all = join_all((0..500).map(|n| handle.propose(set_quota("p0", 1 + n % 50)))).await;
    assert!(
        all.iter().all(|applied| applied.as_ref().is_ok_and(|applied| applied.reply.rejected().is_none()))
    );
    let used = syncs(&handle) - before;
    assert!(used < 250, "{used} syncs for 500 concurrent proposals");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_see_what_a_batch_changed() {
    let dir = tempfile::tempdir().unwrap();
    let handle = create_and_open(dir.path()).await;
    let leadership = *handle.leadership().borrow();
    assert_eq!((leadership.leader, leadership.is_leader), (Some(NODE), true));
    assert_eq!(handle.metrics().role, Role::Leader);
    propose_ok(&handle, create_project("p0")).await;

    let mut changes = handle.subscribe_to_changes();
    let runner = RunnerId::from_random([7; 10]);
    let applied = handle.propose(launch(runner)).await.unwrap();
    let batch = loop {
        let batch = changes.recv().await.unwrap();
        if batch.index >= applied.index {
            break batch;
        }
    };
    assert_eq!(batch.runners, [runner]);
    assert!(!batch.state_replaced);
    assert!(batch.events.iter().all(|event| event.id.index == applied.index));
    assert!(*handle.subscribe_to_applied_index().borrow() >= applied.index);
    assert!(handle.linearize().await.unwrap() >= applied.index);

    // Paging: each page continues after the last; nothing is missing or duplicated.
    let all = handle.events_after(None, 1000).unwrap();
    let mut paged = Vec::new();
    while let Some(page) =
        Some(handle.events_after(paged.last().copied(), 2).unwrap()).filter(|p| !p.is_empty())
    {
        paged.extend(page.into_iter().map(|event| event.id));
    }
    assert_eq!(paged, all.iter().map(|event| event.id).collect::<Vec<_>>());
    assert_eq!(handle.oldest_event().unwrap(), all.first().map(|event| event.id));
    assert_eq!(handle.newest_event().unwrap(), all.last().map(|event| event.id));
    let newest = handle.runner_events(runner, 1).unwrap();
    assert_eq!(newest.len(), 1);
    assert_eq!(newest[0].runner, Some(runner));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_is_a_reply_and_an_oversized_entry_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let handle = create_and_open(dir.path()).await;
    let refused = handle.propose(set_quota("absent", 3)).await.unwrap();
    assert_eq!(refused.reply.rejected().unwrap().code, Code::ProjectNotFound);
    // A refused user request leaves an event; a refused internal request leaves nothing.
    let digest = handle.digest().1;
    let stale = Entry { actor: Actor::System, term: Some(9999), ..create_project("p0") };
    let refused = handle.propose(stale).await.unwrap();
    assert_eq!(refused.reply.rejected().unwrap().code, Code::StaleTerm);
    assert_eq!(handle.digest().1, digest);

    let large = Entry { command: Command::Batch(vec![create_project("p0"); 30_000]), ..create_project("p0") };
    match handle.propose(large).await {
        Err(ProposeError::TooLarge { bytes, max }) => assert!(bytes > max && max == ENTRY_BYTES_MAX),
        other => panic!("{other:?}"),
    }
    assert!(matches!(propose_ok(&handle, create_project("p0")).await, Reply::Project(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_in_use_or_of_another_node_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = dir.path().join("node");
    assert!(matches!(open(&node).await, Err(OpenError::NotInitialized { .. })));
    let handle = create_and_open(&node).await;
    assert!(matches!(open(&node).await, Err(OpenError::Locked { .. })));
    let again = stratavore_raft::bootstrap(&node, cluster::bootstrap_params()).await;
    assert!(matches!(again, Err(OpenError::AlreadyInitialized { .. })));
    handle.shutdown().await;

    let mut other = open_params(&node);
    other.node_id = NodeId(2);
    assert!(matches!(stratavore_raft::open(other).await, Err(OpenError::Foreign { .. })));
    let mut other = open_params(&node);
    other.cluster_id = "zzzzzzzzzzzzzzzz".parse().unwrap();
    let error = stratavore_raft::open(other).await.unwrap_err();
    assert!(error.to_string().contains("zzzzzzzzzzzzzzzz"), "{error}");
    open(&node).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_first_entry_leaves_an_empty_directory() {
    let dir = tempfile::tempdir().unwrap();
    let mut params = cluster::bootstrap_params();
    params.first = create_project("p0");
    let error = stratavore_raft::bootstrap(dir.path(), params).await.unwrap_err();
    assert!(matches!(error, OpenError::Core(_)), "{error}");
    assert!(is_empty(dir.path()));
    create_and_open(dir.path()).await;
}

fn is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).unwrap().next().is_none()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_trimmed_events_are_gone_and_reading_them_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let handle = create_and_open(dir.path()).await;
    propose_ok(&handle, create_project("p0")).await;
    let runner = RunnerId::from_random([8; 10]);
    propose_ok(&handle, launch(runner)).await;
    // Events are trimmed in whole segments of 1024.
    join_all((0..2500).map(|n| handle.propose(set_quota("p0", 1 + n % 50)))).await;
    let first = handle.oldest_event().unwrap().unwrap();
    let count = all_events(&handle).len();
    let trim = Trim { elapsed_ms: 0, events: EventRetention { age_ms: 0, count: 1000, bytes: 0 } };
    let entry = Entry { actor: Actor::System, command: Command::Trim(trim), ..create_project("p0") };
    propose_ok(&handle, entry).await;

    let oldest = handle.oldest_event().unwrap().unwrap();
    assert!(oldest > first);
    match handle.events_after(Some(first), 10) {
        Err(EventError::Trimmed { oldest: reported }) => assert_eq!(reported, oldest),
        other => panic!("{other:?}"),
    }
    let last_trimmed = handle.events_trimmed_upto().unwrap().unwrap();
    assert_eq!(handle.events_after(Some(last_trimmed), 1).unwrap()[0].id, oldest);
    for (upto, newest) in [
        (last_trimmed, Some(last_trimmed)),
        (oldest.previous(), Some(last_trimmed)),
        (oldest, Some(oldest)),
        (first, None),
    ] {
        assert_eq!(handle.newest_event_upto(upto).unwrap(), newest, "up to {upto}");
    }
    let left = all_events(&handle);
    assert!(left.len() < count - 1000 && left[0] == oldest, "{} of {count} left", left.len());
    assert!(handle.runner_events(runner, 10).unwrap().is_empty(), "the runner's event index was trimmed too");
    handle.shutdown().await;
    let (handle, _server) = open(dir.path()).await.unwrap();
    assert_eq!(all_events(&handle), left);
}

fn all_events(handle: &stratavore_raft::Handle) -> Vec<EventId> {
    let mut all = Vec::new();
    loop {
        let page = handle.events_after(all.last().copied(), usize::MAX).unwrap();
        if page.is_empty() {
            return all;
        }
        all.extend(page.into_iter().map(|event| event.id));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p22_a_program_older_than_the_cluster_version_refuses_to_open() {
    let dir = tempfile::tempdir().unwrap();
    let newer = stratavore_model::NEWEST_CLUSTER_VERSION + 1;
    let mut params = cluster::bootstrap_params();
    let Command::InitCluster(init) = &mut params.first.command else {
        panic!("the first entry is not InitCluster")
    };
    (init.version, init.node_max_version) = (newer, newer);
    stratavore_raft::bootstrap(dir.path(), params).await.unwrap();
    let refused = open(dir.path()).await.unwrap_err();
    assert!(matches!(refused, OpenError::NewerCluster { found, .. } if found == newer), "{refused}");
    assert!(refused.to_string().contains("run the newer version"), "{refused}");
}
