//! Converts openraft's requests and responses to and from protobuf. There are three calls: *append* replicates log entries,
//! *vote* asks for a vote in an election, and *transfer* hands the leadership to another node.
//!
//! A field named `vote` holds openraft's `Vote`, a term together with the node that was voted for in it. A leader identifies
//! itself by its `Vote`, so this type appears in all three calls.
//!
//! The protobuf responses to *append* and *transfer* carry their result in a `oneof` named `outcome`. If a peer sends a variant
//! that this release does not know, prost decodes `outcome` as `None`, and the conversion fails with [`RecordError::Unknown`].

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use prost::Message;
use stratavore_proto::raft as pb;

use crate::record::RecordError;
use crate::record::raft_types::{
    entry_from_pb, entry_to_pb, log_id_from_pb, log_id_to_pb, required_vote_from_pb, vote_to_pb,
};
use crate::types::{TypeConfig, Vote};

pub(super) fn append_to_pb(request: &AppendEntriesRequest<TypeConfig>) -> pb::AppendRequest {
    pb::AppendRequest {
        vote: Some(vote_to_pb(&request.vote)),
        prev: request.prev_log_id.as_ref().map(log_id_to_pb),
        entries: request.entries.iter().map(entry_to_pb).collect(),
        leader_commit: request.leader_commit.as_ref().map(log_id_to_pb),
    }
}

