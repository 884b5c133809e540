//! Builds the messages that a node sends to a host agent.
//!
//! The `Welcome` message opens a connection. `Desired` frames list the runners that the host should run, stop or remove. The
//! entry for one runner is called a *line*. A list that is too large for one frame is split over several.

use std::time::Duration;

use prost::Message;
use sha2::{Digest, Sha256};
use stratavore_model::state::query::{DesiredRunner, RequiredHostAction};
use stratavore_model::{Epoch, HostId, State};
use stratavore_proto::v1;
use stratavore_proto::{AGENT_PROTOCOL_MAX, frame};

use crate::convert::{id, runner};

/// The most bytes that the lines of one frame can take together. The rest of the frame is left for the
/// enclosing message and the length prefixes.
const LINES_BYTES_MAX: usize = frame::FRAME_BYTES_MAX - 64 * 1024;

/// The intervals of the periodic messages between host agents and nodes.
#[derive(Debug, Clone, Copy)]
pub struct MessageIntervals {
    /// How often a node and an agent send each other their full lists of runners.
    pub resync: Duration,
    /// How often an agent reports its host's load. Separate messages show that the host is alive, so this interval does not
    /// affect failure detection.
    pub load_report: Duration,
}

fn to_millis(period: Duration) -> u64 {
    u64::try_from(period.as_millis()).unwrap_or(u64::MAX)
}

/// Builds the line for one runner. `with_start` adds the start request, which is needed only if the agent does not have it yet.
///
/// `wanted.epoch` identifies this start of the runner, and `host_epoch` identifies the host's latest admission to the cluster.
pub(crate) fn build_line(
    state: &State,
    wanted: &DesiredRunner,
    host_epoch: Epoch,
    with_start: bool,
) -> v1::DesiredRunner {
    let mut line = v1::DesiredRunner {
        runner: wanted.runner.to_string(),
        epoch: Some(id::epoch_to_proto(wanted.epoch)),
        // A host might have lost its record of this start. `ran` tells the host not to start the runner a second time. `rev` is
        // the sequence number of the host's latest report about this start, and is 0 until the first report.
        ran: state.runner(wanted.runner).is_some_and(|record| record.rev > 0),
        ..Default::default()
    };
    match &wanted.want {
        RequiredHostAction::Run => {
            line.want = v1::Want::Run as i32;
            line.paused = wanted.is_paused;
            let kill_grace_ms = state.cluster().map_or(0, |cluster| cluster.lease.kill_grace_ms);
            line.start = state
                .runner(wanted.runner)
                .filter(|_| with_start)
                .map(|record| runner::start_request(record, state, host_epoch, kill_grace_ms));
            // An epoch with a lower incarnation than the cluster's dates from before a restore. A host never starts such a
            // runner, but keeps it if it is already running. The start request is still sent, because it says what to do with
            // the runner when the host loses contact with the cluster.
            //
            // After a restore, a host could falsely claim to run any runner. The request therefore omits the command, the
            // environment and the coding-agent session, which might hold secrets.
            if let Some(start) =
                line.start.as_mut().filter(|_| wanted.epoch.incarnation < state.incarnation())
            {
                (start.command, start.env, start.session, start.sandbox) =
                    (Vec::new(), Vec::new(), None, None);
            }
        }
        RequiredHostAction::Stop { force, reason } => {
            line.want = v1::Want::Stop as i32;
            line.force = *force;
            line.stop_reason.clone_from(reason);
            line.is_drained = state.runner(wanted.runner).is_some_and(|record| {
                let host = record.host.and_then(|id| state.host(id));
                record.run_details.is_moving
                    && record.run_details.parked.is_none()
                    && host.is_some_and(|host| host.draining)
            });
        }
        RequiredHostAction::Gone => line.want = v1::Want::Gone as i32,
    }
    line
}

/// Splits `lines` into frames. Every frame but the last has `more` set. `index` is the Raft log position at which
/// the lines were read from the replicated state, and `full` says that they are the host's complete list.
pub(crate) fn split_into_frames(lines: Vec<v1::DesiredRunner>, index: Epoch, full: bool) -> Vec<v1::Desired> {
    let empty_frame =
        || v1::Desired { index: Some(id::epoch_to_proto(index)), full, runners: Vec::new(), more: false };
    let mut frames = vec![empty_frame()];
    let mut bytes = 0;
    for line in lines {
        // The extra bytes allow for the line's protobuf tag and length prefix.
        let length = line.encoded_len() + 8;
        if bytes + length > LINES_BYTES_MAX && bytes > 0 {
            frames.push(empty_frame());
            bytes = 0;
        }
        bytes += length;
        if let Some(frame) = frames.last_mut() {
            frame.runners.push(line);
        }
    }
    let last = frames.len() - 1;
    frames.iter_mut().take(last).for_each(|frame| frame.more = true);
    frames
}

