//! The types with which this crate instantiates openraft. None of them is public.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::alias;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use stratavore_model as model;

openraft::declare_raft_types!(
    /// `leader_id_std` allows only one leader per term, as in standard Raft. Some log entries record a leader's decision, and are
    /// refused in any term but the one in which they were made. That is only safe if a term identifies one leader (rule P7 in
    /// docs/internals/protocol.md).
    pub(crate) TypeConfig:
        D = Command,
        R = Response,
        NodeId = u64,
        Node = Member,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
);

pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type LogEntry = alias::EntryOf<TypeConfig>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type CommittedLeaderId = alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, Member>;

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

/// What the Raft membership stores about a node: the address of its Raft port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) raft_address: String,
}

/// A replicated command, as the bytes that are stored and sent. On the leader, `decoded` holds the same command in decoded form,
/// so that the leader need not decode the bytes when it applies them.
#[derive(Clone, PartialEq)]
pub(crate) struct Command {
    pub(crate) bytes: Bytes,
    pub(crate) decoded: Option<Arc<model::Entry>>,
}

impl Command {
    pub(crate) fn from_bytes(bytes: Bytes) -> Self {
        Self { bytes, decoded: None }
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never print the content, which can include hashes of secrets and the values of environment variables.
        write!(f, "Command({} bytes)", self.bytes.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.bytes.len())
    }
}

// openraft requires the serde traits. This crate does not use them: its modules `record` and `codec` encode commands for the disk
// and the network.
impl Serialize for Command {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.bytes)
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<u8>::deserialize(deserializer).map(|bytes| Self::from_bytes(bytes.into()))
    }
}

/// The result of applying a log entry. Entries without a command (openraft's blank and membership entries) have no reply.
#[derive(Clone, Debug, Default)]
pub(crate) struct Response {
    pub(crate) reply: Option<model::Reply>,
}

// openraft asks for serde here too, but a response never leaves the process.
impl Serialize for Response {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("responses are never serialized"))
    }
}

impl<'de> Deserialize<'de> for Response {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(serde::de::Error::custom("responses are never serialized"))
    }
}
