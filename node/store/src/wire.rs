//! The node-to-node messages of the session store. A message is one version byte followed by a protobuf message.

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::{Error, Key, MESSAGE_MAX, Result};

const VERSION: u8 = 1;
/// The most entries in one reply. An entry takes less than 400 bytes, so a full page stays below [`MESSAGE_MAX`].
pub(crate) const PAGE_ENTRIES_MAX: usize = 1000;

/// An offset in a stream, with the CRC-32 (`sum`) of all bytes before that offset. Nodes compare their copies of a stream by
/// comparing points, since the CRC does not depend on how the bytes were split into chunks (rule S5 in docs/internals/protocol.md).
#[derive(Clone, Copy, PartialEq, Eq, Message, Serialize, Deserialize)]
pub(crate) struct Point {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(fixed32, tag = "2")]
    pub sum: u32,
}

impl Point {
    /// The point that is reached by appending `bytes` at this point.
    pub(crate) fn after(self, bytes: &[u8]) -> Self {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.sum);
        hasher.update(bytes);
        Self { offset: self.offset.saturating_add(bytes.len() as u64), sum: hasher.finalize() }
    }
}

/// Consecutive bytes of a stream.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Chunk {
    #[prost(message, required, tag = "1")]
    pub start: Point,
    #[prost(bytes = "bytes", tag = "2")]
    pub bytes: Bytes,
}

impl Chunk {
    pub(crate) fn empty(start: Point) -> Self {
        Self { start, bytes: Bytes::new() }
    }

    pub(crate) fn end(&self) -> Point {
        self.start.after(&self.bytes)
    }

    pub(crate) fn end_offset(&self) -> u64 {
        self.start.offset.saturating_add(self.bytes.len() as u64)
    }

    /// The part of this chunk that begins at the stream offset `offset`, limited to `max` bytes.
    pub(crate) fn part(&self, offset: u64, max: u64) -> Self {
        let length = self.bytes.len() as u64;
        let from = offset.saturating_sub(self.start.offset).min(length);
        let (from, to) = (from as usize, from.saturating_add(max).min(length) as usize);
        Self { start: self.start.after(&self.bytes[..from]), bytes: self.bytes.slice(from..to) }
    }
}

/// The state of one node's copy of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Message, Serialize, Deserialize)]
pub(crate) struct StreamState {
    /// The node keeps its copy in one file, which begins at this point of the stream. Earlier bytes are in the archive.
    #[prost(message, required, tag = "1")]
    pub base: Point,
    #[prost(message, required, tag = "2")]
    pub end: Point,
    /// How many of the stream's bytes are in the archive, according to the leader. A node does not delete its own copy merely
    /// because of this number.
    #[prost(uint64, tag = "3")]
    pub archived: u64,
    /// The size of the node's file, in bytes.
    #[prost(uint64, tag = "4")]
    pub size: u64,
    /// The number of separately compressed pieces in the file.
    #[prost(uint64, tag = "5")]
    pub pieces: u64,
    #[prost(bool, tag = "6")]
    pub deleted: bool,
}

impl StreamState {
    pub(crate) fn has_byte_at(&self, offset: u64) -> bool {
        (self.base.offset..self.end.offset).contains(&offset)
    }

    /// How many of the stream's bytes the node has on its own disk.
    pub(crate) fn local_length(&self) -> u64 {
        self.end.offset.saturating_sub(self.base.offset)
    }
}

/// One item in a list of streams or scopes.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    #[prost(message, required, tag = "1")]
    pub key: Key,
    #[prost(message, required, tag = "2")]
    pub state: StreamState,
}

/// A position in a node's numbered list of changes to its streams.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Cursor {
    /// A random id that the node picks whenever it opens its store. The changes are renumbered at that time, so `change_number`
    /// is valid only together with this id.
    #[prost(fixed64, tag = "1")]
    pub instance_id: u64,
    #[prost(uint64, tag = "2")]
    pub change_number: u64,
}

