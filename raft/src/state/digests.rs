//! Compares the states of the nodes by their digests, which are hashes over all rows (rule P24 in docs/protocol.md). Digests are
//! comparable only at the same log index, so each node remembers its digests at some recent indexes.
//!
//! The caller quarantines a node that differs from a majority of the voters. Such a node serves nothing until it has copied another
//! node's state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use model::NodeId;
use stratavore_model as model;
use stratavore_proto::raft as pb;

use crate::client::handle::Handle;
use crate::state::store::StateStore;

/// Every node records its digest at each index that is a multiple of this, so that nodes have an index in common.
const RECORD_EVERY: u64 = 16;

/// How many digests a node remembers. A node can be 16,384 entries behind the others and still be compared.
const RECORDED_MAX: usize = 1024;

/// A peer that takes longer counts as unresponsive this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type Digest = [u8; 32];

/// Whether nodes record their digest at this log index.
pub(crate) fn is_recorded(index: u64) -> bool {
    index.is_multiple_of(RECORD_EVERY)
}

/// The digests of the last recorded positions, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    recorded: Mutex<VecDeque<(u64, Digest)>>,
}

impl Digests {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(u64, Digest)>> {
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner)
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

    fn at(&self, index: u64) -> Option<Digest> {
        let recorded = self.lock();
        let at = recorded.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        recorded.get(at).map(|(_, digest)| *digest)
    }

    fn newest(&self) -> u64 {
        self.lock().back().map_or(0, |(index, _)| *index)
    }
}

/// A node's answer to a request for its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DigestProbe {
    /// The last log index that the node has applied.
    applied: u64,
    /// The newest index for which the node has recorded a digest.
    recorded: u64,
    /// The digest at the requested index, if the node has it.
    digest: Option<Digest>,
}

/// Answers a request for the digest at `index`. An `index` of 0 asks for no digest, only for the applied and recorded indexes.
pub(crate) fn probe(store: &StateStore, index: u64) -> DigestProbe {
    let (applied, current) = {
        let image = store.image();
        (crate::state::store::applied_index_of(&image), image.state.digest())
    };
    let digest = if index == applied { Some(current) } else { store.digests().at(index) };
    DigestProbe { applied, recorded: store.digests().newest(), digest: digest.filter(|_| index > 0) }
}

impl DigestProbe {
    pub(crate) fn to_pb(self) -> pb::DigestResponse {
        pb::DigestResponse {
            applied: self.applied,
            recorded: self.recorded,
            digest: self.digest.map(|digest| Bytes::copy_from_slice(&digest)),
        }
    }

    fn from_pb(response: &pb::DigestResponse) -> Self {
        let digest = response.digest.as_ref().and_then(|digest| Digest::try_from(digest.as_ref()).ok());
        Self { applied: response.applied, recorded: response.recorded, digest }
    }
}

/// The result of comparing the nodes' digests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DigestReport {
    /// The log index at which the states were compared; 0 if the nodes have none in common yet.
    pub index: u64,
    /// The digest of a majority of voters; none when no majority agrees.
    pub majority: Option<[u8; 32]>,
    /// Nodes with the majority's digest.
    pub agree: BTreeSet<NodeId>,
    /// Nodes whose digest differs from the majority's. Each must be quarantined.
    pub differ: BTreeSet<NodeId>,
    /// Nodes that did not answer, or have no digest for that index.
    pub without_digest: BTreeSet<NodeId>,
    /// Whether digests differ although no majority agrees. This only raises an alarm.
    pub disputed: bool,
}

/// Evaluates the answers at one index: only voters make a majority, but any node can differ from it.
fn evaluate(
    index: u64,
    voters: &BTreeSet<NodeId>,
    answers: &BTreeMap<NodeId, Option<Digest>>,
) -> DigestReport {
    let mut counts: BTreeMap<Digest, usize> = BTreeMap::new();
    let answered = || answers.iter().filter_map(|(node, digest)| Some((*node, (*digest)?)));
    for (_, digest) in answered().filter(|(node, _)| voters.contains(node)) {
        *counts.entry(digest).or_default() += 1;
    }
    let majority = counts.iter().find(|(_, count)| **count > voters.len() / 2).map(|(digest, _)| *digest);
    // The nodes whose digest equals the majority's if `same`, or else differs from it. There are none without a majority.
    let nodes_matching = |same: bool| {
        let wanted = majority;
        answered()
            .filter(move |(_, digest)| wanted.is_some_and(|wanted| (wanted == *digest) == same))
            .map(|(node, _)| node)
    };
    let distinct: BTreeSet<Digest> = answered().map(|(_, digest)| digest).collect();
    DigestReport {
        index,
        majority,
        agree: nodes_matching(true).collect(),
        differ: nodes_matching(false).collect(),
        without_digest: answers
            .iter()
            .filter(|(_, digest)| digest.is_none())
            .map(|(node, _)| *node)
            .collect(),
        disputed: majority.is_none() && distinct.len() > 1,
    }
}

