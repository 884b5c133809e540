//! Tests proposals and reads through any node of a three-node cluster, in which node 1 is the first leader. A test name that starts with
//! `p4_` refers to rule P4 in docs/internals/protocol.md, and so on.
//!
//! The leader *stamps* an entry by setting its time from the leader's own clock. A *term-bound* entry is valid only in the Raft
//! term that it names. `linearize` waits until a node has applied all committed entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use model::NodeId;
use stratavore_model as model;
use uuid::Uuid;

use crate::client::handle::Handle;
use crate::error::{ProposeError, ReadError};
use crate::tests::three_nodes::{
    Node, TIMEOUT, assert_same_state, cluster, create_project_entry, entry, propose,
};

fn has_project(handle: &Handle, n: usize) -> bool {
    let name: model::ProjectName = format!("p{n}").parse().unwrap();
    handle.read(|state| state.project(&name).is_some())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_accepts_proposals_and_has_applied_what_it_acknowledges() {
    let nodes = cluster().await;
    let mut writers = Vec::new();
    for id in 1..=3_u64 {
        let handle = nodes[&id].handle().clone();
        writers.push(tokio::spawn(async move {
            for n in 0..40 {
                let number = 1000 * usize::try_from(id).unwrap() + n;
                let applied = handle.propose(create_project_entry(number)).await.unwrap();
                assert_eq!(applied.reply.rejected(), None);
                assert!(has_project(&handle, number), "node {id} reads what it just wrote");
            }
        }));
    }
    for writer in writers {
        writer.await.unwrap();
    }
    // Concurrent proposals share network messages and syncs of the log.
    let follower = nodes[&2].handle();
    let results =
        futures::future::join_all((5000..5600).map(|n| follower.propose(create_project_entry(n)))).await;
    assert!(results.iter().all(|applied| applied.as_ref().is_ok_and(|a| a.reply.rejected().is_none())));
    let last = results.iter().map(|applied| applied.as_ref().unwrap().index).max().unwrap();
    assert_same_state(&nodes[&1], &nodes[&2], last).await;
    assert_same_state(&nodes[&1], &nodes[&3], last).await;

    // A follower returns the same refusal as the leader.
    let refused = follower.propose(create_project_entry(5000)).await.unwrap().reply;
    let refused_by_leader = nodes[&1].handle().propose(create_project_entry(5000)).await.unwrap().reply;
    assert!(refused.rejected().is_some());
    assert_eq!(refused, refused_by_leader);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_proposals_share_log_entries_and_each_gets_its_own_reply() {
    let nodes = cluster().await;
    let leader = nodes[&1].handle();
    // Each project is proposed twice. One of the two must be refused, even if both are in the same log entry.
    let proposals = (0..1200).map(|n| leader.propose(create_project_entry(7000 + n / 2)));
    let answers = futures::future::join_all(proposals).await;
    let answers: Vec<_> = answers.into_iter().map(Result::unwrap).collect();
    for (n, pair) in answers.chunks(2).enumerate() {
        let refused = pair.iter().filter(|answer| answer.reply.rejected().is_some()).count();
        assert_eq!(refused, 1, "project {n}: {pair:?}");
        assert!(has_project(leader, 7000 + n));
    }
    let entries: std::collections::BTreeSet<u64> = answers.iter().map(|answer| answer.index).collect();
    assert!(entries.len() < answers.len() / 4, "{} proposals in {} entries", answers.len(), entries.len());
    assert_same_state(&nodes[&1], &nodes[&2], *entries.last().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p7_a_term_bound_entry_is_never_forwarded() {
    let nodes = cluster().await;
    let term = nodes[&1].handle().metrics().term;
    let mut term_bound = create_project_entry(77);
    term_bound.term = Some(term);
    // Node 2 may have applied the leader's entries before it has published who the leader is.
    let mut leadership = nodes[&2].handle().leadership();
    let leader_known = leadership.wait_for(|now| now.leader.is_some());
    tokio::time::timeout(TIMEOUT, leader_known).await.expect("a leader is known").unwrap();
    let refused = nodes[&2].handle().propose(term_bound.clone()).await.unwrap_err();
    assert_eq!(refused, ProposeError::NotLeader { leader: Some(NodeId(1)) });
    assert!(nodes[&1].handle().propose(term_bound).await.unwrap().reply.rejected().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_leader_may_propose_system_entries() {
    let nodes = cluster().await;
    let system_entry = model::Entry { actor: model::Actor::System, ..create_project_entry(78) };
    let refused = nodes[&2].handle().propose(system_entry.clone()).await.unwrap_err();
    assert!(matches!(refused, ProposeError::Refused(_)), "{refused}");
    assert!(!has_project(nodes[&1].handle(), 78));
    assert!(nodes[&1].handle().propose(system_entry).await.unwrap().reply.rejected().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p4_the_leader_stamps_forwarded_entries() {
    let nodes = cluster().await;
    nodes[&1].handle().set_leader_clock(Arc::new(|| model::Millis(777_000)));
    let mut future_entry = create_project_entry(901);
    future_entry.at = model::Millis(999_999_999);
    nodes[&3].handle().propose(future_entry).await.unwrap();
    assert_eq!(nodes[&3].handle().read(model::State::now), model::Millis(777_000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p4_the_leader_stamps_the_parts_of_a_forwarded_batch() {
    let nodes = cluster().await;
    nodes[&1].handle().set_leader_clock(Arc::new(|| model::Millis(777_000)));
    let mut part = create_project_entry(905);
    part.at = model::Millis(999_999_999);
    let batch = entry(model::Actor::System, model::Command::Batch(vec![part]));
    nodes[&3].handle().propose(batch).await.unwrap();
    assert!(has_project(nodes[&3].handle(), 905));
    assert_eq!(nodes[&3].handle().read(model::State::now), model::Millis(777_000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p4_term_bound_entries_keep_their_time_and_speculative_pairs_are_stamped() {
    let nodes = cluster().await;
    let leader = nodes[&1].handle();
    leader.set_leader_clock(Arc::new(|| model::Millis(777_000)));
    let (mut term_bound, term) = (create_project_entry(902), leader.metrics().term);
    (term_bound.term, term_bound.at) = (Some(term), model::Millis(778_000));
    leader.propose(term_bound).await.unwrap();
    assert_eq!(leader.read(model::State::now), model::Millis(778_000));
    // A speculative pair is two entries that the leader proposes in one append.
    let (mut first, second) = (create_project_entry(903), create_project_entry(904));
    first.at = model::Millis(999_999_999);
    leader.propose_speculative(first, second).await.unwrap();
    assert_eq!(
        leader.read(model::State::now),
        model::Millis(778_000),
        "the caller's later time is replaced, and the leader's earlier time does not move the state's clock back"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p4_a_proposal_that_waited_for_an_election_gets_the_new_leaders_time() {
    let mut nodes = cluster().await;
    for id in [2, 3] {
        let leadership = nodes[&id].handle().leadership();
        // Simulates a clock that is wrong at first, and is corrected by the time the node leads.
        let stamp = move || model::Millis(if leadership.borrow().is_leader { 777_000 } else { 999_999_999 });
        nodes[&id].handle().set_leader_clock(Arc::new(stamp));
    }
    nodes.get_mut(&1).unwrap().stop().await;
    let waiting = [2_u64, 3].map(|id| {
        let handle = nodes[&id].handle().clone();
        async move {
            let proposal = create_project_entry(910 + usize::try_from(id).unwrap());
            while let Err(error) = handle.propose(proposal.clone()).await {
                let is_retryable = matches!(error, ProposeError::Unknown(_) | ProposeError::NotLeader { .. });
                assert!(is_retryable, "{error}");
            }
        }
    });
    futures::future::join_all(waiting).await;
    nodes[&2].handle().linearize().await.unwrap();
    assert_eq!(nodes[&2].handle().read(model::State::now), model::Millis(777_000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_through_any_node_see_every_write_that_came_before() {
    let nodes = cluster().await;
    for n in 0..30_usize {
        let (writer, reader) = (&nodes[&(n as u64 % 3 + 1)], &nodes[&((n as u64 + 1) % 3 + 1)]);
        writer.handle().propose(create_project_entry(2000 + n)).await.unwrap();
        reader.handle().linearize().await.unwrap();
        assert!(has_project(reader.handle(), 2000 + n), "round {n}");
    }
    let reader = nodes[&3].handle();
    let index = propose(nodes[&1].handle(), 3000..3001).await;
    let reads = futures::future::join_all((0..200).map(|_| reader.linearize())).await;
    assert!(reads.iter().all(|read| *read.as_ref().unwrap() >= index));
    assert!(has_project(reader, 3000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p5_only_the_leader_can_confirm_its_leadership() {
    let nodes = cluster().await;
    let index = propose(nodes[&1].handle(), 3100..3101).await;
    assert!(nodes[&1].handle().confirm_leadership().await.unwrap() >= index);
    let follower = nodes[&2].handle();
    follower.linearize().await.unwrap();
    // The read succeeded through node 1, but that does not make this node the leader.
    let refused = follower.confirm_leadership().await.unwrap_err();
    assert!(matches!(refused, ReadError::NotLeader { leader: Some(NodeId(1)) }), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p17_a_node_without_a_quorum_stops_being_fresh() {
    let mut nodes = cluster().await;
    // A node is fresh if a quorum has recently confirmed that its state is up to date.
    let until_fresh = |handle: Handle| async move {
        while !handle.is_fresh() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    for id in 1..=3 {
        let waited = tokio::time::timeout(TIMEOUT, until_fresh(nodes[&id].handle().clone())).await;
        waited.expect("a background check makes the node fresh");
        assert!(!nodes[&id].handle().is_cut_off());
    }
    nodes.get_mut(&1).unwrap().stop().await;
    nodes.get_mut(&2).unwrap().stop().await;
    let alone = nodes[&3].handle().clone();
    let cut_off = async {
        while alone.is_fresh() || !alone.is_cut_off() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, cut_off).await.expect("a node without a quorum becomes cut off");
    assert!(alone.linearize().await.is_err());
    let error = alone.propose(create_project_entry(1)).await.unwrap_err();
    assert!(!matches!(error, ProposeError::Stopped(_)), "{error}");
}

/// Creates projects through one node until `stop` is set, and retries each with the same request id. Returns the numbers of the
/// acknowledged projects, which begin at `first`. `done` counts the acknowledged projects of all writers.
async fn write_until_stopped(
    handle: Handle,
    first: usize,
    stop: Arc<AtomicBool>,
    done: Arc<AtomicUsize>,
) -> Vec<usize> {
    let mut acknowledged = Vec::new();
    let mut n = first;
    while !stop.load(Ordering::SeqCst) {
        let mut proposal = create_project_entry(n);
        proposal.request_id = Some(Uuid::from_u128(0x4000_0000_8000_0000_0000_0000 + n as u128));
        loop {
            match handle.propose(proposal.clone()).await {
                Ok(applied) => {
                    // If the proposal were applied twice, it would be refused because the name is taken.
                    assert_eq!(applied.reply.rejected(), None, "project {n}");
                    break;
                }
                Err(ProposeError::Unknown(_) | ProposeError::NotLeader { .. }) => {}
                Err(other) => panic!("{other}"),
            }
        }
        acknowledged.push(n);
        done.fetch_add(1, Ordering::SeqCst);
        n += 1;
    }
    acknowledged
}

async fn wait_for_writes(done: &AtomicUsize, count: usize) {
    let waited = async {
        while done.load(Ordering::SeqCst) < count {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waited).await.expect("writes keep succeeding");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_the_leader_during_writes_loses_and_duplicates_nothing() {
    let mut nodes: BTreeMap<u64, Node> = cluster().await;
    let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let mut writers = Vec::new();
    for id in [2_u64, 3] {
        for writer_number in 0..8 {
            let first = usize::try_from(id).unwrap() * 1_000_000 + writer_number * 10_000;
            let handle = nodes[&id].handle().clone();
            writers.push(tokio::spawn(write_until_stopped(handle, first, stop.clone(), done.clone())));
        }
    }
    wait_for_writes(&done, 200).await;
    nodes.get_mut(&1).unwrap().stop().await;
    let at_kill = done.load(Ordering::SeqCst);
    wait_for_writes(&done, at_kill + 200).await;
    stop.store(true, Ordering::SeqCst);
    let mut acknowledged = Vec::new();
    for writer in writers {
        acknowledged.extend(writer.await.unwrap());
    }
    nodes.get_mut(&1).unwrap().restart().await;

    let index = nodes[&2].handle().linearize().await.unwrap();
    assert_same_state(&nodes[&2], &nodes[&3], index).await;
    assert_same_state(&nodes[&2], &nodes[&1], index).await;
    let reader = nodes[&2].handle();
    for n in &acknowledged {
        assert!(has_project(reader, *n), "project {n} was acknowledged");
    }
    // The test cluster starts with ten projects.
    assert_eq!(reader.read(|state| state.projects().len()), 10 + acknowledged.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_leader_a_proposal_fails_after_the_leader_timeout() {
    let alone = Node::start(2).await;
    let began = std::time::Instant::now();
    let proposal = entry(model::Actor::System, model::Command::Batch(Vec::new()));
    let refused = alone.handle().propose(proposal).await.unwrap_err();
    assert_eq!(refused, ProposeError::NotLeader { leader: None });
    assert!(began.elapsed() >= crate::client::propose::LEADER_TIMEOUT);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p25_an_attempt_that_arrives_after_the_refusal_of_a_later_one_is_dropped() {
    let nodes = cluster().await;
    let (leader, follower) = (nodes[&1].handle(), nodes[&2].handle());
    let remove = model::command::RemoveProject { project: "p99".parse().unwrap() };
    let request = model::Entry {
        request_id: Some(Uuid::from_u128(1)),
        ..entry(model::Actor::User("admin".parse().unwrap()), model::Command::RemoveProject(remove))
    };
    let refused = leader.propose(request.clone()).await.unwrap();
    assert!(refused.reply.rejected().is_some(), "the project does not exist yet");
    propose(follower, 99..100).await;

    let (member, bytes) = (follower.member(NodeId(1)).unwrap(), crate::record::encode_entry(&request));
    let held_up = follower.shared.forwarder.propose(NodeId(1), &member, bytes, refused.index - 1).await;
    assert!(matches!(held_up, crate::client::forward::ForwardResult::Unavailable(_)), "{held_up:?}");
    assert!(has_project(leader, 99));

    assert_eq!(follower.propose(request).await.unwrap().reply.rejected(), None, "a new attempt counts");
    assert!(!has_project(follower, 99));
}
