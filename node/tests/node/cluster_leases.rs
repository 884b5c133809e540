//! Tests what the cluster does when a host stops renewing its lease. A lease is "bounded" once the agent has confirmed that its
//! runners have deadlines. Numbers such as P7 name rules in docs/internals/protocol.md.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use stratavore_proto::frame;
use stratavore_proto::v1::{self, agent_message, node_message};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::client::{Client, request_id};
use crate::cluster::Cluster;
use crate::fake_agent::{Agent, Host, observation};
use crate::harness::{Node, eventually};

/// A lease short enough for a test to wait for.
const TTL_MS: u64 = 3_000;
const HOLD_MS: u64 = 5_000;

fn short_leases(config: &mut stratavore_node::config::Config) {
    config.lease.ttl_ms = TTL_MS;
    config.lease.renew_ms = 500;
    config.lease.kill_grace_ms = 100;
    config.lease.hold_ms = HOLD_MS;
    config.lease.hold_max_ms = 20_000;
}

/// A fake agent that renews its lease in the background until `fall_silent`. Its renewals confirm that its runners have
/// deadlines.
struct Renewing {
    agent: Agent,
    sender: mpsc::Sender<agent_message::Message>,
    renewals: JoinHandle<()>,
}

impl Renewing {
    async fn of(mut agent: Agent) -> Self {
        // The renewal task takes the control stream. The agent gets a placeholder, which the node never sees as nothing is
        // written.
        let (unused, _) = agent.quic.open_bi().await.unwrap();
        let mut control = std::mem::replace(&mut agent.send, unused);
        let (renewal, phase) = (agent.renewal(), agent.phase.clone());
        let (sender, mut outgoing) = mpsc::channel(16);
        let renewals = tokio::spawn(async move {
            for n in 0.. {
                let bounded_phase = phase.load(Ordering::SeqCst);
                let renewal = v1::Renewal { b0_ns: 1_000 + n, bounded_phase, ..renewal.clone() };
                let received = tokio::time::timeout(Duration::from_millis(100), outgoing.recv()).await;
                let message = match received {
                    Ok(Some(message)) => message,
                    Ok(None) => return,
                    Err(_) => agent_message::Message::Renewal(renewal),
                };
                let message = v1::AgentMessage { message: Some(message) };
                if frame::write(&mut control, &message).await.is_err() {
                    return;
                }
            }
        });
        Self { agent, sender, renewals }
    }

    async fn report(&mut self, observation: v1::Observation) {
        let observed = v1::Observed { runners: vec![observation], full: false, seen: None };
        self.sender.send(agent_message::Message::Observed(observed)).await.unwrap();
        self.agent.acknowledged().await;
    }

    /// Stops the renewals and returns the time. The agent still receives messages.
    fn fall_silent(&self) -> Instant {
        self.renewals.abort();
        Instant::now()
    }
}

fn launch(project: &str) -> v1::LaunchRunnersRequest {
    let spec = v1::RunnerSpec {
        slots: 1,
        on_disconnect: v1::OnDisconnect::Stop as i32,
        hold_ms: HOLD_MS,
        ..Default::default()
    };
    v1::LaunchRunnersRequest { spec: Some(spec), ..crate::client::launch(project, 1) }
}

/// Waits until the cluster knows that the host's runners have deadlines. Before that it cannot fence the host.
async fn wait_for_bounded_lease(node: &Node, host: &str) {
    eventually("the bounded lease (P13)", || async {
        let bound = node.raft().read(|state| {
            state.hosts().find(|record| record.name.to_string() == host).map(|record| record.lease.bound)
        });
        (bound == Some(stratavore_model::LeaseBound::Bounded)).then_some(())
    })
    .await;
}

