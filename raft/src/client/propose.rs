//! Proposals, on any node: written locally when this node leads, forwarded to the leader otherwise.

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

/// How long a proposal may take before its outcome is called unknown.
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a proposal that is not written anywhere looks for a leader: two elections at the default timings.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between two checks for the leader; news of a leader ends it early. Short, because a planned hand-over takes only a few round
/// trips.
const LEADER_RETRY: Duration = Duration::from_millis(5);

/// How long to wait for the previous leader's answer once another node is known to lead. It may have been cut off from the others, and
/// callers can retry with the new leader under their request id.
const DEPOSED_TIMEOUT: Duration = Duration::from_secs(1);

/// The timestamp of an entry that its proposer created at `at`, on a node that stamps `stamp` while it leads. `pinned`: a leader loop
/// decided the entry for its term. Such a loop has used [`Handle::stamped`], and apply must not use an earlier time than the decision
/// did: the entry would be refused and decided again forever.
fn entry_time(at: Millis, pinned: bool, stamp: Option<Millis>) -> Millis {
    stamp.filter(|_| !pinned).unwrap_or(at)
}

/// P4: sets the effective time of `entry`, and of each part if it is a batch: the stamping node's time, except for decisions of a leader
/// loop. A part is created where its host is connected, and before cluster version 6 apply uses the part's own time.
pub fn stamp(entry: &mut Entry, stamp: Option<Millis>) {
    entry.at = entry_time(entry.at, entry.term.is_some(), stamp);
    if let Command::Batch(parts) = &mut entry.command {
        for part in parts {
            part.at = entry_time(part.at, part.term.is_some(), stamp);
        }
    }
}

/// Why a proposal was not answered by one leader.
enum Unanswered {
    /// Nothing was written: try another node, the named one if any.
    Elsewhere(Option<NodeId>),
    Final(ProposeError),
}

