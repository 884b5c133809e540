//! Fuzzes messages from an agent to its gateway, through to their effect on the cluster. An agent renews its
//! host's lease regularly, and the leader answers with a grant.

use std::time::Duration;

use prost::Message;
use stratavore_model::{Epoch, NodeId, RunnerRecord};
use stratavore_node::sans_io::{
    Leases, RenewalReply, already_started_runners, build_report_entry, check_cluster, decide_renewal,
    hello_entry, interpret_hello_reply,
};
use stratavore_proto::v1::{self, agent_message};

use super::cluster::{CLUSTER, Cluster, TERM, kind_of};
use crate::decisions::lab::HOST_FEATURES;
use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "gateway",
    about: "an agent's messages -> entries -> state: no invariant breaks, and no renewal is granted to a stranger",
    form: Form::Protobuf,
    run,
    examples,
};

/// The messages that one agent sends, in order.
#[derive(Clone, PartialEq, Message)]
struct AgentMessages {
    #[prost(message, repeated, tag = "1")]
    messages: Vec<v1::AgentMessage>,
}

fn run(input: &[u8]) -> u64 {
    let Ok(sequence) = AgentMessages::decode(input) else { return 0 };
    let mut cluster = CLUSTER.clone();
    let mut leases = Leases::new(Duration::ZERO);
    let kind = sequence
        .messages
        .into_iter()
        .filter_map(|message| message.message)
        .fold(1, |kind, message| kind_of_answer(&mut cluster, &mut leases, message).wrapping_add(kind));
    cluster.check_against(&CLUSTER.state);
    kind
}

fn kind_of_answer(cluster: &mut Cluster, leases: &mut Leases, message: agent_message::Message) -> u64 {
    let host = CLUSTER.host();
    let at = cluster.state.now();
    match message {
        agent_message::Message::Hello(hello) => {
            if let Err(refusal) = check_cluster(&cluster.state, &hello) {
                return hash(refusal.to_string().as_bytes());
            }
            drop(already_started_runners(&hello));
            let entry = hello_entry(host.id, NodeId(1), hello, at);
            let reply = cluster.apply(&entry);
            let kind = kind_of(&entry, &reply);
            interpret_hello_reply(&cluster.state, host.id, reply)
                .map_or_else(|refusal| u64::from(refusal.into_message().is_err()), |_| 2)
                ^ kind
        }
        agent_message::Message::Renewal(renewal) => {
            let (claimed, boot) = (renewal.host_epoch, renewal.boot_id.clone());
            let index = cluster.index;
            let verdict =
                decide_renewal(leases, &cluster.state, index, host.id, renewal, Duration::from_secs(TERM), 0);
            if matches!(verdict.answer, Some(RenewalReply::Grant(_))) {
                let current =
                    cluster.state.host(host.id).map(|host| (host.host_epoch, host.boot_id.as_str()));
                let claimed =
                    claimed.map(|epoch| Epoch { incarnation: epoch.incarnation, index: epoch.index });
                assert_eq!(
                    current,
                    Some((claimed, boot.as_str())),
                    "P3: granted to another host epoch or boot"
                );
            }
            u64::from(matches!(verdict.answer, Some(RenewalReply::Grant(_))))
        }
        agent_message::Message::Observed(observed) => {
            let record = cluster.state.host(host.id);
            let Some((epoch, connection)) = record.and_then(|host| Some((host.host_epoch?, host.connection)))
            else {
                return 3;
            };
            let entry = build_report_entry(host.id, epoch, connection, observed.runners, at);
            let reply = cluster.apply(&entry);
            kind_of(&entry, &reply)
        }
        agent_message::Message::Certificate(_) | agent_message::Message::Load(_) => 4,
    }
}

/// A hello, a renewal and reports, as `CLUSTER.host()` would send them.
pub(super) fn conversation() -> Vec<agent_message::Message> {
    let host = CLUSTER.host();
    let epoch = |epoch: Epoch| v1::Epoch { incarnation: epoch.incarnation, index: epoch.index };
    let observation = |runner: &RunnerRecord| v1::Observation {
        runner: runner.id.to_string(),
        epoch: runner.epoch.map(epoch),
        rev: runner.rev + 1,
        state: v1::RunnerState::Running as i32,
        pid: 4242,
        started_at_unix_ms: 1_700_000_000_000,
        fence: "pidns".into(),
        ..v1::Observation::default()
    };
    let runners: Vec<v1::Observation> = CLUSTER.state.runners_on(host.id).map(observation).collect();
    let ended = runners.iter().cloned().map(|runner| v1::Observation {
        rev: runner.rev + 1,
        state: v1::RunnerState::Failed as i32,
        exit: Some(v1::Exit { code: Some(1), leftovers: vec!["77 sleep".into()], ..v1::Exit::default() }),
        ..runner
    });
    let ended = ended.collect();
    let host_epoch = host.host_epoch.map(epoch);
    let features = HOST_FEATURES.iter().map(ToString::to_string).collect();
    let hello = v1::Hello {
        version: stratavore_proto::release::CURRENT.into(),
        host_id: host.id.to_string(),
        cluster_id: CLUSTER.state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        boot_id: host.boot_id.clone(),
        connection: host.connection + 1,
        protocol_min: 1,
        protocol_max: 1,
        facts: Some(v1::HostFacts { slots: 4, fence: "pidns".into(), features, ..v1::HostFacts::default() }),
        seen: Some(v1::Epoch { incarnation: CLUSTER.state.incarnation(), index: CLUSTER.index }),
        runners: runners.clone(),
        host_epoch,
        ..v1::Hello::default()
    };
    let renewal = v1::Renewal { host_epoch, boot_id: host.boot_id.clone(), b0_ns: 5, bounded_phase: 0 };
    let observed = |runners| v1::Observed { runners, full: false, seen: None };
    vec![
        agent_message::Message::Hello(hello),
        agent_message::Message::Renewal(renewal),
        agent_message::Message::Observed(observed(runners)),
        agent_message::Message::Observed(observed(ended)),
    ]
}

fn examples() -> Vec<Vec<u8>> {
    let message = |message| v1::AgentMessage { message: Some(message) };
    let all: Vec<v1::AgentMessage> = conversation().into_iter().map(message).collect();
    let single = all.iter().map(|message| AgentMessages { messages: vec![message.clone()] }.encode_to_vec());
    single.chain([AgentMessages { messages: all.clone() }.encode_to_vec()]).collect()
}
