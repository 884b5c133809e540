//! The leader's end of a stream over which another node forwards proposals and reads.
//!
//! A node is allowed to forward entries whose actor is that node itself, any host or any user. On behalf of another node, it can
//! forward only a change of address, because a node whose address has changed announces that through its peers. Whether the actor
//! exists and is authorized is checked later, when the entry is applied.
//!
//! Entries of `Actor::System` come only from the leader's own background tasks, so they are refused here.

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
use crate::client::propose::set_entry_timestamp;
use crate::error::{ProposeError, ReadError};
use crate::record::{decode_entry, encode_entry};
use crate::types::Command;

/// Maximum unanswered requests per stream: enough for all the proposals that one node can have in flight, plus its reads. At the
/// limit, the leader stops reading from the stream.
const IN_FLIGHT_MAX: usize = 8192;

/// One response message carries the outcomes of at most this many requests.
const OUTCOMES_PER_RESPONSE_MAX: usize = 1024;

/// Maximum response messages that wait to be sent.
pub(crate) const RESPONSES_BUFFERED_MAX: usize = 16;

/// The node that opened a connection to the raft port, according to its certificate. The TLS layer stores it in the request's
/// extensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller(pub NodeId);

type ResponseSender = mpsc::Sender<Result<pb::ForwardResponse, Status>>;
/// The requests that have been started and are not answered yet.
type Pending = FuturesUnordered<BoxFuture<'static, pb::ForwardOutcome>>;

/// Serves one stream until the peer ends it. Entries that are in flight at that time stay in the log, and their outcomes are not
/// sent. `caller` is `None` on a port without certificates; the node id in each frame (a message with several requests) is then
/// trusted.
pub(crate) async fn run(
    core: Core,
    caller: Option<Caller>,
    mut frames: Streaming<pb::ForwardRequest>,
    responses: ResponseSender,
) {
    let mut pending = Pending::new();
    loop {
        tokio::select! {
            frame = frames.message(), if pending.len() < IN_FLIGHT_MAX => match frame {
                Ok(Some(frame)) => {
                    let Caller(from) = caller.unwrap_or(Caller(NodeId(frame.node_id)));
                    start_requests(&core, from, frame, &pending);
                }
                Ok(None) => return,
                Err(status) => return tracing::debug!(%status, "a forward stream broke off"),
            },
            Some(first) = pending.next() => {
                let mut outcomes = vec![first];
                while outcomes.len() < OUTCOMES_PER_RESPONSE_MAX
                    && let Some(Some(outcome)) = pending.next().now_or_never()
                {
                    outcomes.push(outcome);
                }
                if responses.send(Ok(pb::ForwardResponse { outcomes })).await.is_err() {
                    return;
                }
            }
        }
    }
}

fn start_requests(core: &Core, from: NodeId, frame: pb::ForwardRequest, pending: &Pending) {
    for pb::ForwardedEntry { id, entry, applied } in frame.entries {
        let core = core.clone();
        let outcome = async move { Some(serve_proposal(&core, from, entry, applied).await) };
        pending.push(async move { pb::ForwardOutcome { id, outcome: outcome.await } }.boxed());
    }
    for id in frame.reads {
        let core = core.clone();
        let outcome = async move { Some(serve_read(&core, from).await) };
        pending.push(async move { pb::ForwardOutcome { id, outcome: outcome.await } }.boxed());
    }
}

async fn serve_proposal(core: &Core, from: NodeId, bytes: bytes::Bytes, applied: Option<u64>) -> Outcome {
    let command = match validate_and_stamp(core, from, bytes) {
        Ok(command) => command,
        Err(reason) => return Outcome::Refused(reason),
    };
    // Whoever still waits for this attempt repeats it, with a newer index (rule P25).
    if applied
        .zip(command.decoded.as_deref())
        .is_some_and(|(index, entry)| core.refusals.has_since(index, entry))
    {
        return Outcome::Unavailable("another attempt of this request was refused meanwhile".into());
    }
    match core.write(command).await {
        Ok(written) => Outcome::Applied(pb::ForwardApplied {
            index: written.id.index(),
            term: written.id.committed_leader_id().term,
        }),
        Err(ProposeError::NotLeader { leader }) => not_leader_outcome(leader),
        // Any other error, such as a shutdown, might have occurred after the entry was written.
        Err(error) => Outcome::Unknown(error.to_string()),
    }
}

