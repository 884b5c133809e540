//! The leader's end of a forward stream.
//!
//! A node forwards requests from itself, from the hosts and users connected to it, and from nodes that report their address to it. Apply
//! checks whether those actors exist and are authorized, as it does for the leader's own entries. The cluster's own decisions come from
//! the leader's loops and never over a stream.

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use model::{Actor, Entry, NodeId};
use stratavore_model as model;
use stratavore_proto::raft as pb;
use stratavore_proto::raft::forward_outcome::Outcome;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use crate::client::core::Core;
use crate::client::handle::ENTRY_BYTES_MAX;
use crate::client::propose::stamp;
use crate::error::{ProposeError, ReadError};
use crate::record::{decode_entry, encode_entry};
use crate::types::Command;

/// Requests of one stream in flight: as many as one node may have waiting, and its reads. A peer that sends more is
/// read more slowly.
const IN_FLIGHT_MAX: usize = 8192;

/// Answers of one frame.
const ANSWERS_MAX: usize = 1024;

/// Frames of answers buffered for the network.
pub(crate) const ANSWERS_AHEAD: usize = 16;

/// Which node a connection to the raft port belongs to, as its certificate says: an extension of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller(pub NodeId);

type Answers = mpsc::Sender<Result<pb::ForwardResponse, Status>>;
type Pending = FuturesUnordered<BoxFuture<'static, pb::ForwardOutcome>>;

/// Serves one stream until the peer ends it. Entries then in flight stay in the log, and their answers are dropped. Without a `caller`,
/// on a port without certificates, the sender named in each frame is trusted.
pub(crate) async fn run(
    core: Core,
    caller: Option<Caller>,
    mut frames: Streaming<pb::ForwardRequest>,
    answers: Answers,
) {
    let mut pending = Pending::new();
    loop {
        tokio::select! {
            frame = frames.message(), if pending.len() < IN_FLIGHT_MAX => match frame {
                Ok(Some(frame)) => {
                    let Caller(from) = caller.unwrap_or(Caller(NodeId(frame.node_id)));
                    begin(&core, from, frame, &pending);
                }
                Ok(None) => return,
                Err(status) => return tracing::debug!(%status, "a forward stream broke off"),
            },
            Some(first) = pending.next() => {
                let mut outcomes = vec![first];
                while outcomes.len() < ANSWERS_MAX
                    && let Some(Some(more)) = pending.next().now_or_never()
                {
                    outcomes.push(more);
                }
                if answers.send(Ok(pb::ForwardResponse { outcomes })).await.is_err() {
                    return;
                }
            }
        }
    }
}

fn begin(core: &Core, from: NodeId, frame: pb::ForwardRequest, pending: &Pending) {
    for pb::ForwardedEntry { id, entry } in frame.entries {
        let core = core.clone();
        let outcome = async move { Some(write(&core, from, entry).await) };
        pending.push(async move { pb::ForwardOutcome { id, outcome: outcome.await } }.boxed());
    }
    for id in frame.reads {
        let core = core.clone();
        let outcome = async move { Some(read(&core, from).await) };
        pending.push(async move { pb::ForwardOutcome { id, outcome: outcome.await } }.boxed());
    }
}

async fn write(core: &Core, from: NodeId, bytes: bytes::Bytes) -> Outcome {
    let command = match load(core, from, bytes) {
        Ok(command) => command,
        Err(reason) => return Outcome::Refused(reason),
    };
    match core.write(command).await {
        Ok(written) => Outcome::Applied(pb::ForwardApplied {
            index: written.id.index(),
            term: written.id.committed_leader_id().term,
        }),
        Err(ProposeError::NotLeader { leader }) => not_leader(leader),
        // A core that is shutting down may already have written it.
        Err(error) => Outcome::Unknown(error.to_string()),
    }
}

