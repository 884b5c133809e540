//! Tests cluster membership: nodes join, stop and are removed, the number of voters stays odd, and every node serves every
//! request (rule P21 in docs/internals/protocol.md).

use futures::FutureExt;
use stratavore_certs::{Credentials, KeyPair, Role};
use stratavore_model::command::RemoveNode;
use stratavore_model::{Actor, Command, Entry, Millis, NodeId};
use stratavore_node::config;
use stratavore_node::exit::Code;
use stratavore_node::program::join;
use stratavore_node::server::Server;
use stratavore_proto::v1;

use crate::client::{Client, join, join_request, reason, request_id};
use crate::cluster::Cluster;
use crate::harness::{Node, eventually, options, with_timeout};

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_second_node_is_a_learner_until_a_third_makes_both_voters() {
    let mut cluster = Cluster { nodes: vec![Node::start().await] };
    let second = cluster.add().await;
    let membership = |node: &Node| {
        let view = node.raft().membership();
        let voters: Vec<NodeId> = view.voters().collect();
        (view.members.len(), voters)
    };
    eventually("the learner", || async {
        (membership(&cluster.nodes[second]) == (2, vec![NodeId(1)])).then_some(())
    })
    .await;
    // The learner already serves requests, although it has no vote.
    cluster.client(second).await.project("early").await;
    assert_eq!(membership(&cluster.nodes[0]), (2, vec![NodeId(1)]));
    let third = cluster.add().await;
    cluster.await_voters(&[1, 2, 3]).await;
    let digests = eventually("equal digests", || async {
        let all: Vec<_> = cluster.running().map(|node| node.raft().digest()).collect();
        all.iter().all(|digest| *digest == all[0]).then_some(all.len())
    })
    .await;
    assert_eq!((third, digests), (2, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_an_interrupted_change_of_voters_is_finished() {
    let cluster = Cluster::start(3).await;
    for keeps_the_leader in [true, false] {
        eventually("a change that is left half done", || async {
            let raft = cluster.nodes[cluster.leader().await].raft();
            let (before, leader) = (raft.membership(), raft.leadership().borrow().leader?);
            let voter = before.voters().find(|voter| (*voter == leader) == keeps_the_leader)?;
            // Polled once, the call hands over its first log entry, and is gone before the second.
            let _ = raft.set_voters(&before, [voter]).now_or_never();
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            (raft.membership() != before).then_some(())
        })
        .await;
        cluster.await_voters(&[1, 2, 3]).await;
    }
    cluster.client(0).await.project("afterwards").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_serves_any_request_and_reads_what_another_wrote() {
    let cluster = Cluster::start(3).await;
    for index in 0..3 {
        let name = format!("p{index}");
        cluster.client(index).await.project(&name).await;
        for other in 0..3 {
            let list = v1::ListProjectsRequest::default();
            let listed = cluster.client(other).await.projects.list_projects(list).await.unwrap().into_inner();
            assert!(listed.projects.iter().any(|project| project.name == name), "{name} through {other}");
        }
    }
    let follower = cluster.follower().await;
    let token = cluster.client(follower).await.token(Role::Host, 0).await;
    let key = KeyPair::generate().unwrap();
    // Repeat the join at another node, as a client does when the answer was lost.
    let first = join(&cluster.nodes[follower], &token, join_request(&token, &key)).await.unwrap();
    let leader = cluster.leader().await;
    let again = join(&cluster.nodes[leader], &token, join_request(&token, &key)).await.unwrap();
    assert_eq!(first.id, again.id);
    Credentials::new(&again.ca_der, &again.certificate_der, key).unwrap();
    assert_eq!(again.trusted.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_retried_after_the_leader_dies_takes_effect_once() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let mut client = cluster.client(follower).await;
    client.project("demo").await;
    cluster.nodes[leader].halt().await;
    let request = crate::client::launch("demo", 1);
    let first = Box::pin(with_timeout("the launch", client.runners.launch_runners(request.clone())))
        .await
        .unwrap()
        .into_inner();
    let again = client.runners.launch_runners(request).await.unwrap().into_inner();
    assert_eq!(first.runners[0].id, again.runners[0].id);
    assert_ne!(cluster.leader().await, leader);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_stop_hands_leadership_over() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let term = cluster.nodes[leader].raft().leadership().borrow().term;
    cluster.nodes[leader].stop().await;
    let next = cluster.leader().await;
    let now = *cluster.nodes[next].raft().leadership().borrow();
    assert_eq!(now.term, term + 1, "a hand-over takes exactly one new term");
    cluster.client(next).await.project("demo").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_quorum_status_and_stale_reads_succeed_and_are_marked_stale() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(0).await.project("demo").await;
    cluster.nodes[1].halt().await;
    cluster.nodes[2].halt().await;
    let mut client = cluster.client(0).await;
    let status = client.status().await;
    assert!(!status.quorum && status.info.unwrap().stale);
    let list = v1::ListRunnersRequest { read: Some(v1::ReadOptions { stale: true }), ..Default::default() };
    assert!(client.runners.list_runners(list).await.unwrap().into_inner().info.unwrap().stale);
    let refused = client.runners.list_runners(v1::ListRunnersRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unavailable);
}

async fn remove(cluster: &Cluster, node: u64) {
    let leader = cluster.leader().await;
    let entry = Entry {
        actor: Actor::User("admin".parse().unwrap()),
        request_id: Some(uuid::Uuid::now_v7()),
        at: Millis(u64::try_from(now_millis()).unwrap()),
        term: None,
        command: Command::RemoveNode(RemoveNode { node: NodeId(node) }),
    };
    let applied = cluster.nodes[leader].raft().propose(entry).await.unwrap();
    assert_eq!(applied.reply.rejected(), None);
}

fn now_millis() -> u128 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_millis()
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_learner_replaces_a_removed_dead_voter_which_exits_when_restarted() {
    let mut cluster = Cluster::start(3).await;
    let fourth = cluster.add().await;
    eventually("the learner", || async {
        (cluster.nodes[fourth].raft().membership().members.len() == 4).then_some(())
    })
    .await;
    cluster.nodes[2].halt().await;
    remove(&cluster, 3).await;
    cluster.await_voters(&[1, 2, 4]).await;
    // After a restart the node learns of its removal, because the others refuse its certificate.
    cluster.nodes[2].start_again().await;
    let failure = with_timeout("the end of the removed node", cluster.nodes[2].failed()).await;
    assert_eq!(failure.code, Code::Removed, "{failure}");
    cluster.nodes[2].halt().await;
    let dir = cluster.nodes[2].dir.path();
    let again = Server::start(options(dir, &cluster.nodes[2].config)).await.unwrap_err();
    assert_eq!(again.code, Code::Removed, "{again}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_that_is_removed_leaves_and_exits() {
    let mut cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    let id = follower as u64 + 1;
    remove(&cluster, id).await;
    let failure = with_timeout("the end of the removed node", cluster.nodes[follower].failed()).await;
    assert_eq!(failure.code, Code::Removed, "{failure}");
    cluster.nodes[follower].halt().await;
    let leader = cluster.leader().await;
    cluster.await_voters(&[leader as u64 + 1]).await;
    cluster.client(leader).await.project("demo").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_loopback_and_other_addresses_do_not_mix() {
    let node = Node::start().await;
    let token = Client::admin(&node).await.token(Role::Node, 0).await;
    let key = KeyPair::generate().unwrap();
    let address = v1::NodeAddress { raft: "10.1.2.3:50053".into(), ..Default::default() };
    let request = v1::JoinRequest { node: Some(address), ..join_request(&token, &key) };
    let status = join(&node, &token, request).await.unwrap_err();
    assert!(["bad_argument", "loopback_address"].contains(&reason(&status).as_str()), "{status:?}");
    assert!(status.message().contains("127.0.0.1"), "{}", status.message());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_with_a_wrong_or_revoked_token_or_a_directory_in_use_is_refused() {
    let node = Node::start().await;
    let request = |token| join::Request {
        servers: vec![node.at.join.to_string()],
        token,
        advertise: "127.0.0.1".parse().unwrap(),
    };
    let mut admin = Client::admin(&node).await;
    let dir = tempfile::tempdir().unwrap();
    let config = config::Config::default();
    let host = admin.token(Role::Host, 0).await;
    let failure = join::join(dir.path(), request(host), &config).await.unwrap_err();
    assert_eq!(failure.code, Code::Usage, "{failure}");
    let token = admin.token(Role::Node, 0).await;
    let failure = join::join(node.dir.path(), request(token), &config).await.unwrap_err();
    assert_eq!(failure.code, Code::Conflict, "{failure}");
    let revoked = admin.token(Role::Node, 0).await;
    let revoke = v1::RevokeTokenRequest { request_id: request_id(), token_id: revoked.id().to_owned() };
    admin.tokens.revoke_token(revoke).await.unwrap();
    let failure = join::join(dir.path(), request(revoked), &config).await.unwrap_err();
    assert_eq!(failure.code, Code::Permission, "{failure}");
}

/// Node 2 answers at the address where the dialling node expects node 3, and must not be mistaken for it.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_dialled_under_a_wrong_identity_is_refused() {
    let cluster = Cluster::start(3).await;
    let credentials = Credentials::load(&cluster.nodes[0].dir.path().join("pki"), "node").unwrap();
    let config = stratavore_certs::tls::raft_client(&credentials, 3).unwrap();
    let error = crate::client::channel(cluster.nodes[1].at.raft, config).await.unwrap_err();
    let refusal = stratavore_certs::tls::Refusal::find(&error).unwrap().to_string();
    assert!(refusal.contains("node 2") && refusal.contains("node 3"), "{refusal}");
}
