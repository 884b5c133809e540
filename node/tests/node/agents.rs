//! Tests a node's side of the agent protocol with a fake agent. The agent sends a hello and gets a welcome; then it receives
//! orders to start and stop runners, reports their state, and renews its lease, which the node answers with grants. Numbers such
//! as P3 name rules in docs/internals/protocol.md.

use stratavore_certs::{KeyPair, PublicKey};
use stratavore_proto::v1::{self, agent_message, node_message};

use crate::client::{Client, reason, request_id};
use crate::fake_agent::{Host, exited, observation};
use crate::harness::{Node, eventually, with_timeout};

fn grant(message: node_message::Message) -> Option<v1::Grant> {
    if let node_message::Message::Grant(grant) = message { Some(grant) } else { None }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_launch_reaches_the_agent_and_its_reports_reach_the_api() {
    let node = Node::start().await;
    let host = Host::join(&node, "h1").await;
    let mut agent = host.connect(&node).await;
    let welcome = agent.welcome.clone().unwrap();
    assert!(welcome.desired.unwrap().full);
    assert_eq!((welcome.renew_ms, welcome.lease_ms), (2_000, 15_000));
    assert_eq!(welcome.trusted.len(), 1);

    let mut client = Client::admin(&node).await;
    client.project("demo").await;
    let id = client.launch("demo", 1).await.runners[0].id.clone();
    let order = agent.order(&id, v1::Want::Run).await;
    let start = order.start.clone().unwrap();
    assert_eq!(start.command, ["sleep", "1000"]);
    assert_eq!((start.project.as_str(), start.workdir.as_str()), ("demo", "/tmp"));
    assert_eq!(start.host_epoch, agent.host_epoch);

    agent.report(vec![observation(&order, 1, v1::RunnerState::Running)]).await;
    let keys = agent.acknowledged().await;
    assert_eq!((keys[0].runner.as_str(), keys[0].rev), (id.as_str(), 1));
    let runner = client.runner(&id).await;
    assert_eq!((runner.state(), runner.pid, runner.host.as_str()), (v1::RunnerState::Running, 4242, "h1"));
    assert_eq!(runner.fence, "cgroup");

    // An old report is acknowledged too, and changes nothing.
    agent.report(vec![observation(&order, 1, v1::RunnerState::Paused)]).await;
    assert_eq!(agent.acknowledged().await.len(), 1);
    assert_eq!(client.runner(&id).await.state(), v1::RunnerState::Running);

    let kill =
        v1::KillRunnersRequest { request_id: request_id(), runners: vec![id.clone()], ..Default::default() };
    client.runners.kill_runners(kill).await.unwrap();
    let stop = agent.order(&id, v1::Want::Stop).await;
    assert!(stop.start.is_none() && !stop.force);
    assert_eq!(client.runner(&id).await.state(), v1::RunnerState::Stopping);
    agent.report(vec![exited(&order, 2)]).await;
    agent.acknowledged().await;
    let runner = client.runner(&id).await;
    assert_eq!(runner.state(), v1::RunnerState::Terminated);
    assert_eq!(runner.exit.unwrap().code, Some(7));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_launches_arrive_exactly_once_and_in_index_order() {
    let node = Node::start().await;
    let host = Host::join(&node, "h1").await;
    let mut agent = host.connect(&node).await;
    let mut client = Client::admin(&node).await;
    client.project("demo").await;
    let launches: Vec<_> = (0..40)
        .map(|_| {
            let mut client = client.clone();
            tokio::spawn(async move { client.launch("demo", 1).await })
        })
        .collect();
    let (mut seen, mut index) = (std::collections::BTreeSet::new(), 0);
    while seen.len() < 40 {
        let desired = agent.orders().await;
        let new_index = desired.index.unwrap().index;
        assert!(new_index >= index);
        index = new_index;
        for order in desired.runners.iter().filter(|_| !desired.full) {
            assert!(order.epoch.unwrap().index <= new_index);
            assert!(order.start.is_some());
            assert!(seen.insert(order.runner.clone()), "{} came twice", order.runner);
        }
    }
    for launch in launches {
        assert!(seen.contains(&launch.await.unwrap().runners[0].id));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_connection_gets_all_orders_and_replaces_the_old_one() {
    let node = Node::start().await;
    let host = Host::join(&node, "h1").await;
    let mut old = host.connect(&node).await;
    let mut client = Client::admin(&node).await;
    client.project("demo").await;
    let id = client.launch("demo", 1).await.runners[0].id.clone();
    let order = old.order(&id, v1::Want::Run).await;

    // The agent crashed before it could start the runner, so the start order is sent again.
    let mut new = host.connect(&node).await;
    let desired = new.welcome.clone().unwrap().desired.unwrap();
    assert_eq!((desired.runners[0].runner.as_str(), desired.runners[0].epoch), (id.as_str(), order.epoch));
    assert!(desired.runners[0].start.is_some());
    assert_eq!(new.host_epoch, old.host_epoch, "a reconnect keeps the host epoch (P3)");
    with_timeout("the end of the old connection", old.quic.closed()).await;

    // The hello now reports the runner as running, so the node sends no start order for it.
    let listed = v1::Hello {
        runners: vec![observation(&order, 1, v1::RunnerState::Running)],
        seen: desired.index,
        ..host.hello()
    };
    let again = host.connect_as(&node, listed).await;
    let desired = again.welcome.clone().unwrap().desired.unwrap();
    assert!(desired.runners[0].start.is_none());
    assert_eq!(client.runner(&id).await.state(), v1::RunnerState::Running);
    with_timeout("the end of the second connection", new.quic.closed()).await;
    assert!(new.messages.recv().await.is_some() || new.quic.close_reason().is_some());

    // A connection that is older than the current one is not accepted.
    let stale = v1::Hello { connection: 1, ..host.hello() };
    let mut late = host.send_hello(&node, stale).await;
    let refused =
        late.wait_for(|message| {
            if let node_message::Message::Refused(refused) = message { Some(refused) } else { None }
        })
        .await;
    assert_eq!(refused.code, "stale_connection");
    assert!(again.quic.close_reason().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_echoes_its_renewal_and_invalid_renewals_are_refused() {
    let node = Node::start().await;
    let host = Host::join(&node, "h1").await;
    let mut agent = host.connect(&node).await;
    let renewal = agent.renewal();
    agent.send_message(agent_message::Message::Renewal(renewal.clone())).await;
    let granted = agent.wait_for(grant).await;
    assert_eq!(granted.renewal, Some(renewal.clone()));
    assert!(granted.unbounded, "a cluster's only host has an unbounded lease (P13)");

    Host::join(&node, "h2").await;
    agent.send_message(agent_message::Message::Renewal(renewal.clone())).await;
    assert!(!agent.wait_for(grant).await.unbounded);
    let listed = Client::admin(&node).await.hosts.list_hosts(v1::ListHostsRequest::default()).await;
    let hosts = listed.unwrap().into_inner().hosts;
    let left = hosts.iter().find(|host| host.name == "h1").unwrap().lease_ms_left.unwrap();
    assert!((0..=15_000).contains(&left), "{left}");

    for wrong in [
        v1::Renewal { host_epoch: None, ..renewal.clone() },
        v1::Renewal { host_epoch: Some(v1::Epoch { incarnation: 1, index: 1 }), ..renewal.clone() },
        v1::Renewal { boot_id: "another".into(), ..renewal },
    ] {
        agent.send_message(agent_message::Message::Renewal(wrong)).await;
        let code = agent
            .wait_for(|message| match message {
                node_message::Message::Refused(refused) => Some(refused.code),
                node_message::Message::Grant(grant) => panic!("granted: {grant:?}"),
                _ => None,
            })
            .await;
        assert_eq!(code, "fenced");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_host_becomes_unreachable_and_returns_with_a_renewal() {
    let node = Node::start_with(|config| {
        config.lease.ttl_ms = 1_000;
        config.lease.renew_ms = 300;
    })
    .await;
    let host = Host::join(&node, "h1").await;
    let mut agent = host.connect(&node).await;
    let state = || async {
        let mut client = Client::admin(&node).await;
        let listed = client.hosts.list_hosts(v1::ListHostsRequest::default()).await.unwrap().into_inner();
        listed.hosts[0].state()
    };
    assert_eq!(state().await, v1::HostState::Ready);
    eventually("the host's change to unreachable", || async {
        (state().await == v1::HostState::Unreachable).then_some(())
    })
    .await;
    let renewal = agent.renewal();
    agent.send_message(agent_message::Message::Renewal(renewal)).await;
    agent.wait_for(grant).await;
    assert_eq!(state().await, v1::HostState::Ready);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_host_is_notified_disconnected_and_refused_afterwards() {
    let node = Node::start().await;
    let host = Host::join(&node, "h1").await;
    let mut agent = host.connect(&node).await;
    let mut client = Client::admin(&node).await;
    client.project("demo").await;
    let id = client.launch("demo", 1).await.runners[0].id.clone();
    agent.order(&id, v1::Want::Run).await;
    let remove = |force| v1::RemoveHostRequest { request_id: request_id(), host: "h1".into(), force };
    let status = client.hosts.remove_host(remove(false)).await.unwrap_err();
    assert_eq!(reason(&status), "host_has_runners");
    let began = std::time::Instant::now();
    client.hosts.remove_host(remove(true)).await.unwrap();
    agent
        .wait_for(
            |message| {
                if let node_message::Message::Removed(removed) = message { Some(removed) } else { None }
            },
        )
        .await;
    with_timeout("the end of the connection", agent.quic.closed()).await;
    assert!(began.elapsed().as_secs() < 20, "took {:?}", began.elapsed());
    // The runner was never reported as running, so it is queued again for another host (rule P10).
    assert_eq!(client.runner(&id).await.state(), v1::RunnerState::Pending);
    // A new connection gets TLS alert 44 (certificate revoked), in the handshake or right after it.
    match with_timeout("the refusal", host.quic(node.at.quic)).await {
        Err(error) => assert!(error.to_string().contains("44"), "{error}"),
        Ok(quic) => {
            let closed = with_timeout("the refusal", quic.closed()).await;
            assert!(closed.to_string().contains("44"), "{closed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_hellos_are_refused_with_a_code() {
    let node = Node::start().await;
    let host = Host::join(&node, "h1").await;
    let base = host.hello();
    let newer = Some(v1::Epoch { incarnation: 9, index: 1 });
    for (hello, code) in [
        (v1::Hello { host_id: "zzzzzzzzzz".into(), ..base.clone() }, "identity"),
        (v1::Hello { cluster_id: "zzzzzzzzzzzzzzzz".into(), ..base.clone() }, "foreign_cluster"),
        (v1::Hello { protocol_min: 7, protocol_max: 9, ..base.clone() }, "protocol"),
        (v1::Hello { boot_id: "x".repeat(10_000), ..base.clone() }, "protocol"),
        (v1::Hello { seen: newer, ..base.clone() }, "older_incarnation"),
    ] {
        let mut agent = host.send_hello(&node, hello).await;
        match agent.next().await {
            node_message::Message::Refused(refused) => assert_eq!(refused.code, code),
            other => panic!("{code}: {other:?}"),
        }
        with_timeout("the end", agent.quic.closed()).await;
    }
    host.connect(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_is_renewed_over_the_live_connection() {
    let node = Node::start().await;
    let mut host = Host::join(&node, "h1").await;
    let mut agent = host.connect(&node).await;
    let key = KeyPair::generate().unwrap();
    let ask =
        |csr: Vec<u8>| agent_message::Message::Certificate(v1::CertificateRequest { csr_der: csr.into() });
    let answer = |message| match message {
        node_message::Message::Certificate(response) => Some(response),
        _ => None,
    };
    agent.send_message(ask(vec![1, 2, 3])).await;
    assert!(!agent.wait_for(answer).await.error.is_empty());
    agent.send_message(ask(key.csr_der().unwrap())).await;
    let response = agent.wait_for(answer).await;
    assert_eq!(response.error, "");
    assert_eq!(PublicKey::from_csr(&key.csr_der().unwrap()).unwrap().hash(), key.public().hash());
    host.credentials =
        stratavore_certs::Credentials::new(&response.ca_der, &response.certificate_der, key).unwrap();
    host.connect(&node).await;
}