/// Chooses the index to compare at: the applied index if it is the same on all nodes, otherwise the newest recorded index that a majority
/// of the members has reached.
fn common_index(probes: &BTreeMap<NodeId, DigestProbe>, members: usize) -> u64 {
    let mut applied = probes.values().map(|probe| probe.applied);
    let first = applied.next().unwrap_or(0);
    if applied.all(|other| other == first) {
        return first;
    }
    let mut recorded: Vec<u64> = probes.values().map(|probe| probe.recorded).collect();
    recorded.sort_unstable_by(|a, b| b.cmp(a));
    recorded.get(members / 2).copied().unwrap_or(0)
}

impl Handle {
    /// The digest of this node's state at `index`, if that is the current or a recorded position.
    #[must_use]
    pub fn digest_at(&self, index: u64) -> Option<[u8; 32]> {
        probe(&self.shared.state, index).digest
    }

    /// Compares this node's state with those of its peers. Any node may call this. If the node finds itself in `differ`, it must
    /// quarantine itself and call [`Self::rebuild_state_from`] with a node from `agree`.
    pub async fn compare_digests(&self) -> DigestReport {
        let membership = self.membership();
        let me = self.core().id();
        let voters: BTreeSet<NodeId> = membership.voters().collect();
        let peers: Vec<NodeId> =
            membership.members.iter().map(|member| member.node).filter(|node| *node != me).collect();
        // The first round, with index 0, asks how far each node is. The second asks for the digests at a common index.
        let mut probes: BTreeMap<NodeId, DigestProbe> = self.ask_digests(&peers, 0).await;
        probes.insert(me, probe(&self.shared.state, 0));
        let index = common_index(&probes, membership.members.len());
        let mut answers: BTreeMap<NodeId, Option<Digest>> = peers.iter().map(|peer| (*peer, None)).collect();
        if index > 0 {
            let found = self.ask_digests(&peers, index).await;
            answers.extend(found.into_iter().map(|(node, probe)| (node, probe.digest)));
            answers.insert(me, self.digest_at(index));
        }
        evaluate(index, &voters, &answers)
    }

    async fn ask_digests(&self, peers: &[NodeId], index: u64) -> BTreeMap<NodeId, DigestProbe> {
        let ask = |peer: NodeId| async move {
            let member = self.member(peer)?;
            let mut client = self.shared.forwarder.network().client(peer.0, &member.raft_address);
            let call = client.digest(pb::DigestRequest { index });
            let answer = tokio::time::timeout(REQUEST_TIMEOUT, call).await.ok()?.ok()?;
            Some((peer, DigestProbe::from_pb(answer.get_ref())))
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

        // Learners do not count toward a majority, and a voter that does not answer still counts toward the total.
        let report = evaluate(32, &voters, &answers(&[(1, Some(7)), (2, None), (3, Some(8)), (4, Some(7))]));
        assert_eq!(report.majority, None);
        assert!(report.disputed && report.differ.is_empty());
        assert_eq!(report.without_digest, nodes(&[2]));

        let report = evaluate(32, &voters, &answers(&[(1, Some(7)), (2, None), (3, None)]));
        assert!(!report.disputed, "one answer is no dispute");
    }

    #[test]
    fn a_node_that_is_far_behind_does_not_hold_up_the_others() {
        let at = |applied, recorded| DigestProbe { applied, recorded, digest: None };
        let probes =
            |all: &[DigestProbe]| all.iter().enumerate().map(|(n, l)| (NodeId(n as u64), *l)).collect();
        assert_eq!(common_index(&probes(&[at(70, 64), at(70, 64), at(70, 64)]), 3), 70);
        assert_eq!(common_index(&probes(&[at(70, 64), at(71, 64), at(9, 0)]), 3), 64);
        assert_eq!(common_index(&probes(&[at(70, 64), at(90, 80), at(85, 80)]), 3), 80);
    }

    #[test]
    fn recorded_digests_are_bounded_and_found_by_index() {
        let digests = Digests::default();
        for n in 1..=3000_u64 {
            digests.record(vec![(n * RECORD_EVERY, [n.to_le_bytes()[0]; 32])]);
        }
        assert_eq!(digests.lock().len(), RECORDED_MAX);
        assert_eq!(digests.newest(), 48_000);
        assert_eq!(digests.at(48_000), Some([3000_u64.to_le_bytes()[0]; 32]));
        assert_eq!((digests.at(16), digests.at(47_999)), (None, None));
    }
}
