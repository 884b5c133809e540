//! Proposals on any node. The leader writes them to its log, and other nodes forward them to the leader.
//!
//! An entry with `term` set is *term-bound*: one of the leader's background tasks decided it, and it is valid only in that Raft term.
//! Such an entry is never forwarded (rule P7 in docs/protocol.md). Every other entry gets its timestamp from the leader's clock (rule
//! P4).

use std::time::{Duration, Instant};

use bytes::Bytes;
use model::{Command, Entry, Millis, NodeId, Reply};
use stratavore_model as model;
use tokio::sync::SemaphorePermit;

use crate::client::forward::ForwardResult;
use crate::client::handle::{Applied, ENTRY_BYTES_MAX, Handle};
use crate::error::ProposeError;
use crate::record::{decode_entry, encode_entry};
use crate::types::LogId;

/// How long to wait for a commit before reporting that the outcome is unknown.
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to look for a leader that accepts a proposal: the time of two elections at the default timings.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between two attempts to reach the leader. A change of leader ends the pause early. It is short because a planned leadership
/// transfer takes only a few round trips.
const LEADER_RETRY: Duration = Duration::from_millis(5);

/// How long to wait for the previous leader's answer once another node is known to lead. The previous leader may be cut off, and callers
/// can safely retry with the same request id.
const DEPOSED_TIMEOUT: Duration = Duration::from_secs(1);

/// The timestamp for an entry: `leader_time` if there is one, otherwise `proposer_time`. A term-bound entry keeps `proposer_time`, which
/// is the leader's time at the decision. If the entry were applied with an earlier time, it could be refused and decided again forever.
fn entry_time(proposer_time: Millis, term_bound: bool, leader_time: Option<Millis>) -> Millis {
    leader_time.filter(|_| !term_bound).unwrap_or(proposer_time)
}

/// Sets the timestamp of `entry` to `leader_time`, unless the entry is term-bound. The parts of a batch are stamped too,
/// because another node may have created them, and below cluster version 6 each part is applied with its own timestamp.
pub fn stamp(entry: &mut Entry, leader_time: Option<Millis>) {
    entry.at = entry_time(entry.at, entry.term.is_some(), leader_time);
    if let Command::Batch(parts) = &mut entry.command {
        for part in parts {
            part.at = entry_time(part.at, part.term.is_some(), leader_time);
        }
    }
}

/// Why one attempt to write a proposal failed.
enum AttemptError {
    /// Nothing was written, so the proposal can be retried. Holds the leader that the refusing node named, if any.
    TryAnotherNode(Option<NodeId>),
    Final(ProposeError),
}