impl Handle {
    /// Replicates `entry` and returns its answer once it is committed and applied on this node. Works on every node: a non-leader
    /// forwards the entry to the leader, looks for a new leader for at most five seconds, and takes the answer from its own apply. An
    /// entry with a term is never forwarded (P7). Concurrent proposals share syncs. The time is the leader's (P4). Cancelling the future
    /// does not withdraw the proposal. Its events can be read once [`Self::applied`] has reached its index.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`], [`ProposeError::Refused`] and [`ProposeError::TooLarge`] mean that nothing
    /// was written; [`ProposeError::Unknown`] that it may have been.
    pub async fn propose(&self, mut entry: Entry) -> Result<Applied, ProposeError> {
        let started = Instant::now();
        // P4: if this node leads, its stamp counts; otherwise the leader replaces it. The leader's own loops have already used that
        // stamp.
        stamp(&mut entry, self.shared.core.stamp());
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

    async fn route(&self, entry: Entry, mut bytes: Bytes) -> Result<Applied, ProposeError> {
        let core = &self.shared.core;
        // A node that has just started may have stamped by a clock that it had not compared yet.
        let mut stamped_before = !core.now().me;
        let pinned = entry.term.is_some();
        let mut entry = Some(entry);
        let give_up = Instant::now() + LEADER_TIMEOUT;
        let mut hint = None;
        loop {
            let Some(leader) = self.leader_within(hint.take(), pinned, give_up).await else {
                return Err(self.nobody_leads());
            };
            let unanswered = if leader == core.id() {
                // Decoded again only after a failed attempt.
                let mut entry = match entry.take() {
                    Some(entry) => entry,
                    None => decode_entry(bytes.clone())
                        .map_err(|error| ProposeError::Refused(error.to_string()))?,
                };
                if std::mem::take(&mut stamped_before) {
                    stamp(&mut entry, core.stamp());
                    bytes = encode_entry(&entry);
                }
                match self.shared.batcher.write(entry, bytes.clone()).await {
                    Ok(applied) => return Ok(applied),
                    Err(ProposeError::NotLeader { leader }) if !pinned => Unanswered::Elsewhere(leader),
                    Err(error) => Unanswered::Final(error),
                }
            } else if pinned {
                Unanswered::Final(ProposeError::NotLeader { leader: Some(leader) })
            } else {
                match self.forward(leader, &bytes).await {
                    Ok(applied) => return Ok(applied),
                    Err(unanswered) => unanswered,
                }
            };
            match unanswered {
                Unanswered::Final(error) => return Err(error),
                Unanswered::Elsewhere(named) if Instant::now() >= give_up => {
                    return Err(ProposeError::NotLeader { leader: named.or_else(|| core.now().leader) });
                }
                Unanswered::Elsewhere(named) => {
                    hint = named.filter(|named| *named != leader);
                    self.leadership_moves(LEADER_RETRY).await;
                }
            }
        }
    }

    fn nobody_leads(&self) -> ProposeError {
        match self.fatal_reason() {
            Some(reason) => ProposeError::Stopped(reason),
            None => ProposeError::NotLeader { leader: None },
        }
    }

    /// The leader, as far as known; waits for one until `give_up`, unless the entry would be stale by then.
    pub(crate) async fn leader_within(
        &self,
        hint: Option<NodeId>,
        pinned: bool,
        give_up: Instant,
    ) -> Option<NodeId> {
        let core = &self.shared.core;
        if let Some(leader) = hint.or_else(|| core.now().leader) {
            return Some(leader);
        }
        if pinned {
            return None;
        }
        let mut leadership = core.leadership.clone();
        let known = leadership.wait_for(|now| now.leader.is_some());
        tokio::time::timeout_at(give_up.into(), known).await.ok()?.ok()?.leader
    }

    /// Waits for news of who leads, at most `pause`.
    pub(crate) async fn leadership_moves(&self, pause: Duration) {
        let mut leadership = self.shared.core.leadership.clone();
        leadership.mark_unchanged();
        // Both outcomes mean the same: check again. A closed channel must not cause a busy loop.
        if let Ok(Err(_)) = tokio::time::timeout(pause, leadership.changed()).await {
            tokio::time::sleep(pause).await;
        }
    }

    async fn forward(&self, leader: NodeId, bytes: &Bytes) -> Result<Applied, Unanswered> {
        let Some(member) = self.member(leader) else {
            return Err(Unanswered::Elsewhere(None));
        };
        let replies = self.shared.state.replies().watch();
        let asked = self.shared.forwarder.propose(leader, &member, bytes.clone());
        let answer = tokio::select! {
            answer = asked => answer,
            () = self.deposed(leader) => {
                ForwardResult::Unknown(format!("node {leader} did not answer before another took over"))
            }
        };
        match answer {
            ForwardResult::Applied { index, term } => match replies.of(index).await {
                Some(reply) => Ok(Applied { index, term, reply }),
                None => Err(Unanswered::Final(ProposeError::Unknown(format!(
                    "entry {index} reached this node by way of a snapshot"
                )))),
            },
            ForwardResult::NotLeader { leader } => Err(Unanswered::Elsewhere(leader)),
            ForwardResult::NotSent(reason) => {
                tracing::debug!(%leader, reason, "a proposal could not be sent");
                Err(Unanswered::Elsewhere(None))
            }
            ForwardResult::Refused(reason) => Err(Unanswered::Final(ProposeError::Refused(reason))),
            ForwardResult::Unknown(reason) | ForwardResult::Unavailable(reason) => {
                Err(Unanswered::Final(ProposeError::Unknown(reason)))
            }
            ForwardResult::Read { .. } => {
                Err(Unanswered::Final(ProposeError::Unknown("a proposal was answered as a read".into())))
            }
        }
    }

    /// Completes [`DEPOSED_TIMEOUT`] after a node other than `leader` is known to lead.
    async fn deposed(&self, leader: NodeId) {
        let mut leadership = self.shared.core.leadership.clone();
        let other = |now: &crate::Leadership| now.leader.is_some_and(|now| now != leader);
        if leadership.wait_for(other).await.is_err() {
            // The core has ended: the answer comes or the timeout does.
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(DEPOSED_TIMEOUT).await;
    }
}

pub(crate) fn applied_reply(id: &LogId, reply: Option<Reply>) -> Result<Applied, ProposeError> {
    let reply = reply.ok_or_else(|| ProposeError::Unknown("the entry was applied without a reply".into()))?;
    Ok(Applied { index: id.index(), term: id.committed_leader_id().term, reply })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p4_the_stamp_counts_for_every_part_but_for_what_a_loop_of_the_leader_decided() {
        let entry = |at, term| Entry {
            actor: model::Actor::System,
            request_id: None,
            at: Millis(at),
            term,
            command: Command::Batch(Vec::new()),
        };
        let mut whole = Entry {
            command: Command::Batch(vec![entry(900, None), entry(800, Some(3))]),
            ..entry(700, None)
        };
        stamp(&mut whole, None);
        assert_eq!(whole.at, Millis(700), "a node without a stamp leaves it as it is");
        stamp(&mut whole, Some(Millis(5)));
        let Command::Batch(parts) = &whole.command else { panic!("{whole:?}") };
        assert_eq!((whole.at, parts[0].at, parts[1].at), (Millis(5), Millis(5), Millis(800)));
    }
}
