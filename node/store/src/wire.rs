//! The session store's node-to-node messages: one version byte, then a protobuf message. They are about streams (append-only byte
//! sequences) and scopes (groups of streams, such as those of one session). The archive is the store's copy in object storage.

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::{Error, Key, MESSAGE_MAX, Result};

const VERSION: u8 = 1;
/// The most entries in one reply. Each has less than 400 bytes.
pub(crate) const PAGE: usize = 1000;

/// A position in a stream with the CRC-32 of everything before it. Copies are compared by these, since the CRC is the same
/// however the bytes were split (rule S5 in docs/protocol.md).
#[derive(Clone, Copy, PartialEq, Eq, Message, Serialize, Deserialize)]
pub(crate) struct Point {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(fixed32, tag = "2")]
    pub sum: u32,
}

impl Point {
    pub(crate) fn after(self, bytes: &[u8]) -> Self {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.sum);
        hasher.update(bytes);
        Self { offset: self.offset.saturating_add(bytes.len() as u64), sum: hasher.finalize() }
    }
}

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

    /// At most `max` bytes of what it has from `offset` on.
    pub(crate) fn part(&self, offset: u64, max: u64) -> Self {
        let length = self.bytes.len() as u64;
        let from = offset.saturating_sub(self.start.offset).min(length);
        let (from, to) = (from as usize, from.saturating_add(max).min(length) as usize);
        Self { start: self.start.after(&self.bytes[..from]), bytes: self.bytes.slice(from..to) }
    }
}

/// What one node has of a stream.
#[derive(Clone, Copy, PartialEq, Eq, Message, Serialize, Deserialize)]
pub(crate) struct State {
    /// The node's file begins here. Earlier bytes are in the archive.
    #[prost(message, required, tag = "1")]
    pub base: Point,
    #[prost(message, required, tag = "2")]
    pub end: Point,
    /// The archived length, as the leader reports it. Nothing is dropped on this report alone.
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

impl State {
    pub(crate) fn holds(&self, offset: u64) -> bool {
        (self.base.offset..self.end.offset).contains(&offset)
    }

    /// How many of the stream's bytes the node has on its own disk.
    pub(crate) fn held(&self) -> u64 {
        self.end.offset.saturating_sub(self.base.offset)
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    #[prost(message, required, tag = "1")]
    pub key: Key,
    #[prost(message, required, tag = "2")]
    pub state: State,
}

/// A position in a node's list of changes. The changes are renumbered whenever the node opens its store, and `life` is a random
/// id of that opening.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Cursor {
    #[prost(fixed64, tag = "1")]
    pub life: u64,
    #[prost(uint64, tag = "2")]
    pub change: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Verb {
    /// Return the state of `key`.
    GetState = 0,
    /// Append `chunk` if it leaves no gap, and sync. Bytes before `base` may be left to the archive.
    Write = 1,
    /// Return at most `max` bytes from `offset`; none if the node has no intact ones.
    Read = 2,
    /// List the streams that follow `key` in its scope.
    List = 3,
    /// List the scopes that follow the scope of `key`.
    Scopes = 4,
    Delete = 5,
    /// List the streams that changed after `cursor`.
    Changes = 6,
    /// Initialise an empty store: nothing was ever stored, so the node has all data.
    Found = 7,
    /// Fetch now what the other voters have.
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
    #[prost(uint32, tag = "1")]
    pub error: u32,
    #[prost(string, tag = "2")]
    pub why: String,
    /// Whether the node has caught up with all acknowledged data, so that its reply counts towards a majority.
    #[prost(bool, tag = "3")]
    pub whole: bool,
    #[prost(message, required, tag = "4")]
    pub state: State,
    #[prost(message, required, tag = "5")]
    pub chunk: Chunk,
    /// A full page says that more may follow.
    #[prost(message, repeated, tag = "6")]
    pub entries: Vec<Entry>,
    #[prost(message, required, tag = "7")]
    pub cursor: Cursor,
    /// Whether the node is the Raft leader.
    #[prost(bool, tag = "8")]
    pub leads: bool,
    #[prost(string, optional, tag = "9")]
    pub archive_error: Option<String>,
}

impl Reply {
    pub(crate) fn refusal(error: Error) -> Self {
        let (error, why) = match error {
            Error::Invalid(why) => (1, why),
            Error::Conflict(why) => (2, why),
            Error::Deleted => (3, String::new()),
            Error::Full(why) => (4, why),
            Error::Io(why) => (5, why),
            Error::Unavailable(why) => (6, why),
        };
        Self { error, why, ..Self::default() }
    }

    /// Turns a reply from `node` that carries an error or an invalid key into an `Err`.
    pub(crate) fn checked(self, node: u64) -> Result<Self> {
        let kind = match self.error {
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
        Err(kind(format!("node {node}: {}", self.why)))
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
        return Err(not_understood());
    }
    M::decode(bytes.slice(1..)).map_err(|_| not_understood())
}

pub(crate) fn not_understood() -> Error {
    Error::Unavailable("a message of the store was not understood; run the same version on all nodes".into())
}
