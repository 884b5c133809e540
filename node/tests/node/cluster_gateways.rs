//! Tests that orders, reports, lease renewals and terminal streams are routed correctly whichever node an agent is connected to.
//! The gateway relays each renewal to the leader, which answers with a grant. A renewal's `b0_ns` is the agent's clock when it
//! was sent. Prefixes such as `p6_` name rules in docs/internals/protocol.md.

use stratavore_proto::v1::{self, agent_message, attach_response, host_stream_reply, node_message};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::client::{Client, request_id};
use crate::cluster::Cluster;
use crate::fake_agent::{Agent, Host, observation};
use crate::harness::{eventually, with_timeout};
use crate::terminal::{HostStream, input, open};

fn grant(message: node_message::Message) -> Option<v1::Grant> {
    if let node_message::Message::Grant(grant) = message { Some(grant) } else { None }
}

/// How much `b0_ns` grows from one renewal attempt to the next.
const ATTEMPT_NS: u64 = 10;

/// Renews until there is an answer, as an agent does.
async fn renewed(agent: &mut Agent, b0_ns: u64) -> v1::Grant {
    for attempt in 0.. {
        let renewal = v1::Renewal { b0_ns: b0_ns + ATTEMPT_NS * attempt, ..agent.renewal() };
        agent.send_message(agent_message::Message::Renewal(renewal)).await;
        let wait = std::time::Duration::from_millis(500);
        if let Ok(granted) = tokio::time::timeout(wait, agent.wait_for(grant)).await {
            return granted;
        }
        assert!(attempt < 100, "no grant");
    }
    unreachable!()
}

/// A cluster with a host on a follower and a running runner.
struct Fixture {
    cluster: Cluster,
    host: Host,
    agent: Agent,
    gateway: usize,
    order: v1::DesiredRunner,
}

impl Fixture {
    async fn new() -> Self {
        // Periodic sends would hide a message that should have been sent immediately.
        let rare_resync =
            |config: &mut stratavore_node::config::Config| config.daemon.reconcile_interval_seconds = 3600;
        let cluster = Box::pin(Cluster::start_with(3, rare_resync)).await;
        let gateway = cluster.follower().await;
        let host = Box::pin(Host::join(&cluster.nodes[0], "h1")).await;
        // A real agent tries again if the node has not learned its key yet.
        eventually("the gateway to learn of the host", || {
            std::future::ready(cluster.nodes[gateway].raft().read(|state| state.hosts().next().map(drop)))
        })
        .await;
        let mut agent = Box::pin(host.connect(&cluster.nodes[gateway])).await;
        let leader = cluster.leader().await;
        let mut client = cluster.client(leader).await;
        client.project("demo").await;
        let id = Box::pin(client.launch("demo", 1)).await.runners[0].id.clone();
        let order = agent.order(&id, v1::Want::Run).await;
        agent.report(vec![observation(&order, 1, v1::RunnerState::Running)]).await;
        agent.acknowledged().await;
        Self { cluster, host, agent, gateway, order }
    }

