//! Fuzzes the decoding of the length-prefixed frames that agents and nodes exchange.

use bytes::BytesMut;
use prost::Message;
use stratavore_proto::frame::{FrameError, decode, encode};
use stratavore_proto::v1::{AgentMessage, NodeMessage, agent_message, node_message};

use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "frame",
    about: "frames between agent and node: any split reads the same, and what was read is written the same",
    form: Form::Bytes,
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    round_trip::<AgentMessage>(input) ^ round_trip::<NodeMessage>(input).rotate_left(1)
}

fn round_trip<M: Message + Default>(input: &[u8]) -> u64 {
    let (messages, end) = read::<M>(&[input]);
    let halves = input.split_at(input.len() / 2);
    assert_eq!(
        read::<M>(&[halves.0, halves.1]),
        (messages.clone(), end),
        "splitting the input changes what is decoded"
    );
    for bytes in &messages {
        let message = M::decode(bytes.as_slice())
            .unwrap_or_else(|error| panic!("cannot decode a re-encoded message: {error}"));
        let mut frame = BytesMut::new();
        encode(&message, &mut frame)
            .unwrap_or_else(|error| panic!("a decoded message no longer fits in a frame: {error}"));
        let again = decode::<M>(&mut frame).ok().flatten().map(|message| message.encode_to_vec());
        assert_eq!(again.as_ref(), Some(bytes));
    }
    hash(end.as_bytes()) ^ messages.len().min(4) as u64
}

/// Decodes the pieces as one stream. Returns each message encoded again, and a word for how the stream ended.
fn read<M: Message + Default>(pieces: &[&[u8]]) -> (Vec<Vec<u8>>, &'static str) {
    let (mut buffer, mut messages) = (BytesMut::new(), Vec::new());
    for piece in pieces {
        buffer.extend_from_slice(piece);
        loop {
            match decode::<M>(&mut buffer) {
                Ok(Some(message)) => messages.push(message.encode_to_vec()),
                Ok(None) => break,
                Err(FrameError::TooLong(_)) => return (messages, "too long"),
                Err(FrameError::BadLength) => return (messages, "bad length"),
                Err(_) => return (messages, "not a message"),
            }
        }
    }
    (messages, if buffer.is_empty() { "whole" } else { "cut off" })
}

fn examples() -> Vec<Vec<u8>> {
    let frames = |messages: Vec<Vec<u8>>| {
        let mut frames = BytesMut::new();
        for message in messages {
            prost::encode_length_delimiter(message.len(), &mut frames)
                .unwrap_or_else(|error| panic!("{error}"));
            frames.extend_from_slice(&message);
        }
        frames.to_vec()
    };
    let from_agent = super::gateway::conversation();
    let from_node = super::agent::conversation();
    let from_agent = from_agent
        .into_iter()
        .map(|message: agent_message::Message| AgentMessage { message: Some(message) }.encode_to_vec());
    let from_node = from_node
        .into_iter()
        .map(|message: node_message::Message| NodeMessage { message: Some(message) }.encode_to_vec());
    vec![frames(from_agent.collect()), frames(from_node.collect())]
}
