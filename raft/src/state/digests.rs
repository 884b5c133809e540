//! Compares the nodes' copies of the replicated state by their digests (rule P24 in docs/internals/protocol.md). Digests are comparable
//! only at the same Raft log index, so each node remembers its digests at some recent indexes.
//!
//! This module only reports the result. A node that learns that it differs from a majority of the voters then quarantines itself.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use model::NodeId;
use parking_lot::{Mutex, MutexGuard};
use stratavore_model as model;
use stratavore_proto::raft as pb;

use crate::client::handle::Handle;
use crate::state::store::StateStore;

/// Every node records its digest at each index that is a multiple of this number, so that nodes have an index in common.
const RECORD_EVERY: u64 = 16;

/// How many digests a node remembers. They span 1024 × 16 log entries, so a node that is up to that many entries behind the
/// others can still be compared with them.
const RECORDED_MAX: usize = 1024;

/// A peer that takes longer than this to answer is left out of the current comparison.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type Digest = [u8; 32];

/// Whether nodes record their digest at this log index.
pub(crate) fn should_record_at(index: u64) -> bool {
    index.is_multiple_of(RECORD_EVERY)
}

/// The most recently recorded digests, each with its log index, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    recorded: Mutex<VecDeque<(u64, Digest)>>,
}

impl Digests {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(u64, Digest)>> {
        self.recorded.lock()
    }

    pub(crate) fn record(&self, digests: Vec<(u64, Digest)>) {
        if digests.is_empty() {
            return;
        }
        let mut recorded = self.lock();
        recorded.extend(digests);
        let excess = recorded.len().saturating_sub(RECORDED_MAX);
        recorded.drain(..excess);
    }

    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn get(&self, index: u64) -> Option<Digest> {
        let recorded = self.lock();
        let position = recorded.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        recorded.get(position).map(|(_, digest)| *digest)
    }

    fn newest_index(&self) -> u64 {
        self.lock().back().map_or(0, |(index, _)| *index)
    }
}

/// A node's answer to a request for its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DigestAnswer {
    /// The last log index that the node has applied.
    applied_index: u64,
    /// The newest index for which the node has recorded a digest.
    newest_recorded_index: u64,
    /// The digest at the requested index, if the node has it.
    digest: Option<Digest>,
}

/// Answers a request for the digest at `index`. An `index` of 0 asks for no digest, only for the two indexes in the answer.
pub(crate) fn answer_digest_request(store: &StateStore, index: u64) -> DigestAnswer {
    let (applied_index, current_digest) = {
        // The *image* is the state in memory. It stays locked here, so that the index and the digest belong together.
        let image = store.image();
        (crate::state::store::applied_index_of(&image), image.state.digest())
    };
    let digest = if index == applied_index { Some(current_digest) } else { store.digests().get(index) };
    DigestAnswer {
        applied_index,
        newest_recorded_index: store.digests().newest_index(),
        digest: digest.filter(|_| index > 0),
    }
}

impl DigestAnswer {
    pub(crate) fn to_pb(self) -> pb::DigestResponse {
        pb::DigestResponse {
            applied: self.applied_index,
            recorded: self.newest_recorded_index,
            digest: self.digest.map(|digest| Bytes::copy_from_slice(&digest)),
        }
    }

    fn from_pb(response: &pb::DigestResponse) -> Self {
        let digest = response.digest.as_ref().and_then(|digest| Digest::try_from(digest.as_ref()).ok());
        Self { applied_index: response.applied, newest_recorded_index: response.recorded, digest }
    }
}

/// The result of comparing the nodes' digests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestReport {
    /// The log index at which the states were compared; 0 if the nodes have no index in common yet.
    pub index: u64,
    /// The digest that a majority of the voters has, or `None` if there is no such digest.
    pub majority: Option<[u8; 32]>,
    /// Nodes with the majority's digest.
    pub agree: BTreeSet<NodeId>,
    /// Nodes whose digest differs from the majority's. Each must be quarantined.
    pub differ: BTreeSet<NodeId>,
    /// Nodes that did not answer, or have no digest for that index.
    pub without_digest: BTreeSet<NodeId>,
    /// Whether the digests differ and none of them has a majority. In that case an alarm is raised, but no node is quarantined.
    pub disputed: bool,
}

/// Evaluates the nodes' digests at `index`. Only voters count toward the majority. Learners do not, but their digests are still
/// compared with the majority's digest.
fn evaluate(
    index: u64,
    voters: &BTreeSet<NodeId>,
    digests: &BTreeMap<NodeId, Option<Digest>>,
) -> DigestReport {
    let mut counts: BTreeMap<Digest, usize> = BTreeMap::new();
    let known_digests = || digests.iter().filter_map(|(node, digest)| Some((*node, (*digest)?)));
    for (_, digest) in known_digests().filter(|(node, _)| voters.contains(node)) {
        *counts.entry(digest).or_default() += 1;
    }
    let majority = counts.iter().find(|(_, count)| **count > voters.len() / 2).map(|(digest, _)| *digest);
    // `select_nodes(true)` yields the nodes that agree with the majority, and `select_nodes(false)` yields those that differ.
    // Without a majority, both yield nothing.
    let select_nodes = |agrees: bool| {
        known_digests()
            .filter(move |(_, digest)| majority.is_some_and(|majority| (majority == *digest) == agrees))
            .map(|(node, _)| node)
    };
    let distinct: BTreeSet<Digest> = known_digests().map(|(_, digest)| digest).collect();
    DigestReport {
        index,
        majority,
        agree: select_nodes(true).collect(),
        differ: select_nodes(false).collect(),
        without_digest: digests
            .iter()
            .filter(|(_, digest)| digest.is_none())
            .map(|(node, _)| *node)
            .collect(),
        disputed: majority.is_none() && distinct.len() > 1,
    }
}