/// Checks a forwarded entry and sets its timestamp from the leader's clock. An entry that this node cannot decode must not enter
/// the log, because a node stops when it has to apply an unknown command (rule P22 in docs/internals/protocol.md).
fn validate_and_stamp(core: &Core, from: NodeId, bytes: bytes::Bytes) -> Result<Command, String> {
    if bytes.len() > ENTRY_BYTES_MAX {
        return Err(format!("the command has {} bytes, at most {ENTRY_BYTES_MAX} are allowed", bytes.len()));
    }
    let mut entry = decode_entry(bytes.clone()).map_err(|error| {
        format!("the leader cannot read the command: {error}; upgrade every node before using it")
    })?;
    check_sender(from, &entry)?;
    // Every time in the replicated state must come from the leader's clock (rule P4).
    let bytes = match core.clock_time() {
        Some(now) => {
            set_entry_timestamp(&mut entry, Some(now));
            encode_entry(&entry)
        }
        None => bytes,
    };
    Ok(Command { bytes, decoded: Some(std::sync::Arc::new(entry)) })
}

/// Fails unless node `from` is allowed to forward this entry. An entry with `term` set is term-bound: it is valid only in that
/// Raft term, and is never forwarded.
fn check_sender(from: NodeId, entry: &Entry) -> Result<(), String> {
    if entry.term.is_some() {
        return Err("an entry that names a term can only be proposed by the leader of that term".into());
    }
    let is_allowed = match (&entry.command, &entry.actor) {
        // Nodes forward the reports of hosts in batches. A batch has no effect of its own, so only the actors of its parts are
        // checked.
        (model::Command::Batch(parts), _) => {
            return parts.iter().try_for_each(|part| check_sender(from, part));
        }
        (_, Actor::System) => false,
        (model::Command::SetNodeAddress(_), Actor::Node(_)) | (_, Actor::Host(_) | Actor::User(_)) => true,
        (_, Actor::Node(node)) => *node == from,
    };
    if is_allowed {
        return Ok(());
    }
    Err(format!("node {from} may not act for {}, but forwarded {}", entry.actor, entry.command.name()))
}

/// Answers a forwarded read with the log index that node `from` must have applied before it reads its local copy of the state.
/// The answer also tells `from` whether it is still a member of the cluster.
async fn serve_read(core: &Core, from: NodeId) -> Outcome {
    let read_result = async {
        let index = core.read_index().await?;
        // `read_index` has checked with a quorum that this node still leads. Only then is the membership of `from` looked up,
        // because a deposed leader's list of members might be outdated.
        Ok::<_, ReadError>(pb::ForwardRead { index, member: core.is_member(from.0).await? })
    };
    match read_result.await {
        Ok(read) => Outcome::Read(read),
        Err(ReadError::NotLeader { leader }) => not_leader_outcome(leader),
        Err(error) => Outcome::Unavailable(error.to_string()),
    }
}

fn not_leader_outcome(leader: Option<NodeId>) -> Outcome {
    Outcome::NotLeader(pb::ForwardNotLeader { leader: leader.map(|leader| leader.0) })
}

#[cfg(test)]
mod tests {
    use model::Command;
    use model::command::{NodeNote, RecordNodeEvent, Report, SetMaintenance, SetNodeAddress};

    use super::*;
    use crate::tests::three_nodes::{create_project_entry, entry};

    const FROM: NodeId = NodeId(2);

    fn entry_about_node(node: u64) -> Entry {
        let note = RecordNodeEvent { node: NodeId(node), kind: NodeNote::Quarantined, text: String::new() };
        entry(Actor::Node(NodeId(node)), Command::RecordNodeEvent(note))
    }

    fn host_report() -> Entry {
        let host: model::HostId = "0123456789".parse().unwrap();
        let (host_epoch, observations) = (model::Epoch { incarnation: 1, index: 1 }, Vec::new());
        entry(Actor::Host(host), Command::Report(Report { host, host_epoch, connection: 1, observations }))
    }

    fn batch(parts: Vec<Entry>) -> Entry {
        entry(Actor::System, Command::Batch(parts))
    }

    #[test]
    fn a_node_can_forward_entries_of_itself_hosts_and_users_and_address_changes_of_other_nodes() {
        let (addresses, version) = (model::NodeAddresses::default(), String::new());
        let address_change = SetNodeAddress { node: NodeId(3), addresses, version, max_version: 1 };
        let address_change = entry(Actor::Node(NodeId(3)), Command::SetNodeAddress(address_change));
        for allowed in [
            entry_about_node(2),
            address_change,
            host_report(),
            create_project_entry(1),
            batch(vec![host_report(), create_project_entry(1)]),
        ] {
            assert_eq!(check_sender(FROM, &allowed), Ok(()), "{allowed:?}");
        }
    }

    #[test]
    fn a_node_cannot_forward_system_entries_term_bound_entries_or_entries_of_other_nodes() {
        let system_entry = entry(Actor::System, Command::SetMaintenance(SetMaintenance { for_ms: 0 }));
        let term_bound = Entry { term: Some(1), ..create_project_entry(1) };
        for refused in [system_entry, entry_about_node(3), term_bound] {
            assert!(check_sender(FROM, &refused).is_err(), "{refused:?}");
            assert!(
                check_sender(FROM, &batch(vec![host_report(), refused.clone()])).is_err(),
                "a batch that contains {refused:?} must be refused"
            );
        }
    }
}