/// An entry that this node cannot read must not enter the log: it would stop every node (P22).
fn load(core: &Core, from: NodeId, bytes: bytes::Bytes) -> Result<Command, String> {
    if bytes.len() > ENTRY_BYTES_MAX {
        return Err(format!("the command has {} bytes, at most {ENTRY_BYTES_MAX} are allowed", bytes.len()));
    }
    let mut entry = decode_entry(bytes.clone()).map_err(|error| {
        format!("the leader cannot read the command: {error}; upgrade every node before using it")
    })?;
    check(from, &entry)?;
    // P4: time is the leader's.
    let bytes = match core.stamp() {
        Some(now) => {
            stamp(&mut entry, Some(now));
            encode_entry(&entry)
        }
        None => bytes,
    };
    Ok(Command { bytes, decoded: Some(std::sync::Arc::new(entry)) })
}

/// Whether node `from` may forward this entry.
fn check(from: NodeId, entry: &Entry) -> Result<(), String> {
    if entry.term.is_some() {
        return Err("an entry that names a term can only be proposed by the leader of that term".into());
    }
    let may = match (&entry.command, &entry.actor) {
        // Nodes batch reports. The batch itself does nothing, so its actor does not matter.
        (model::Command::Batch(parts), _) => return parts.iter().try_for_each(|part| check(from, part)),
        (_, Actor::System) => false,
        (model::Command::SetNodeAddress(_), Actor::Node(_)) | (_, Actor::Host(_) | Actor::User(_)) => true,
        (_, Actor::Node(node)) => *node == from,
    };
    if may {
        return Ok(());
    }
    Err(format!("node {from} may not speak for {}, it brought {}", entry.actor, entry.command.name()))
}

async fn read(core: &Core, from: NodeId) -> Outcome {
    let confirmed = async {
        let index = core.read_index().await?;
        // Checked after the round: a node that was deposed long ago must not answer about membership.
        Ok::<_, ReadError>(pb::ForwardRead { index, member: core.is_member(from.0).await? })
    };
    match confirmed.await {
        Ok(read) => Outcome::Read(read),
        Err(ReadError::NotLeader { leader }) => not_leader(leader),
        Err(error) => Outcome::Unavailable(error.to_string()),
    }
}

fn not_leader(leader: Option<NodeId>) -> Outcome {
    Outcome::NotLeader(pb::ForwardNotLeader { leader: leader.map(|leader| leader.0) })
}

#[cfg(test)]
mod tests {
    use model::Command;
    use model::command::{NodeNote, NoteNode, Report, SetMaintenance, SetNodeAddress};

    use super::*;
    use crate::tests::three_nodes::{entry, project};

    const FROM: NodeId = NodeId(2);

    fn note(node: u64) -> Entry {
        let note = NoteNode { node: NodeId(node), what: NodeNote::Quarantined, text: String::new() };
        entry(Actor::Node(NodeId(node)), Command::NoteNode(note))
    }

    fn report() -> Entry {
        let host: model::HostId = "0123456789".parse().unwrap();
        let (host_epoch, observations) = (model::Epoch { incarnation: 1, index: 1 }, Vec::new());
        entry(Actor::Host(host), Command::Report(Report { host, host_epoch, connection: 1, observations }))
    }

    fn batch(parts: Vec<Entry>) -> Entry {
        entry(Actor::System, Command::Batch(parts))
    }

    #[test]
    fn a_node_brings_what_it_has_heard() {
        let (addresses, version) = (model::NodeAddresses::default(), String::new());
        let moved = SetNodeAddress { node: NodeId(3), addresses, version, max_version: 1 };
        let moved = entry(Actor::Node(NodeId(3)), Command::SetNodeAddress(moved));
        for heard in [note(2), moved, report(), project(1), batch(vec![report(), project(1)])] {
            assert_eq!(check(FROM, &heard), Ok(()), "{heard:?}");
        }
    }

    #[test]
    fn a_node_speaks_neither_for_the_cluster_nor_for_another_node() {
        let decided = entry(Actor::System, Command::SetMaintenance(SetMaintenance { for_ms: 0 }));
        let pinned = Entry { term: Some(1), ..project(1) };
        for wrong in [decided, note(3), pinned] {
            assert!(check(FROM, &wrong).is_err(), "{wrong:?}");
            assert!(check(FROM, &batch(vec![report(), wrong.clone()])).is_err(), "{wrong:?} among others");
        }
    }
}
