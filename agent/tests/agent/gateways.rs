//! Tests when an agent changes its gateway. The agent renews its lease periodically, and a healthy gateway answers each renewal
//! with a grant. The agent keeps its old connection (link) until a new one has answered a renewal (rule P17 in docs/internals/protocol.md),
//! and stores the list of nodes on disk (rule P18).

use std::time::Duration;

use stratavore_proto::v1;
use stratavore_proto::v1::RunnerState::Running;
use stratavore_proto::v1::node_message::Message as NodeMessageKind;
use tokio::time::Instant;

use crate::support::{Agent, Control, Farm, Gateway, alive, run_order, unique_id, until, within};

/// Starts an agent that knows two gateways, is connected to the first, and has one running runner.
async fn agent_with_two_gateways() -> (Farm, Gateway, Agent, Control, String, u32) {
    let (farm, second) = Farm::with_two_gateways().await;
    let runner = unique_id();
    let agent = farm.agent();
    let mut control = farm.gateway.accept().await;
    control.nodes = vec![farm.gateway.node_address(1), second.node_address(2)];
    control.welcome(10, vec![run_order(&runner, 10, "exec sleep 1000")]).await;
    let pid = control.wait_for_state(&runner, Running).await.pid;
    (farm, second, agent, control, runner, pid)
}

async fn closed(connection: quinn::Connection) {
    drop(connection.closed().await);
}

#[tokio::test]
async fn p17_the_agent_leaves_a_silent_gateway_only_for_one_that_answers() {
    let (_farm, second, _agent, old, runner, pid) = agent_with_two_gateways().await;
    // The first gateway stays connected but answers no renewals, like a node without a leader.
    let mut new = second.accept().await;
    assert!(new.hello.connection > old.hello.connection, "P14: the connection number increases");
    assert!(new.hello.runners.iter().any(|report| report.runner == runner && report.pid == pid));
    new.welcome(10, vec![run_order(&runner, 10, "exec sleep 1000")]).await;
    // The new gateway's welcome alone does not make the agent close the old link.
    let close_result = tokio::time::timeout(Duration::from_millis(500), old.connection.closed()).await;
    assert!(close_result.is_err(), "the old link was closed before the new one answered");
    new.serve_until("the old link ends", closed(old.connection.clone())).await;
    assert!(alive(pid));
}

#[tokio::test]
async fn p17_a_gateway_that_answers_again_in_time_is_kept() {
    let (_farm, second, agent, mut old, _, _) = agent_with_two_gateways().await;
    // The second gateway accepts no connection, so there is no other node to send a hello to.
    agent.wait_for_log("trying another link").await;
    old.serve_until("the agent keeps the old link", async {
        agent.wait_for_log("the current node answers again").await;
    })
    .await;
    old.grant_renewals(5).await;
    assert!(old.connection.close_reason().is_none());
    drop(second);
}

#[tokio::test]
async fn p17_after_go_away_the_old_link_stays_until_another_node_answers() {
    let (_farm, second, _agent, mut old, runner, _) = agent_with_two_gateways().await;
    let go = v1::GoAway { reason: "no leader is known".into(), code: "no_leader".into() };
    old.send(NodeMessageKind::GoAway(go)).await;
    let mut new = None;
    old.serve_until("the agent connects to the second gateway", async { new = Some(second.accept().await) })
        .await;
    let mut new = new.unwrap();
    old.grant_renewals(5).await;
    assert!(old.connection.close_reason().is_none(), "GoAway alone does not close the old link");
    new.welcome(10, vec![run_order(&runner, 10, "exec sleep 1000")]).await;
    new.serve_until("the old link ends", closed(old.connection.clone())).await;
}

#[tokio::test]
async fn p17_a_dead_gateway_is_noticed_and_left_within_seconds() {
    let (farm, second, _agent, mut old, runner, pid) = agent_with_two_gateways().await;
    old.grant_renewals(3).await;
    let Farm { gateway, .. } = &farm;
    let died_at = Instant::now();
    gateway.vanish();
    let mut new = second.accept().await;
    new.welcome(10, vec![run_order(&runner, 10, "exec sleep 1000")]).await;
    new.grant_renewals(3).await;
    let failover_time = died_at.elapsed();
    eprintln!("gateway_dead_to_answered_elsewhere {} ms", failover_time.as_millis());
    // QUIC alone would take 45 s.
    assert!(failover_time < Duration::from_secs(40), "{failover_time:?}");
    assert!(alive(pid));
}

#[tokio::test]
async fn p17_a_node_that_stops_is_left_at_once() {
    let (_farm, second, _agent, mut old, runner, _) = agent_with_two_gateways().await;
    let go = v1::GoAway { reason: "the node stops".into(), code: "stopping".into() };
    old.send(NodeMessageKind::GoAway(go)).await;
    let mut new = within("the agent connects to the second gateway", second.accept()).await;
    new.welcome(10, vec![run_order(&runner, 10, "exec sleep 1000")]).await;
    new.serve_until("the old link ends", closed(old.connection.clone())).await;
}

#[tokio::test]
async fn p18_a_changed_node_list_is_kept_on_disk() {
    let (farm, second, agent, mut control, _, _) = agent_with_two_gateways().await;
    let update = v1::TrustUpdate { trusted: vec![], nodes: vec![second.node_address(2)] };
    control.send(NodeMessageKind::Trust(update)).await;
    let stored = farm.data_dir().join("trust.json");
    let has = |address: String| std::fs::read_to_string(&stored).is_ok_and(|text| text.contains(&address));
    let (first, second_address) = (farm.gateway.address().to_string(), second.address().to_string());
    until("the new node list is stored", || has(second_address.clone()) && !has(first.clone())).await;
    agent.kill().await;
    let _agent = farm.agent();
    second.accept().await;
}