/// Builds the `Welcome`, leaving `desired` for the caller to fill. `host_epoch` is the Raft log position at which the cluster
/// last admitted the host.
pub(crate) fn build_welcome(
    state: &State,
    host: HostId,
    host_epoch: Epoch,
    intervals: MessageIntervals,
) -> v1::Welcome {
    let cluster = state.cluster();
    // The host renews its lease every `renew_ms`.
    let lease = cluster.map(|cluster| cluster.lease).unwrap_or_default();
    v1::Welcome {
        protocol: AGENT_PROTOCOL_MAX,
        host_epoch: Some(id::epoch_to_proto(host_epoch)),
        desired: None,
        nodes: nodes_by_preference(state, host),
        incarnation: state.incarnation(),
        // The nonce distinguishes two clusters that were restored from a backup to the same incarnation number.
        incarnation_nonce: cluster
            .map(|cluster| cluster.incarnation.nonce.to_vec().into())
            .unwrap_or_default(),
        renew_ms: lease.renew_ms,
        lease_ms: lease.ttl_ms,
        trust_ca_der: cluster.map(|cluster| cluster.ca_cert_der.clone().into()).unwrap_or_default(),
        trusted: trusted_node_keys(state),
        load_report_ms: to_millis(intervals.load_report),
        resync_ms: to_millis(intervals.resync),
    }
}

/// The addresses of all nodes that have not been removed.
pub(crate) fn node_addresses(state: &State) -> Vec<v1::NodeAddress> {
    let address = |node: &stratavore_model::NodeRecord| v1::NodeAddress {
        id: node.id.0,
        grpc: node.addresses.grpc.clone(),
        quic: node.addresses.quic.clone(),
        raft: node.addresses.raft.clone(),
        join: node.addresses.join.clone(),
    };
    state.nodes().filter(|node| !node.removed).map(address).collect()
}

/// The nodes in the order in which `host` should try to connect to them. The order comes from rendezvous hashing, which spreads
/// the hosts evenly over the nodes, even when one node fails. When a node is added or removed, only the hosts that prefer that
/// node change their first choice.
pub(crate) fn nodes_by_preference(state: &State, host: HostId) -> Vec<v1::NodeAddress> {
    let mut nodes = node_addresses(state);
    nodes.sort_by_cached_key(|node| std::cmp::Reverse(rendezvous_hash(host, node.id)));
    nodes
}

/// The rendezvous hash of a host and a node. The host prefers the node with the highest hash.
fn rendezvous_hash(host: HostId, node: u64) -> [u8; 32] {
    Sha256::new().chain_update(host.as_str()).chain_update(node.to_be_bytes()).finalize().into()
}

/// The hashes of all public keys that are registered for nodes. Agents trust only nodes with one of these keys (rule P18 in
/// docs/internals/protocol.md). The list includes one reserved key per backup. A restore from that backup gives the key to the first node
/// of the restored cluster.
pub(crate) fn trusted_node_keys(state: &State) -> Vec<v1::TrustedNode> {
    let keys = state.node_keys().filter(|key| !key.removed);
    keys.filter_map(|key| match key.identity {
        stratavore_model::Actor::Node(node) => {
            Some(v1::TrustedNode { id: node.0, spki_sha256: key.spki.to_vec().into() })
        }
        _ => None,
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use stratavore_proto::v1::node_message;

    const INDEX: Epoch = Epoch { incarnation: 1, index: 9 };

    fn big_line(n: usize) -> v1::DesiredRunner {
        let start = v1::RunnerStart { workdir: "x".repeat(48 * 1024), ..Default::default() };
        v1::DesiredRunner { runner: n.to_string(), start: Some(start), ..Default::default() }
    }

    #[test]
    fn rendezvous_spreads_hosts_and_moves_only_those_of_a_node_that_left() {
        let favourite = |host: HostId, nodes: &[u64]| {
            nodes.iter().copied().max_by_key(|node| rendezvous_hash(host, *node)).unwrap()
        };
        let hosts: Vec<HostId> = (0..300_u32).map(|n| format!("{n:0>10}").parse().unwrap()).collect();
        let mut counts = std::collections::BTreeMap::<u64, usize>::new();
        for host in &hosts {
            let before = favourite(*host, &[1, 2, 3]);
            *counts.entry(before).or_default() += 1;
            if before != 3 {
                assert_eq!(favourite(*host, &[1, 2]), before);
            }
        }
        assert!(counts.values().all(|count| (60..=140).contains(count)), "{counts:?}");
    }

    #[test]
    fn an_empty_list_is_one_complete_frame() {
        let frames = split_into_frames(Vec::new(), INDEX, true);
        assert_eq!(frames.len(), 1);
        assert!(frames[0].full && !frames[0].more);
    }

    #[test]
    fn a_large_list_is_split_into_frames_within_the_size_limit_and_loses_no_line() {
        let frames = split_into_frames((0..100).map(big_line).collect(), INDEX, true);
        assert!(frames.len() > 4);
        let runner_ids: Vec<String> =
            frames.iter().flat_map(|f| f.runners.iter().map(|r| r.runner.clone())).collect();
        assert_eq!(runner_ids, (0..100).map(|n| n.to_string()).collect::<Vec<_>>());
        for (n, desired) in frames.iter().enumerate() {
            assert_eq!(desired.more, n + 1 < frames.len());
            assert!(desired.full);
            let welcome = v1::Welcome { desired: Some(desired.clone()), ..Default::default() };
            let message = v1::NodeMessage { message: Some(node_message::Message::Welcome(welcome)) };
            assert!(message.encoded_len() <= frame::FRAME_BYTES_MAX);
        }
    }
}
