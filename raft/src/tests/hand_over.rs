//! Tests planned transfers of leadership, nodes that may not lead, and changes of membership (rule P21 in docs/internals/protocol.md).
//!
//! `cluster()` starts three voters, of which node 1 leads. `propose` creates one project for each number of a range, and
//! returns the index of the last entry.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use stratavore_model::NodeId;

use crate::error::{MembershipError, TransferError};
use crate::tests::three_nodes::{
    Node, TIMEOUT, assert_same_state, cluster, create_project_entry, propose, wait_until_applied,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_during_writes() {
    let nodes = cluster().await;
    let stop = Arc::new(AtomicBool::new(false));
    // The longest time that one write has taken.
    let longest = Arc::new(Mutex::new(Duration::ZERO));
    let writer = {
        let (handle, stop, longest) = (nodes[&3].handle().clone(), stop.clone(), longest.clone());
        tokio::spawn(async move {
            let mut n = 500;
            while !stop.load(Ordering::SeqCst) {
                let began = Instant::now();
                let applied = handle.propose(create_project_entry(n)).await.unwrap();
                assert!(applied.reply.rejected().is_none());
                let mut longest = longest.lock().unwrap();
                *longest = longest.max(began.elapsed());
                n += 1;
            }
        })
    };
    let term = nodes[&1].handle().metrics().term;
    let leader = nodes[&1].handle().transfer_leadership(Some(NodeId(2))).await.unwrap();
    assert_eq!(leader, NodeId(2));
    for id in 1..=3 {
        let mut leadership = nodes[&id].handle().leadership();
        let learned = leadership.wait_for(|now| now.leader == Some(NodeId(2)) && now.term > term);
        tokio::time::timeout(TIMEOUT, learned).await.expect("every node learns of the new leader").unwrap();
    }
    let mut last_index = propose(nodes[&1].handle(), 100..140).await;
    // A write that waits less than three seconds shows that no ordinary election took place, since an election first waits for the old
    // leader's lease to expire. A busy machine may delay one transfer, so the test tries several.
    for first_project in (140..240).step_by(20) {
        if *longest.lock().unwrap() < Duration::from_secs(3) {
            break;
        }
        assert!(first_project < 220, "writes wait for {:?} each time", longest.lock().unwrap());
        nodes[&2].handle().transfer_leadership(Some(NodeId(3))).await.unwrap();
        *longest.lock().unwrap() = Duration::ZERO;
        nodes[&3].handle().transfer_leadership(Some(NodeId(2))).await.unwrap();
        last_index = propose(nodes[&1].handle(), first_project..first_project + 20).await;
    }
    stop.store(true, Ordering::SeqCst);
    writer.await.unwrap();
    wait_until_applied(&nodes[&2], last_index).await;
    let not_leader = nodes[&1].handle().transfer_leadership(None).await.unwrap_err();
    assert_eq!(not_leader, TransferError::NotLeader { leader: Some(NodeId(2)) });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p24_a_node_that_may_not_lead_gets_no_transfer_and_does_not_campaign() {
    let mut nodes = cluster().await;
    nodes[&2].handle().set_willing_to_lead(false);
    let error = nodes[&1].handle().transfer_leadership(Some(NodeId(2))).await.unwrap_err();
    assert!(matches!(&error, TransferError::Refused(reason) if reason.contains("may not lead")), "{error}");
    // The transfer was refused before it began, so node 1 still leads.
    propose(nodes[&1].handle(), 50..55).await;
    assert_eq!(nodes[&1].handle().transfer_leadership(None).await.unwrap(), NodeId(3));

    // Node 2 does not campaign either. So node 1 is the only candidate, and it must have every committed entry to win.
    let last_index = propose(nodes[&3].handle(), 55..60).await;
    assert_same_state(&nodes[&1], &nodes[&2], last_index).await;
    nodes.get_mut(&3).unwrap().stop().await;
    let mut leadership = nodes[&2].handle().leadership();
    let elected = leadership.wait_for(|now| now.leader == Some(NodeId(1)));
    tokio::time::timeout(TIMEOUT, elected).await.expect("node 1 is elected").unwrap();
    propose(nodes[&2].handle(), 60..65).await;
}

/// Waits until a learner is close enough to the leader's log to become a voter.
async fn wait_until_caught_up(leader: &Node, node: u64) {
    let waited = async {
        while !leader.handle().is_caught_up(NodeId(node)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, waited).await.expect("the learner catches up");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p21_a_dead_voter_is_replaced_in_one_joint_change() {
    let mut nodes = cluster().await;
    nodes.get_mut(&3).unwrap().stop().await;
    let fourth = Node::start(4).await;
    // Keep node 1 the leader. The removed node 3 will later ask its last known leader whether it is still a member. After an election, it
    // would learn of its removal only because its key is refused, which this test does not simulate.
    let others = [nodes[&2].handle(), fourth.handle()];
    others.iter().for_each(|other| other.core().set_willing_to_lead(false));
    let leader = nodes[&1].handle();
    // Each change names the membership that it is based on, and is refused if that is outdated.
    let membership = leader.membership();
    let voters = [1, 2, 4].map(NodeId);
    let early = leader.set_voters(&membership, voters).await.unwrap_err();
    assert!(matches!(early, MembershipError::Conflict(_)), "not a learner yet: {early}");
    leader.add_learner(&membership, NodeId(4), fourth.address.to_string()).await.unwrap();
    wait_until_caught_up(&nodes[&1], 4).await;
    assert!(leader.set_voters(&membership, voters).await.is_err(), "an outdated membership is refused");
    let membership = leader.membership();
    leader.set_voters(&membership, voters).await.unwrap();
    leader.remove_learner(&leader.membership(), NodeId(3)).await.unwrap();
    let now = leader.membership();
    assert_eq!(now.voters().collect::<Vec<_>>(), [1, 2, 4].map(NodeId));
    assert!(
        now.next_voters.is_none() && now.members.iter().all(|member| member.node != NodeId(3)),
        "{now:?}"
    );
    let last_index = propose(fourth.handle(), 20..40).await;
    assert_same_state(&nodes[&1], &fourth, last_index).await;

    // Node 3 restarts after its removal. It learns that it was removed, and does not disrupt the others.
    nodes.get_mut(&3).unwrap().restart().await;
    nodes[&3].handle().core().set_willing_to_lead(false);
    let mut removed = nodes[&3].handle().subscribe_to_removal();
    tokio::time::timeout(TIMEOUT, removed.wait_for(|removed| *removed))
        .await
        .expect("node 3 learns of its removal")
        .unwrap();
    propose(nodes[&2].handle(), 40..45).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_notices_and_the_others_continue() {
    let nodes = cluster().await;
    let leader = nodes[&1].handle();
    let progress = leader.progress();
    assert_eq!(progress.len(), 3);
    assert!(progress.iter().all(|member| member.is_voter && member.lag <= 100), "{progress:?}");
    assert!(nodes[&2].handle().progress().is_empty(), "only the leader tracks replication progress");
    let error = leader.remove_learner(&leader.membership(), NodeId(2)).await.unwrap_err();
    assert!(matches!(error, MembershipError::Conflict(_)), "node 2 is still a voter: {error}");
    let mut removed = nodes[&2].handle().subscribe_to_removal();
    assert!(!*removed.borrow());
    leader.set_voters(&leader.membership(), [1, 3].map(NodeId)).await.unwrap();
    assert!(!*removed.borrow(), "a learner is still a member");
    leader.remove_learner(&leader.membership(), NodeId(2)).await.unwrap();
    tokio::time::timeout(TIMEOUT, removed.wait_for(|removed| *removed))
        .await
        .expect("node 2 learns of its removal")
        .unwrap();
    assert!(!*nodes[&3].handle().subscribe_to_removal().borrow());
    propose(nodes[&3].handle(), 30..40).await;
}