pub(super) fn append_from_pb(
    request: pb::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, RecordError> {
    Ok(AppendEntriesRequest {
        vote: required_vote_from_pb(request.vote)?,
        prev_log_id: request.prev.map(log_id_from_pb),
        entries: request.entries.into_iter().map(entry_from_pb).collect::<Result<_, _>>()?,
        leader_commit: request.leader_commit.map(log_id_from_pb),
    })
}

pub(super) fn append_result_to_pb(result: AppendResult<TypeConfig>) -> pb::AppendResponse {
    use pb::append_response::Outcome;
    let outcome = match result {
        Ok(matched) => Outcome::Matched(pb::Matched { log_id: matched.as_ref().map(log_id_to_pb) }),
        Err(AppendError::Conflict { log_id, .. }) => Outcome::Conflict(log_id_to_pb(&log_id)),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(vote_to_pb(&vote)),
    };
    pb::AppendResponse { outcome: Some(outcome) }
}

pub(super) fn append_result_from_pb(
    response: pb::AppendResponse,
) -> Result<AppendResult<TypeConfig>, RecordError> {
    use pb::append_response::Outcome;
    Ok(match response.outcome.ok_or(RecordError::Unknown("append outcome"))? {
        Outcome::Matched(matched) => Ok(matched.log_id.map(log_id_from_pb)),
        Outcome::Conflict(log_id) => {
            Err(AppendError::Conflict { log_id: log_id_from_pb(log_id), hint: None })
        }
        Outcome::HigherVote(vote) => Err(AppendError::HigherVote(required_vote_from_pb(Some(vote))?)),
    })
}

pub(super) fn vote_request_to_pb(request: &VoteRequest<TypeConfig>) -> pb::VoteRequest {
    pb::VoteRequest {
        vote: Some(vote_to_pb(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id_to_pb),
        leadership_transfer: request.leadership_transfer_from.is_some(),
    }
}

/// `own` is the receiver's vote. A leader hands over to the next term, and a term has one leader. So the receiver's leader has
/// authorised a transfer exactly if the candidate asks for the term after its own.
pub(super) fn vote_request_from_pb(
    request: pb::VoteRequest,
    own: Vote,
) -> Result<VoteRequest<TypeConfig>, RecordError> {
    let mut converted: VoteRequest<TypeConfig> =
        VoteRequest::new(required_vote_from_pb(request.vote)?, request.last.map(log_id_from_pb));
    if request.leadership_transfer && own.leader_id.term.checked_add(1) == Some(converted.vote.leader_id.term)
    {
        converted.leadership_transfer_from = Some(own);
    }
    Ok(converted)
}

pub(super) fn vote_response_to_pb(response: &VoteResponse<TypeConfig>) -> pb::VoteResponse {
    pb::VoteResponse {
        vote: Some(vote_to_pb(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(log_id_to_pb),
    }
}

pub(super) fn vote_response_from_pb(
    response: pb::VoteResponse,
) -> Result<VoteResponse<TypeConfig>, RecordError> {
    let vote = required_vote_from_pb(response.vote)?;
    Ok(VoteResponse::new(vote, response.last.map(log_id_from_pb), response.granted))
}

pub(super) fn transfer_to_pb(request: &TransferLeaderRequest<TypeConfig>) -> pb::TransferLeaderRequest {
    pb::TransferLeaderRequest {
        from: Some(vote_to_pb(request.from_leader())),
        to_node_id: *request.to_node_id(),
        last: request.last_log_id().map(log_id_to_pb),
    }
}

pub(super) fn transfer_from_pb(
    request: pb::TransferLeaderRequest,
) -> Result<TransferLeaderRequest<TypeConfig>, RecordError> {
    let leader_vote = required_vote_from_pb(request.from)?;
    Ok(TransferLeaderRequest::new(leader_vote, request.to_node_id, request.last.map(log_id_from_pb)))
}

pub(super) fn transfer_result_to_pb(
    response: TransferLeaderResponse<TypeConfig>,
) -> pb::TransferLeaderResponse {
    use pb::transfer_leader_response::Outcome;
    let outcome = match response {
        Ok(()) => Outcome::Accepted(pb::TransferAccepted {}),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => Outcome::VoteChanged(pb::VoteChanged {
            expected: Some(vote_to_pb(&expected)),
            actual: Some(vote_to_pb(&actual)),
        }),
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            Outcome::LogNotFlushed(pb::LogNotFlushed {
                expected: expected.as_ref().map(log_id_to_pb),
                actual: actual.as_ref().map(log_id_to_pb),
            })
        }
    };
    pb::TransferLeaderResponse { outcome: Some(outcome) }
}

pub(super) fn transfer_result_from_pb(
    response: pb::TransferLeaderResponse,
) -> Result<TransferLeaderResponse<TypeConfig>, RecordError> {
    use pb::transfer_leader_response::Outcome;
    Ok(match response.outcome.ok_or(RecordError::Unknown("transfer outcome"))? {
        Outcome::Accepted(pb::TransferAccepted {}) => Ok(()),
        Outcome::VoteChanged(changed) => Err(TransferLeaderError::VoteChanged {
            expected: required_vote_from_pb(changed.expected)?,
            actual: required_vote_from_pb(changed.actual)?,
        }),
        Outcome::LogNotFlushed(not_flushed) => Err(TransferLeaderError::LogNotFlushed {
            expected: not_flushed.expected.map(log_id_from_pb),
            actual: not_flushed.actual.map(log_id_from_pb),
        }),
    })
}

/// For fuzzing: tries to decode `bytes` as each of the six messages above. Returns, for each, the re-encoded message or the
/// error.
pub fn reencode_as_each_message(bytes: &[u8]) -> [Result<Vec<u8>, String>; 6] {
    [
        reencode(bytes, append_from_pb, |request| append_to_pb(&request)),
        reencode(bytes, append_result_from_pb, append_result_to_pb),
        reencode(
            bytes,
            |request| vote_request_from_pb(request, Vote::new_committed(1, 1)),
            |request| vote_request_to_pb(&request),
        ),
        reencode(bytes, vote_response_from_pb, |response| vote_response_to_pb(&response)),
        reencode(bytes, transfer_from_pb, |request| transfer_to_pb(&request)),
        reencode(bytes, transfer_result_from_pb, transfer_result_to_pb),
    ]
}

fn reencode<M: Message + Default, T>(
    bytes: &[u8],
    from_pb: impl Fn(M) -> Result<T, RecordError>,
    to_pb: impl Fn(T) -> M,
) -> Result<Vec<u8>, String> {
    let message = M::decode(bytes).map_err(|error| error.to_string())?;
    from_pb(message).map(|message| to_pb(message).encode_to_vec()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transfer_by_the_receivers_leader_overrides_its_lease() {
        let own = Vote::new_committed(7, 1);
        for (term, leadership_transfer, expected) in
            [(8, true, Some(own)), (8, false, None), (7, true, None), (9, true, None)]
        {
            let request = pb::VoteRequest {
                vote: Some(vote_to_pb(&Vote::new(term, 2))),
                last: None,
                leadership_transfer,
            };
            let converted = vote_request_from_pb(request, own).unwrap();
            assert_eq!(converted.leadership_transfer_from, expected, "term {term}");
            assert_eq!(vote_request_to_pb(&converted).leadership_transfer, expected.is_some());
        }
    }
}