impl Handle {
    /// Replicates `entry`, and returns its reply once it is committed and applied on this node.
    ///
    /// This works on every node. A node that is not the leader forwards the entry, unless it is term-bound, and takes the reply from
    /// applying the entry itself. The search for a leader lasts at most five seconds. Concurrent proposals share disk syncs. Cancelling
    /// the future does not withdraw the proposal. The entry's events can be read once [`Self::applied`] has reached its index.
    ///
    /// # Errors
    /// After [`ProposeError::NotLeader`], [`ProposeError::Refused`] and [`ProposeError::TooLarge`], nothing was written. After
    /// [`ProposeError::Unknown`], the entry may have been written.
    pub async fn propose(&self, mut entry: Entry) -> Result<Applied, ProposeError> {
        let started = Instant::now();
        // This timestamp is final if this node leads. Otherwise the leader replaces it.
        stamp(&mut entry, self.shared.core.clock_time());
        let bytes = encode_entry(&entry);
        if bytes.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: bytes.len(), max: ENTRY_BYTES_MAX });
        }
        let _permit = self.permit().await?;
        let outcome = tokio::time::timeout(PROPOSE_TIMEOUT, self.route(entry, bytes)).await;
        let applied = outcome.unwrap_or_else(|_| {
            Err(ProposeError::Unknown(format!("no commit within {} s", PROPOSE_TIMEOUT.as_secs())))
        })?;
        self.shared.counters.commit.observe(started.elapsed());
        Ok(applied)
    }

    /// A permit for one proposal in flight.
    pub(crate) async fn permit(&self) -> Result<SemaphorePermit<'_>, ProposeError> {
        self.shared.in_flight.acquire().await.map_err(|_| ProposeError::Stopped("shutting down".into()))
    }

    /// Gets the entry into the log of the leader, which may be this node, and retries if the leader changes. `bytes` is its encoding.
    async fn route(&self, entry: Entry, mut bytes: Bytes) -> Result<Applied, ProposeError> {
        let core = &self.shared.core;
        // If this node becomes leader while the proposal waits, it must stamp the entry again: just after its start, it may not yet have
        // compared its clock with those of the other nodes.
        let mut needs_new_stamp = !core.current_leadership().is_leader;
        let term_bound = entry.term.is_some();
        let mut entry = Some(entry);
        let deadline = Instant::now() + LEADER_TIMEOUT;
        // The leader that the last refusing node named.
        let mut hint = None;
        loop {
            let Some(leader) = self.wait_for_leader(hint.take(), term_bound, deadline).await else {
                return Err(self.no_leader_error());
            };
            let failure = if leader == core.id() {
                // A failed attempt has consumed the entry, so a retry decodes it from the bytes.
                let mut entry = match entry.take() {
                    Some(entry) => entry,
                    None => decode_entry(bytes.clone())
                        .map_err(|error| ProposeError::Refused(error.to_string()))?,
                };
                if std::mem::take(&mut needs_new_stamp) {
                    stamp(&mut entry, core.clock_time());
                    bytes = encode_entry(&entry);
                }
                match self.shared.batcher.write(entry, bytes.clone()).await {
                    Ok(applied) => return Ok(applied),
                    Err(ProposeError::NotLeader { leader }) if !term_bound => {
                        AttemptError::TryAnotherNode(leader)
                    }
                    Err(error) => AttemptError::Final(error),
                }
            } else if term_bound {
                AttemptError::Final(ProposeError::NotLeader { leader: Some(leader) })
            } else {
                match self.forward(leader, &bytes).await {
                    Ok(applied) => return Ok(applied),
                    Err(failure) => failure,
                }
            };
            match failure {
                AttemptError::Final(error) => return Err(error),
                AttemptError::TryAnotherNode(named_leader) if Instant::now() >= deadline => {
                    return Err(ProposeError::NotLeader {
                        leader: named_leader.or_else(|| core.current_leadership().leader),
                    });
                }
                AttemptError::TryAnotherNode(named_leader) => {
                    hint = named_leader.filter(|named_leader| *named_leader != leader);
                    self.wait_for_leader_change(LEADER_RETRY).await;
                }
            }
        }
    }

    fn no_leader_error(&self) -> ProposeError {
        match self.fatal_reason() {
            Some(reason) => ProposeError::Stopped(reason),
            None => ProposeError::NotLeader { leader: None },
        }
    }

    /// Returns `hint` or the known leader. If there is neither, waits for a leader until `deadline`. A term-bound entry does not wait,
    /// because a new leader has a new term.
    pub(crate) async fn wait_for_leader(
        &self,
        hint: Option<NodeId>,
        term_bound: bool,
        deadline: Instant,
    ) -> Option<NodeId> {
        let core = &self.shared.core;
        if let Some(leader) = hint.or_else(|| core.current_leadership().leader) {
            return Some(leader);
        }
        if term_bound {
            return None;
        }
        let mut leadership = core.leadership.clone();
        let leader_known = leadership.wait_for(|current| current.leader.is_some());
        tokio::time::timeout_at(deadline.into(), leader_known).await.ok()?.ok()?.leader
    }

    /// Waits until the leader or the term changes, for at most `pause`.
    pub(crate) async fn wait_for_leader_change(&self, pause: Duration) {
        let mut leadership = self.shared.core.leadership.clone();
        leadership.mark_unchanged();
        // A closed channel returns at once, so sleep to keep the caller from spinning.
        if let Ok(Err(_)) = tokio::time::timeout(pause, leadership.changed()).await {
            tokio::time::sleep(pause).await;
        }
    }

    /// Sends the encoded entry to `leader`, and waits until this node has applied it too.
    async fn forward(&self, leader: NodeId, bytes: &Bytes) -> Result<Applied, AttemptError> {
        let Some(member) = self.member(leader) else {
            return Err(AttemptError::TryAnotherNode(None));
        };
        // The leader answers only with the entry's position. The reply comes from this node's own state machine.
        let replies = self.shared.state.replies().watch();
        let request = self.shared.forwarder.propose(leader, &member, bytes.clone());
        let answer = tokio::select! {
            answer = request => answer,
            () = self.wait_until_deposed(leader) => {
                ForwardResult::Unknown(format!("node {leader} did not answer before another took over"))
            }
        };
        match answer {
            ForwardResult::Applied { index, term } => match replies.reply_at(index).await {
                Some(reply) => Ok(Applied { index, term, reply }),
                None => Err(AttemptError::Final(ProposeError::Unknown(format!(
                    "entry {index} reached this node by way of a snapshot"
                )))),
            },
            ForwardResult::NotLeader { leader } => Err(AttemptError::TryAnotherNode(leader)),
            ForwardResult::NotSent(reason) => {
                tracing::debug!(%leader, reason, "a proposal could not be sent");
                Err(AttemptError::TryAnotherNode(None))
            }
            ForwardResult::Refused(reason) => Err(AttemptError::Final(ProposeError::Refused(reason))),
            ForwardResult::Unknown(reason) | ForwardResult::Unavailable(reason) => {
                Err(AttemptError::Final(ProposeError::Unknown(reason)))
            }
            ForwardResult::Read { .. } => {
                Err(AttemptError::Final(ProposeError::Unknown("a proposal was answered as a read".into())))
            }
        }
    }

    /// Completes [`DEPOSED_TIMEOUT`] after a node other than `leader` is known to lead.
    async fn wait_until_deposed(&self, leader: NodeId) {
        let mut leadership = self.shared.core.leadership.clone();
        let another_leads = |current: &crate::Leadership| current.leader.is_some_and(|node| node != leader);
        if leadership.wait_for(another_leads).await.is_err() {
            // openraft has stopped. The caller's wait ends with the answer or with its own timeout.
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(DEPOSED_TIMEOUT).await;
    }
}

/// Combines the log position of an applied entry with its reply.
pub(crate) fn applied_reply(id: &LogId, reply: Option<Reply>) -> Result<Applied, ProposeError> {
    let reply = reply.ok_or_else(|| ProposeError::Unknown("the entry was applied without a reply".into()))?;
    Ok(Applied { index: id.index(), term: id.committed_leader_id().term, reply })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p4_every_part_of_a_batch_is_stamped_unless_it_is_term_bound() {
        let entry = |at, term| Entry {
            actor: model::Actor::System,
            request_id: None,
            at: Millis(at),
            term,
            command: Command::Batch(Vec::new()),
        };
        let mut batch = Entry {
            command: Command::Batch(vec![entry(900, None), entry(800, Some(3))]),
            ..entry(700, None)
        };
        stamp(&mut batch, None);
        assert_eq!(batch.at, Millis(700), "a node without a stamp leaves it as it is");
        stamp(&mut batch, Some(Millis(5)));
        let Command::Batch(parts) = &batch.command else { panic!("{batch:?}") };
        assert_eq!((batch.at, parts[0].at, parts[1].at), (Millis(5), Millis(5), Millis(800)));
    }
}