/// What a request asks the node to do. The names in backticks are fields of [`Request`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Verb {
    /// Return the state of `key`. Fail if the node has no room for the stream to grow to `max` bytes.
    GetState = 0,
    /// Append `chunk` if that leaves no gap, and sync to disk. The archive has all bytes before `base`, so a node whose copy ends
    /// before `base` skips ahead to it.
    Write = 1,
    /// Return at most `max` bytes from `offset`. The result is empty if the node lacks those bytes or they are damaged.
    Read = 2,
    /// List the streams in the scope of `key` that sort after `key`.
    List = 3,
    /// List the scopes that sort after the scope of `key`.
    Scopes = 4,
    Delete = 5,
    /// List the streams that changed after `cursor`.
    Changes = 6,
    /// Mark the node as caught up (see [`Reply::is_caught_up`]). This is sent only when the store is first used, so there is no
    /// data that the node could be missing.
    Initialize = 7,
    /// Immediately fetch any missing data from all `sources` or, if there are none, from a majority of the voters.
    CatchUp = 8,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    #[prost(int32, tag = "1")]
    pub verb: i32,
    #[prost(message, required, tag = "2")]
    pub key: Key,
    #[prost(message, required, tag = "3")]
    pub chunk: Chunk,
    #[prost(message, required, tag = "4")]
    pub base: Point,
    #[prost(uint64, tag = "5")]
    pub offset: u64,
    #[prost(uint64, tag = "6")]
    pub max: u64,
    #[prost(message, required, tag = "7")]
    pub cursor: Cursor,
    #[prost(uint64, repeated, tag = "8")]
    pub sources: Vec<u64>,
    /// With any verb: acknowledge no write or deletion until the voters have changed.
    #[prost(bool, tag = "9")]
    pub pauses: bool,
}

impl Request {
    pub(crate) fn new(verb: Verb, key: &Key) -> Self {
        Self { verb: verb.into(), key: key.clone(), ..Self::default() }
    }

    pub(crate) fn write(key: &Key, base: Point, chunk: Chunk) -> Self {
        Self { base, chunk, ..Self::new(Verb::Write, key) }
    }

    pub(crate) fn read(key: &Key, offset: u64, max: u64) -> Self {
        Self { offset, max, ..Self::new(Verb::Read, key) }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Reply {
    /// 0 on success. [`Reply::from_error`] lists the other codes.
    #[prost(uint32, tag = "1")]
    pub error_code: u32,
    #[prost(string, tag = "2")]
    pub error_message: String,
    /// Whether the node has caught up with all acknowledged data, so that its reply counts towards a majority.
    #[prost(bool, tag = "3")]
    pub is_caught_up: bool,
    #[prost(message, required, tag = "4")]
    pub state: StreamState,
    #[prost(message, required, tag = "5")]
    pub chunk: Chunk,
    /// If there are [`PAGE_ENTRIES_MAX`] entries, the list might continue on another page.
    #[prost(message, repeated, tag = "6")]
    pub entries: Vec<Entry>,
    #[prost(message, required, tag = "7")]
    pub cursor: Cursor,
    /// Whether the node is the Raft leader.
    #[prost(bool, tag = "8")]
    pub is_leader: bool,
    #[prost(string, optional, tag = "9")]
    /// The replying node's current problem in using the archive, if any. It does not mean that this request failed.
    pub archive_error: Option<String>,
}

impl Reply {
    pub(crate) fn from_error(error: Error) -> Self {
        let (error_code, why) = match error {
            Error::Invalid(why) => (1, why),
            Error::Conflict(why) => (2, why),
            Error::Deleted => (3, String::new()),
            Error::Full(why) => (4, why),
            Error::Io(why) => (5, why),
            Error::Unavailable(why) => (6, why),
        };
        Self { error_code, error_message: why, ..Self::default() }
    }

    /// Turns a reply from `node` that carries an error or an invalid key into an `Err`.
    pub(crate) fn into_result(self, node: u64) -> Result<Self> {
        let make_error = match self.error_code {
            0 => {
                self.entries.iter().try_for_each(|entry| entry.key.check_stream_or_scope())?;
                return Ok(self);
            }
            1 => Error::Invalid,
            2 => Error::Conflict,
            3 => return Err(Error::Deleted),
            4 => Error::Full,
            5 => Error::Io,
            _ => Error::Unavailable,
        };
        Err(make_error(format!("node {node}: {}", self.error_message)))
    }
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + message.encoded_len());
    bytes.push(VERSION);
    // Fails only for lack of buffer space, and a vector grows.
    message.encode(&mut bytes).ok();
    bytes.into()
}

pub(crate) fn decode<M: Message + Default>(bytes: &Bytes) -> Result<M> {
    if bytes.first() != Some(&VERSION) || bytes.len() > MESSAGE_MAX {
        return Err(not_understood_error());
    }
    M::decode(bytes.slice(1..)).map_err(|_| not_understood_error())
}

pub(crate) fn not_understood_error() -> Error {
    Error::Unavailable(
        "a session store message from another node was not understood; run the same version on all nodes"
            .into(),
    )
}