/// Chooses the log index at which to compare. This is the applied index if it is the same on all nodes. Otherwise it is the
/// newest index at which a majority of the members has recorded a digest.
fn common_index(answers: &BTreeMap<NodeId, DigestAnswer>, member_count: usize) -> u64 {
    let mut applied = answers.values().map(|answer| answer.applied_index);
    let first = applied.next().unwrap_or(0);
    if applied.all(|other| other == first) {
        return first;
    }
    let mut recorded: Vec<u64> = answers.values().map(|answer| answer.newest_recorded_index).collect();
    recorded.sort_unstable_by(|a, b| b.cmp(a));
    recorded.get(member_count / 2).copied().unwrap_or(0)
}

impl Handle {
    /// The digest of this node's state at `index`, if that is the last applied index or one with a recorded digest.
    #[must_use]
    pub fn digest_at(&self, index: u64) -> Option<[u8; 32]> {
        answer_digest_request(&self.shared.state, index).digest
    }

    /// Compares this node's state with those of its peers. Any node may call this. If the node finds itself in `differ`, it must
    /// quarantine itself and call [`Self::rebuild_state_from`] with a node from `agree`.
    pub async fn compare_digests(&self) -> DigestReport {
        let membership = self.membership();
        let me = self.core().id();
        let voters: BTreeSet<NodeId> = membership.voters().collect();
        let peers: Vec<NodeId> =
            membership.members.iter().map(|member| member.node).filter(|node| *node != me).collect();
        // The first request, with index 0, asks which index each node has reached. The second asks for the digests at a common
        // index.
        let mut progress: BTreeMap<NodeId, DigestAnswer> = self.request_digests(&peers, 0).await;
        progress.insert(me, answer_digest_request(&self.shared.state, 0));
        let index = common_index(&progress, membership.members.len());
        let mut digests: BTreeMap<NodeId, Option<Digest>> = peers.iter().map(|peer| (*peer, None)).collect();
        if index > 0 {
            let answers = self.request_digests(&peers, index).await;
            digests.extend(answers.into_iter().map(|(node, answer)| (node, answer.digest)));
            digests.insert(me, self.digest_at(index));
        }
        evaluate(index, &voters, &digests)
    }

    async fn request_digests(&self, peers: &[NodeId], index: u64) -> BTreeMap<NodeId, DigestAnswer> {
        let ask = |peer: NodeId| async move {
            let member = self.member(peer)?;
            let mut client = self.shared.forwarder.network().client(peer.0, &member.raft_address);
            let call = client.digest(pb::DigestRequest { index });
            let answer = tokio::time::timeout(REQUEST_TIMEOUT, call).await.ok()?.ok()?;
            Some((peer, DigestAnswer::from_pb(answer.get_ref())))
        };
        join_all(peers.iter().copied().map(ask)).await.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn answers(digest_bytes: &[(u64, Option<u8>)]) -> BTreeMap<NodeId, Option<Digest>> {
        digest_bytes.iter().map(|(node, digest)| (NodeId(*node), digest.map(|byte| [byte; 32]))).collect()
    }

    #[test]
    fn p24_a_majority_of_voters_decides_who_differs() {
        let voters = nodes(&[1, 2, 3]);
        let report =
            evaluate(32, &voters, &answers(&[(1, Some(7)), (2, Some(8)), (3, Some(7)), (4, Some(9))]));
        assert_eq!(report.majority, Some([7; 32]));
        assert_eq!((report.agree, report.differ), (nodes(&[1, 3]), nodes(&[2, 4])));
        assert!(!report.disputed);

        // Learners do not count toward a majority, and a voter that does not answer still counts in the number of voters.
        let report = evaluate(32, &voters, &answers(&[(1, Some(7)), (2, None), (3, Some(8)), (4, Some(7))]));
        assert_eq!(report.majority, None);
        assert!(report.disputed && report.differ.is_empty());
        assert_eq!(report.without_digest, nodes(&[2]));

        let report = evaluate(32, &voters, &answers(&[(1, Some(7)), (2, None), (3, None)]));
        assert!(!report.disputed, "a single digest cannot be disputed");
    }

    #[test]
    fn a_node_that_is_far_behind_does_not_hold_up_the_others() {
        let answer = |applied_index, newest_recorded_index| DigestAnswer {
            applied_index,
            newest_recorded_index,
            digest: None,
        };
        let by_node = |all: &[DigestAnswer]| {
            all.iter().enumerate().map(|(node, answer)| (NodeId(node as u64), *answer)).collect()
        };
        assert_eq!(common_index(&by_node(&[answer(70, 64), answer(70, 64), answer(70, 64)]), 3), 70);
        assert_eq!(common_index(&by_node(&[answer(70, 64), answer(71, 64), answer(9, 0)]), 3), 64);
        assert_eq!(common_index(&by_node(&[answer(70, 64), answer(90, 80), answer(85, 80)]), 3), 80);
    }

    #[test]
    fn recorded_digests_are_bounded_and_found_by_index() {
        let digests = Digests::default();
        for n in 1..=3000_u64 {
            digests.record(vec![(n * RECORD_EVERY, [n.to_le_bytes()[0]; 32])]);
        }
        assert_eq!(digests.lock().len(), RECORDED_MAX);
        assert_eq!(digests.newest_index(), 48_000);
        assert_eq!(digests.get(48_000), Some([3000_u64.to_le_bytes()[0]; 32]));
        assert_eq!((digests.get(16), digests.get(47_999)), (None, None));
    }
}