    /// A client of a running node other than the gateway. That node may or may not be the leader.
    async fn elsewhere(&self) -> Client {
        let other = (0..3).find(|index| *index != self.gateway && self.cluster.nodes[*index].is_running());
        self.cluster.client(other.unwrap()).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p8_a_host_does_not_get_the_orders_of_its_clone_at_another_node() {
    let mut fixture = Fixture::new().await;
    let hello = v1::Hello { boot_id: "of-the-copy".into(), ..fixture.host.hello() };
    let copy = fixture.host.connect_as(&fixture.cluster.nodes[(fixture.gateway + 1) % 3], hello).await;
    assert_eq!(copy.welcome.clone().unwrap().desired.unwrap().runners[0].want(), v1::Want::Gone);
    // The "copy" is a clone of the host's machine. Once the original's gateway has answered a later request, it has applied the
    // copy's hello.
    fixture.cluster.client(fixture.gateway).await.project("later").await;
    let refusal = |message| match message {
        node_message::Message::Desired(desired) => {
            assert!(desired.runners.iter().all(|order| order.want() == v1::Want::Run), "{desired:?}");
            None
        }
        node_message::Message::Refused(refused) => Some(refused),
        _ => None,
    };
    for _ in 0..100 {
        fixture.agent.send_message(agent_message::Message::Renewal(fixture.agent.renewal())).await;
        let wait = std::time::Duration::from_millis(500);
        if tokio::time::timeout(wait, fixture.agent.wait_for(refusal)).await.is_ok() {
            return;
        }
    }
    panic!("the original host's renewals were never refused, although its host epoch has ended");
}

#[tokio::test(flavor = "multi_thread")]
async fn p6_a_follower_relays_renewals_and_the_grant_echoes_them_exactly() {
    let mut fixture = Fixture::new().await;
    let sent = v1::Renewal { b0_ns: 77, ..fixture.agent.renewal() };
    let granted = renewed(&mut fixture.agent, 77).await;
    let renewal = granted.renewal.unwrap();
    assert_eq!((renewal.b0_ns - sent.b0_ns) % ATTEMPT_NS, 0, "the grant echoes a renewal that was sent");
    assert_eq!(renewal, v1::Renewal { b0_ns: renewal.b0_ns, ..sent });
    assert!(granted.unbounded, "a cluster's only host has an unbounded lease (P13)");
    let welcome = fixture.agent.welcome.clone().unwrap();
    assert_eq!((welcome.nodes.len(), welcome.trusted.len()), (3, 3));
    // The leader refuses an unknown host epoch, and the gateway relays that refusal too.
    let wrong =
        v1::Renewal { host_epoch: Some(v1::Epoch { incarnation: 1, index: 1 }), ..fixture.agent.renewal() };
    fixture.agent.send_message(agent_message::Message::Renewal(wrong)).await;
    let refused = fixture
        .agent
        .wait_for(|message| match message {
            node_message::Message::Refused(refused) => Some(refused),
            _ => None,
        })
        .await;
    assert_eq!(refused.code, "fenced");
}

#[tokio::test(flavor = "multi_thread")]
async fn p5_a_leader_without_its_quorum_grants_nothing() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let host = Host::join(&cluster.nodes[0], "h1").await;
    let mut agent = host.connect(&cluster.nodes[leader]).await;
    renewed(&mut agent, 1).await;
    for other in (0..3).filter(|other| *other != leader) {
        cluster.nodes[other].halt().await;
    }
    // It still considers itself the leader, but no other node confirms that.
    let renewal = v1::Renewal { b0_ns: 7_000, ..agent.renewal() };
    agent.send_message(agent_message::Message::Renewal(renewal)).await;
    let late = |message| grant(message).filter(|grant| grant.renewal.as_ref().unwrap().b0_ns == 7_000);
    let granted = tokio::time::timeout(std::time::Duration::from_secs(3), agent.wait_for(late)).await;
    assert!(granted.is_err(), "{granted:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn p16_after_its_state_is_rebuilt_the_gateway_resends_all_orders() {
    let mut fixture = Fixture::new().await;
    let full = |message| match message {
        node_message::Message::Desired(desired) if desired.full => Some(desired),
        _ => None,
    };
    let peer = stratavore_model::NodeId((fixture.gateway as u64 + 1) % 3 + 1);
    fixture.cluster.nodes[fixture.gateway].raft().rebuild_state_from(peer).await.unwrap();
    let set = fixture.agent.wait_for(full).await;
    assert_eq!(set.runners.len(), 1, "{set:?}");
    assert_eq!((&set.runners[0].runner, set.runners[0].epoch), (&fixture.order.runner, fixture.order.epoch));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_change_breaks_no_agent_connection() {
    let mut fixture = Fixture::new().await;
    renewed(&mut fixture.agent, 100).await;
    let leader = fixture.cluster.leader().await;
    fixture.cluster.nodes[leader].halt().await;
    let granted = renewed(&mut fixture.agent, 10_000).await;
    assert!(granted.renewal.unwrap().b0_ns >= 10_000);
    assert!(fixture.agent.quic.close_reason().is_none());
    // Reports continue over the same connection.
    fixture.agent.report(vec![observation(&fixture.order, 2, v1::RunnerState::Running)]).await;
    assert_eq!(fixture.agent.acknowledged().await[0].rev, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kill_through_any_node_reaches_the_agent_through_its_gateway() {
    let mut fixture = Fixture::new().await;
    let id = fixture.order.runner.clone();
    let mut client = fixture.elsewhere().await;
    let kill =
        v1::KillRunnersRequest { request_id: request_id(), runners: vec![id.clone()], ..Default::default() };
    client.runners.kill_runners(kill).await.unwrap();
    fixture.agent.order(&id, v1::Want::Stop).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_is_reached_through_any_node() {
    let fixture = Fixture::new().await;
    let streams = fixture.agent.streams.clone();
    let host = tokio::spawn(async move {
        let mut stream = HostStream::accept(&streams).await;
        let ready = v1::AttachReady { driver: true, ..Default::default() };
        stream.attached(attach_response::Message::Ready(ready)).await;
        let typed: v1::AttachRequest = with_timeout("typing", stream.reader.next()).await.unwrap().unwrap();
        assert_eq!(typed, input(b"ls\n"));
        for n in 0..100u64 {
            let data = vec![7; 32 * 1024];
            let output = v1::AttachOutput { data: data.into(), offset: n * 32 * 1024, stderr: false };
            stream.attached(attach_response::Message::Output(output)).await;
        }
        stream.send.finish().unwrap();
        with_timeout("the end", stream.send.stopped()).await.ok();
        let mut screen = HostStream::accept(&streams).await;
        screen.reply(host_stream_reply::Reply::Screen(v1::GetScreenResponse::default())).await;
        screen.send.finish().unwrap();
        let mut refused = HostStream::accept(&streams).await;
        refused.refuse("no_terminal").await;
        refused.send.finish().unwrap();
        with_timeout("the end", refused.send.stopped()).await.ok();
    });
    let mut client = fixture.elsewhere().await;
    let (up, requests) = mpsc::channel(4);
    up.send(open(&fixture.order.runner)).await.unwrap();
    let mut down = client.terminal.attach(ReceiverStream::new(requests)).await.unwrap().into_inner();
    let ready = with_timeout("ready", down.message()).await.unwrap().unwrap().message.unwrap();
    assert!(matches!(ready, attach_response::Message::Ready(ready) if ready.driver));
    up.send(input(b"ls\n")).await.unwrap();
    let mut next = 0;
    while let Some(message) = with_timeout("output", down.message()).await.unwrap() {
        let attach_response::Message::Output(output) = message.message.unwrap() else { continue };
        assert_eq!(output.offset, next);
        next += output.data.len() as u64;
    }
    assert_eq!(next, 100 * 32 * 1024);
    let screen = v1::GetScreenRequest { runner: fixture.order.runner.clone() };
    client.terminal.get_screen(screen.clone()).await.unwrap();
    let refused = client.terminal.get_screen(screen).await.unwrap_err();
    assert_eq!(crate::client::reason(&refused), "no_terminal");
    host.await.unwrap();
}

/// The host's first agent was killed, so nothing closes its connection, which looks alive for a long time.
#[tokio::test(flavor = "multi_thread")]
async fn terminal_requests_follow_a_host_that_reconnects_to_another_node() {
    let fixture = Fixture::new().await;
    let runner = fixture.order.runner.clone();
    let mut client = fixture.cluster.client(fixture.gateway).await;
    let dead = fixture.agent.streams.clone();
    let host = tokio::spawn(async move {
        let mut stream = HostStream::accept(&dead).await;
        stream.attached(attach_response::Message::Ready(v1::AttachReady::default())).await;
        stream
    });
    let (up, requests) = mpsc::channel(4);
    up.send(open(&runner)).await.unwrap();
    let mut down = client.terminal.attach(ReceiverStream::new(requests)).await.unwrap().into_inner();
    with_timeout("ready", down.message()).await.unwrap().unwrap();
    let _silent = host.await.unwrap();

    let other = &fixture.cluster.nodes[(fixture.gateway + 1) % 3];
    let runners = vec![observation(&fixture.order, 2, v1::RunnerState::Running)];
    let reconnected = fixture.host.connect_as(other, v1::Hello { runners, ..fixture.host.hello() }).await;
    let status_error = with_timeout("the viewer's news", down.message()).await.unwrap_err();
    assert_eq!(status_error.code(), tonic::Code::Unavailable, "{status_error}");

    let alive = reconnected.streams.clone();
    let host = tokio::spawn(async move {
        let screen = v1::GetScreenResponse { title: "here".into(), ..Default::default() };
        HostStream::accept(&alive).await.reply(host_stream_reply::Reply::Screen(screen)).await;
    });
    let screen =
        with_timeout("the screen", client.terminal.get_screen(v1::GetScreenRequest { runner })).await;
    assert_eq!(screen.unwrap().into_inner().title, "here");
    host.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_may_not_call_the_peer_service() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let config = stratavore_certs::tls::grpc_client(&node.admin()).unwrap();
    let channel = crate::client::channel(node.at.grpc, config).await.unwrap();
    let mut peer = v1::peer_service_client::PeerServiceClient::new(channel);
    let status = peer.renew(tokio_stream::empty()).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
async fn p17_a_gateway_without_quorum_pushes_nothing_and_sends_go_away() {
    let mut fixture = Fixture::new().await;
    for index in 0..3 {
        if index != fixture.gateway {
            fixture.cluster.nodes[index].halt().await;
        }
    }
    let go_away = fixture
        .agent
        .wait_for(|message| match message {
            node_message::Message::GoAway(go_away) => Some(go_away),
            _ => None,
        })
        .await;
    assert_eq!(go_away.code, "no_leader");
    assert!(fixture.agent.quic.close_reason().is_none(), "the gateway keeps the connection open");
    let mut client = fixture.cluster.client(fixture.gateway).await;
    let screen = v1::GetScreenRequest { runner: fixture.order.runner.clone() };
    client.terminal.get_screen(screen).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn p18_a_removed_host_is_cut_off_wherever_it_is_connected() {
    let mut fixture = Fixture::new().await;
    let remove = v1::RemoveHostRequest { request_id: request_id(), host: "h1".into(), force: true };
    fixture.elsewhere().await.hosts.remove_host(remove).await.unwrap();
    let removed = fixture
        .agent
        .wait_for(|message| match message {
            node_message::Message::Removed(removed) => Some(removed),
            _ => None,
        })
        .await;
    assert!(!removed.reason.is_empty());
    eventually("the refusal of the host by every node", || async {
        for node in fixture.cluster.running() {
            // The handshake may succeed on this side before the node's refusal arrives.
            if let Ok(quic) = fixture.host.quic(node.at.quic).await
                && tokio::time::timeout(std::time::Duration::from_secs(5), quic.closed()).await.is_err()
            {
                return None;
            }
        }
        Some(())
    })
    .await;
}