/// Sets whether a host is cordoned.
async fn set_cordon(client: &mut Client, host_name: &str, cordoned: bool) {
    let request = v1::SetHostCordonRequest { request_id: request_id(), host: host_name.into(), cordoned };
    client.hosts.set_host_cordon(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn p7_p8_a_silent_host_is_fenced_after_its_hold_and_its_stop_runner_placed_under_a_higher_epoch() {
    let cluster = Cluster::start_with(3, short_leases).await;
    let mut client: Client = cluster.client(1).await;
    client.project("demo").await;
    let one = Host::join(&cluster.nodes[0], "h1").await;
    let two = Host::join(&cluster.nodes[0], "h2").await;
    let mut first = Renewing::of(one.connect(&cluster.nodes[0]).await).await;
    let second = Renewing::of(two.connect(&cluster.nodes[2]).await).await;
    wait_for_bounded_lease(&cluster.nodes[0], "h1").await;
    wait_for_bounded_lease(&cluster.nodes[0], "h2").await;
    set_cordon(&mut client, "h2", true).await;
    let launched = client.runners.launch_runners(launch("demo")).await.unwrap().into_inner();
    let id = launched.runners[0].id.clone();
    let order = first.agent.order(&id, v1::Want::Run).await;
    let start = order.start.clone().unwrap();
    assert_eq!((start.keep, start.hold_ms), (false, HOLD_MS));
    first.report(observation(&order, 1, v1::RunnerState::Running)).await;
    set_cordon(&mut client, "h2", false).await;
    let silent_since = first.fall_silent();
    let replaced = eventually("the runner's placement on h2", || async {
        let runner = cluster.client(1).await.runner(&id).await;
        (runner.host == "h2").then_some(runner)
    })
    .await;
    // The leader counts from the last renewal, which was some time before `silent_since`.
    let least = Duration::from_millis(u64::midpoint(TTL_MS, HOLD_MS));
    assert!(silent_since.elapsed() >= least, "{:?}", silent_since.elapsed());
    assert!(replaced.epoch.unwrap().index > order.epoch.unwrap().index, "{replaced:?}");

    // The node names the covered runners, and gives the host a new epoch only when it no longer reports them as running (rule
    // P3).
    let alive = v1::Hello { runners: vec![observation(&order, 2, v1::RunnerState::Running)], ..one.hello() };
    let mut again = one.send_hello(&cluster.nodes[1], alive).await;
    match again.next().await {
        node_message::Message::Refused(refused) => {
            assert_eq!((refused.code.as_str(), refused.covered.len()), ("fenced", 1));
            assert_eq!(refused.covered[0].runner, id);
        }
        other => panic!("the host was not refused although a covered runner is still running: {other:?}"),
    }
    let welcomed = one.connect(&cluster.nodes[1]).await;
    let index = |epoch: Option<v1::Epoch>| epoch.map(|epoch| epoch.index);
    assert!(index(welcomed.host_epoch) > index(first.agent.host_epoch), "{:?}", welcomed.host_epoch);
    second.fall_silent();
}

#[tokio::test(flavor = "multi_thread")]
async fn p9_a_kept_runner_of_a_silent_host_is_lost_and_never_replaced() {
    let cluster = Cluster::start_with(1, short_leases).await;
    let mut client = cluster.client(0).await;
    client.project("demo").await;
    let one = Host::join(&cluster.nodes[0], "h1").await;
    let mut first = Renewing::of(one.connect(&cluster.nodes[0]).await).await;
    let id = client.launch("demo", 1).await.runners[0].id.clone();
    let order = first.agent.order(&id, v1::Want::Run).await;
    first.report(observation(&order, 1, v1::RunnerState::Running)).await;
    let two = Host::join(&cluster.nodes[0], "h2").await;
    let second = Renewing::of(two.connect(&cluster.nodes[0]).await).await;
    wait_for_bounded_lease(&cluster.nodes[0], "h1").await;
    let silent_since = first.fall_silent();
    eventually("a lost runner after two holds of silence", || async {
        let lost = client.clone().runner(&id).await.state() == v1::RunnerState::Lost;
        (lost && silent_since.elapsed() > Duration::from_millis(2 * HOLD_MS)).then_some(())
    })
    .await;
    assert_eq!(client.runner(&id).await.host, "h1");
    let hello = v1::Hello {
        runners: vec![observation(&order, 1, v1::RunnerState::Running)],
        host_epoch: first.agent.host_epoch,
        ..one.hello()
    };
    let again = Renewing::of(one.connect_as(&cluster.nodes[0], hello).await).await;
    assert_eq!(
        again.agent.host_epoch, first.agent.host_epoch,
        "the host had no `stop` runner, so it keeps its host epoch (P7)"
    );
    eventually("the runner's return to running", || async {
        (client.clone().runner(&id).await.state() == v1::RunnerState::Running).then_some(())
    })
    .await;
    again.fall_silent();
    second.fall_silent();
}
