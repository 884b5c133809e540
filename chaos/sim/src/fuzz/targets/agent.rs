//! Fuzzes messages from a node to an agent, through to the agent's effects. Every effect succeeds
//! immediately. An agent renews its host's lease regularly, and the leader answers with a grant.

use std::time::Duration;

use prost::Message;
use stratavore_agent::supervisor::{
    Core, Effect, Effects, Identity, Inventory, LinkEvent, RunnerEvent, blank_report, on_link, on_message,
    on_runner, on_tick,
};
use stratavore_node::sans_io::{MessageIntervals, NewConnection, SentState};
use stratavore_proto::frame::FRAME_BYTES_MAX;
use stratavore_proto::v1::{self, node_message};

use super::cluster::CLUSTER;
use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "agent",
    about: "a node's messages to an agent: nothing starts behind its deadline (P10), and every answer fits a frame",
    form: Form::Protobuf,
    run,
    examples,
};

/// The messages that one node sends, in order.
#[derive(Clone, PartialEq, Message)]
struct NodeMessages {
    #[prost(message, repeated, tag = "1")]
    messages: Vec<v1::NodeMessage>,
}

/// The time between two messages.
const STEP_NS: u64 = 100_000_000;

/// The agent's start time on its host's clock.
const BEGAN_NS: u64 = 10_000_000_000;

/// The limit on effects after one message, which detects an endless loop. Starting a runner takes four.
const EFFECTS_MAX: usize = 10_000;

fn run(input: &[u8]) -> u64 {
    let Ok(sequence) = NodeMessages::decode(input) else { return 0 };
    let mut core = Core::new(identity(), Inventory::default());
    let (mut now_ns, mut kind) = (BEGAN_NS, 1);
    for message in sequence.messages.into_iter().filter_map(|message| message.message) {
        now_ns += STEP_NS;
        let mut out = Effects::new();
        match message {
            node_message::Message::Welcome(welcome) => {
                if core.check_welcome(&welcome).is_err() {
                    continue;
                }
                on_link(&mut core, LinkEvent::Up(Box::new(welcome)), now_ns, &mut out);
            }
            message => on_message(&mut core, message, now_ns, &mut out),
        }
        on_tick(&mut core, now_ns, &mut out);
        kind ^= execute(&mut core, out, now_ns);
        while let Some(observed) = core.take_queued_reports() {
            assert!(observed.encoded_len() <= FRAME_BYTES_MAX, "a report is too large for a frame");
        }
        assert!(core.hello(1).encoded_len() <= FRAME_BYTES_MAX, "a hello is too large for a frame");
    }
    kind
}

/// Executes the effects and all that follow from them. Returns a bit set of the kinds of effects seen.
fn execute(core: &mut Core, mut effects: Effects, now_ns: u64) -> u64 {
    let (mut kind, mut done) = (0, 0);
    while !effects.is_empty() && done < EFFECTS_MAX {
        let mut out = Effects::new();
        for effect in effects {
            done += 1;
            let name = format!("{effect:?}");
            kind |= 1 << (hash(name.split([' ', '(']).next().unwrap_or_default().as_bytes()) % 61);
            match effect {
                Effect::RecordIntents { keys, .. } => {
                    for key in &keys {
                        on_runner(core, key, RunnerEvent::IntentRecorded, &mut out);
                    }
                }
                Effect::Spawn { key, deadline, .. } => {
                    assert!(deadline.ns() > now_ns, "P10: {key} starts after its deadline");
                    let running = v1::Observation { rev: 1, ..blank_report(&key, v1::RunnerState::Running) };
                    on_runner(core, &key, RunnerEvent::Observed(running), &mut out);
                }
                Effect::Stop { key, .. } => {
                    let ended = v1::Observation { rev: 9, ..blank_report(&key, v1::RunnerState::Terminated) };
                    on_runner(core, &key, RunnerEvent::Observed(ended), &mut out);
                }
                Effect::EndUnstarted { key, state, .. } => {
                    on_runner(core, &key, RunnerEvent::EndedUnstarted(blank_report(&key, state)), &mut out);
                }
                _ => {}
            }
        }
        effects = out;
    }
    assert!(done < EFFECTS_MAX, "one message causes an endless chain of effects");
    kind
}

fn identity() -> Identity {
    let host = CLUSTER.host();
    Identity {
        host_id: host.id.to_string(),
        cluster_id: CLUSTER.state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        boot_id: host.boot_id.clone(),
        instance: bytes::Bytes::from_static(b"instance"),
        facts: v1::HostFacts::default(),
        version: stratavore_proto::release::CURRENT.into(),
    }
}

/// A welcome with start orders, the grant for the first renewal, an order to stop, acknowledgements, and a `GoAway`.
pub(super) fn conversation() -> Vec<node_message::Message> {
    let host = CLUSTER.host();
    let Some(host_epoch) = host.host_epoch else { return Vec::new() };
    let arrival = NewConnection {
        host: host.id,
        serial: 1,
        host_epoch,
        known_starts: Default::default(),
        acknowledged: Vec::new(),
    };
    let periods = MessageIntervals { resync: Duration::from_secs(30), load_report: Duration::from_secs(10) };
    let mut messages =
        SentState::default().register_connection(&CLUSTER.state, CLUSTER.index, arrival, periods);
    let orders = messages.iter().find_map(|message| match message {
        node_message::Message::Welcome(welcome) => welcome.desired.clone(),
        _ => None,
    });
    let orders = orders.unwrap_or_default();
    let stop = |order: &v1::DesiredRunner| v1::DesiredRunner {
        want: v1::Want::Stop as i32,
        start: None,
        ..order.clone()
    };
    let key = |order: &v1::DesiredRunner| v1::ObservedKey {
        runner: order.runner.clone(),
        epoch: order.epoch,
        rev: 9,
    };
    let renewal = v1::Renewal {
        host_epoch: Some(v1::Epoch { incarnation: host_epoch.incarnation, index: host_epoch.index }),
        boot_id: host.boot_id.clone(),
        b0_ns: BEGAN_NS + STEP_NS,
        bounded_phase: 0,
    };
    let stops = v1::Desired { runners: orders.runners.iter().map(stop).collect(), ..orders.clone() };
    let acks = v1::ObservedAck { runners: orders.runners.iter().map(key).collect() };
    let away = v1::GoAway { code: "stopping".into(), reason: "the node stops".into() };
    messages.extend([
        node_message::Message::Grant(v1::Grant { renewal: Some(renewal), ..v1::Grant::default() }),
        node_message::Message::Desired(stops),
        node_message::Message::ObservedAck(acks),
        node_message::Message::GoAway(away),
    ]);
    messages
}

fn examples() -> Vec<Vec<u8>> {
    let message = |message| v1::NodeMessage { message: Some(message) };
    let all: Vec<v1::NodeMessage> = conversation().into_iter().map(message).collect();
    let sequence =
        |messages: &[v1::NodeMessage]| NodeMessages { messages: messages.to_vec() }.encode_to_vec();
    vec![sequence(&all[..2]), sequence(&all)]
}
