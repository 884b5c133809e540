//! Fuzzes messages between nodes on the raft port: appends, votes and leadership transfers.

use prost::Message;
use stratavore_proto::raft as pb;
use stratavore_raft::stored::reencode_as_each_message;

use super::cluster::{TERM, stored_log};
use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "peer",
    about: "another node's raft messages: what is read is written the same, the rest is refused with a word",
    form: Form::Protobuf,
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let mut kinds = 0;
    for (index, result) in reencode_as_each_message(input).into_iter().enumerate() {
        let kind = match result {
            Ok(encoded) => {
                assert_eq!(
                    reencode_as_each_message(&encoded)[index].as_ref(),
                    Ok(&encoded),
                    "message {index} changes when it is encoded again"
                );
                1 + encoded.len().min(2) as u64
            }
            Err(error) => {
                assert!(!error.is_empty());
                // Prost's error lists the whole path of nested fields; its beginning is enough to classify
                // it.
                hash(&error.bytes().take(24).collect::<Vec<u8>>())
            }
        };
        kinds ^= kind.rotate_left(index as u32);
    }
    kinds
}

fn examples() -> Vec<Vec<u8>> {
    use pb::log_entry::Payload;
    let vote = Some(pb::Vote { term: TERM, node_id: 2, committed: true });
    let at = |index| pb::LogId { term: TERM, index };
    let member = |id: u64| (id, pb::Member { raft_address: format!("10.0.0.{id}:7001") });
    let voters = |ids: &[u64]| pb::VoterSet { node_ids: ids.to_vec() };
    let joint = pb::Membership {
        configs: vec![voters(&[1]), voters(&[1, 2, 3])],
        nodes: (1..=3).map(member).collect(),
    };
    let commands = stored_log().into_iter().take(2).map(Payload::Command);
    let payloads = [Payload::Blank(pb::Blank {}), Payload::Membership(joint)].into_iter().chain(commands);
    let entries = payloads
        .zip(8..)
        .map(|(payload, index)| pb::LogEntry { id: Some(at(index)), payload: Some(payload) });
    let append =
        pb::AppendRequest { vote, prev: Some(at(7)), entries: entries.collect(), leader_commit: Some(at(6)) };
    let matched = pb::append_response::Outcome::Matched(pb::Matched { log_id: Some(at(9)) });
    let behind = pb::LogNotFlushed { expected: Some(at(9)), actual: None };
    let behind = pb::transfer_leader_response::Outcome::LogNotFlushed(behind);
    vec![
        append.encode_to_vec(),
        pb::AppendResponse { outcome: Some(matched) }.encode_to_vec(),
        pb::VoteRequest { vote, last: Some(at(9)), leadership_transfer: true }.encode_to_vec(),
        pb::TransferLeaderRequest { from: vote, to_node_id: 3, last: Some(at(9)) }.encode_to_vec(),
        pb::TransferLeaderResponse { outcome: Some(behind) }.encode_to_vec(),
    ]
}
