//! Converts everything that Raft stores and replicates to and from protobuf: commands, events, log positions, and the rows that
//! make up the replicated state. Each of these is a *record*. The conversions for the public API are in the `node` crate.
//!
//! The methods `store` and `load` of [`Stored`] convert a value to and from its protobuf message. They do no I/O.
//!
//! Decoding is strict. A missing field, an unknown enum number or an unset `oneof` is an error that stops the node, because
//! skipping data from a newer version would make the nodes' states differ (rule P22 in docs/internals/protocol.md).

mod channel;
mod commands;
mod event;
mod fields;
mod forge;
mod parts;
mod pool;
pub(crate) mod raft_types;
#[cfg(test)]
mod replay;
#[cfg(test)]
mod roundtrip;
mod rows;
mod setup;
mod sign_on;
mod spending;
mod task;

use bytes::Bytes;
use prost::Message;
use stratavore_model as model;
use stratavore_proto::raft as pb;

pub(crate) use self::fields::{Field, Stored};

/// Why stored or received bytes are not a valid record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("{0} is not valid")]
    Invalid(&'static str),
    /// A newer version of Stratavore wrote the data. The node must stop rather than skip it.
    #[error("this build does not know the {0} (written by a newer version)")]
    Unknown(&'static str),
    #[error("the bytes do not decode: {0}")]
    Decode(String),
}

impl From<RecordError> for std::io::Error {
    fn from(error: RecordError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Encodes an entry as it is stored in the Raft log.
pub fn encode_entry(entry: &model::Entry) -> Bytes {
    entry.store().encode_to_vec().into()
}

/// Returns an empty batch with the timestamp `at`, for the caller to fill. A batch is one entry of the Raft log that contains
/// several other entries. Each of those is accepted or refused separately.
pub(crate) fn empty_batch(at: model::Millis) -> model::Entry {
    let command = model::Command::Batch(Vec::new());
    model::Entry { actor: model::Actor::System, request_id: None, at, term: None, command }
}

/// Encodes a batch. `parts` are the batch's entries, each already encoded. This returns the same bytes as calling
/// [`encode_entry`] on the whole batch, but avoids encoding the entries again.
pub(crate) fn encode_batch<'a>(at: model::Millis, parts: impl Iterator<Item = &'a Bytes> + Clone) -> Bytes {
    use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
    /// The field numbers of `Entry.batch` and `Batch.entries` in `record.proto`.
    const BATCH_FIELD: u32 = 32;
    const ENTRIES_FIELD: u32 = 1;
    // Each part is preceded by its protobuf field tag, which is one byte, and by its length.
    let framed_length = |part: &Bytes| 1 + encoded_len_varint(part.len() as u64) + part.len();
    let length: usize = parts.clone().map(framed_length).sum();
    // First encode the outer entry without its command. Then append the command, which is the field `batch`, by hand.
    let mut outer_entry = empty_batch(at).store();
    outer_entry.command = None;
    let mut bytes = Vec::with_capacity(length + outer_entry.encoded_len() + 16);
    outer_entry.encode_raw(&mut bytes);
    encode_key(BATCH_FIELD, WireType::LengthDelimited, &mut bytes);
    encode_varint(length as u64, &mut bytes);
    for part in parts {
        encode_key(ENTRIES_FIELD, WireType::LengthDelimited, &mut bytes);
        encode_varint(part.len() as u64, &mut bytes);
        bytes.extend_from_slice(part);
    }
    bytes.into()
}

pub fn decode_entry(bytes: Bytes) -> Result<model::Entry, RecordError> {
    model::Entry::load(pb::Entry::decode(bytes).map_err(|error| RecordError::Decode(error.to_string()))?)
}

pub fn encode_row(row: &model::Row) -> Vec<u8> {
    row.store().encode_to_vec()
}

pub fn decode_row(bytes: &[u8]) -> Result<model::Row, RecordError> {
    model::Row::load(raft_types::decode_message(bytes)?)
}

pub fn encode_event(event: &model::RecordedEvent) -> Vec<u8> {
    event.store().encode_to_vec()
}

pub fn decode_event(bytes: &[u8]) -> Result<model::RecordedEvent, RecordError> {
    model::RecordedEvent::load(raft_types::decode_message(bytes)?)
}
