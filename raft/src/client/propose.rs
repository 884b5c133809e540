//! Proposes Raft log entries from any node. The leader writes a proposal to its log, and other nodes forward it to the leader.
//!
//! An entry with `term` set is *term-bound*: one of the leader's background tasks created it, and it is valid only in that Raft
//! term. Such an entry is never forwarded (rule P7 in docs/internals/protocol.md). Every other entry gets its timestamp from the leader's
//! clock (rule P4).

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

/// Pause between two attempts to reach the leader. The pause is short because a planned leadership transfer takes only a few
/// round trips. If the leader changes, the next attempt starts at once.
const LEADER_RETRY_PAUSE: Duration = Duration::from_millis(5);

/// How long to wait for the previous leader's answer once another node is known to lead. The wait is short because the previous
/// leader might be unreachable. Giving up is safe: a caller that retries with the same request id cannot make the entry take
/// effect twice.
const DEPOSED_TIMEOUT: Duration = Duration::from_secs(1);

/// Chooses an entry's timestamp. This is normally `leader_time`, the time on the leader's clock. A node supplies that clock with
/// [`Handle::set_leader_clock`]. Until then, `leader_time` is `None`, and the entry keeps `proposer_time`, the timestamp with
/// which it was created.
///
/// A term-bound entry always keeps `proposer_time`, because the background task based its decision on that time. If `leader_time`
/// were earlier, the state machine might refuse the entry as premature, and the task would propose it again and again.
fn entry_time(proposer_time: Millis, term_bound: bool, leader_time: Option<Millis>) -> Millis {
    leader_time.filter(|_| !term_bound).unwrap_or(proposer_time)
}

/// Sets the timestamp of `entry` to `leader_time`, unless the entry is term-bound.
///
/// The entries inside a batch (its *parts*) are stamped too, since their timestamps might come from another node's clock. The
/// state machine uses the batch's timestamp.
pub fn set_entry_timestamp(entry: &mut Entry, leader_time: Option<Millis>) {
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
    /// This works on every node. A node that is not the leader forwards the entry, unless the entry is term-bound. The reply
    /// always comes from this node's own state machine. The search for a leader lasts at most five seconds. Concurrent proposals
    /// share disk syncs. Cancelling the future does not withdraw the proposal. The events that the entry causes can be read once
    /// [`Self::subscribe_to_applied_index`] has reached the entry's index.
    ///
    /// # Errors
    /// After [`ProposeError::NotLeader`], [`ProposeError::Refused`] and [`ProposeError::TooLarge`], nothing was written. After
    /// [`ProposeError::Unknown`], the entry might have been written.
    pub async fn propose(&self, mut entry: Entry) -> Result<Applied, ProposeError> {
        let started = Instant::now();
        // This timestamp is final if this node leads. Otherwise the leader replaces it.
        set_entry_timestamp(&mut entry, self.shared.core.clock_time());
        let bytes = encode_entry(&entry);
        if bytes.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: bytes.len(), max: ENTRY_BYTES_MAX });
        }
        let _permit = self.acquire_permit().await?;
        let outcome = tokio::time::timeout(PROPOSE_TIMEOUT, self.deliver_to_leader(entry, bytes)).await;
        let applied = outcome.unwrap_or_else(|_| {
            Err(ProposeError::Unknown(format!("no commit within {} s", PROPOSE_TIMEOUT.as_secs())))
        })?;
        self.shared.counters.commit_latency.observe(started.elapsed());
        Ok(applied)
    }

    /// Waits for a permit of the semaphore that limits the number of proposals in flight.
    pub(crate) async fn acquire_permit(&self) -> Result<SemaphorePermit<'_>, ProposeError> {
        self.shared
            .proposal_permits
            .acquire()
            .await
            .map_err(|_| ProposeError::Stopped("shutting down".into()))
    }

    /// Gets the entry into the log of the leader, which might be this node, and retries if the leader changes. `bytes` is the
    /// encoded entry.
    async fn deliver_to_leader(&self, entry: Entry, mut bytes: Bytes) -> Result<Applied, ProposeError> {
        let core = &self.shared.core;
        // If this node is not the leader, the timestamp from `propose` might be wrong: a node that has just started has not yet
        // checked its clock against the other nodes' clocks. The leader replaces the timestamp of a forwarded entry. But if this
        // node becomes leader while the proposal waits, the entry is not forwarded, so this node must stamp it again itself.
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
                    set_entry_timestamp(&mut entry, core.clock_time());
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
                    self.wait_for_leader_change(LEADER_RETRY_PAUSE).await;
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

    /// Returns `hint` or the known leader. If there is neither, waits for a leader until `deadline`. With `term_bound`, returns
    /// `None` instead of waiting: the next leader will have a new term, in which the entry is invalid.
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
        // If the channel is closed, `changed()` fails at once. Sleep in that case, so that the caller does not spin.
        if let Ok(Err(_)) = tokio::time::timeout(pause, leadership.changed()).await {
            tokio::time::sleep(pause).await;
        }
    }

    /// Sends the encoded entry to `leader`, and waits until this node has applied it too.
    async fn forward(&self, leader: NodeId, bytes: &Bytes) -> Result<Applied, AttemptError> {
        let Some(member) = self.member(leader) else {
            return Err(AttemptError::TryAnotherNode(None));
        };
        // The leader answers only with the entry's log position. The reply comes from this node's own state machine, which keeps
        // replies only while a watcher exists. So the watcher must be created before the entry is sent.
        let reply_watcher = self.shared.state.replies().watch();
        let request =
            self.shared.forwarder.propose(leader, &member, bytes.clone(), reply_watcher.last_applied());
        let answer = tokio::select! {
            answer = request => answer,
            () = self.wait_until_deposed(leader) => {
                ForwardResult::Unknown(format!("node {leader} did not answer before another node became leader"))
            }
        };
        match answer {
            ForwardResult::Applied { index, term } => match reply_watcher.reply_at(index).await {
                Some(reply) => Ok(Applied { index, term, reply }),
                None => Err(AttemptError::Final(ProposeError::Unknown(format!(
                    "entry {index} reached this node inside a snapshot, so its reply is not available here"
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
            // `ForwardResult` is also the answer to a forwarded read, and this variant is only for reads.
            ForwardResult::ReadConfirmed { .. } => {
                Err(AttemptError::Final(ProposeError::Unknown("a proposal was answered as a read".into())))
            }
        }
    }

    /// Waits until a node other than `leader` is known to lead, and then sleeps for [`DEPOSED_TIMEOUT`].
    async fn wait_until_deposed(&self, leader: NodeId) {
        let mut leadership = self.shared.core.leadership.clone();
        let another_leads = |current: &crate::Leadership| current.leader.is_some_and(|node| node != leader);
        if leadership.wait_for(another_leads).await.is_err() {
            // openraft has stopped and reports no more leaders, so wait forever. `forward` still ends when the leader answers or
            // the proposal times out.
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(DEPOSED_TIMEOUT).await;
    }
}

/// Combines the log position of an applied entry with its reply.
pub(crate) fn to_applied(id: &LogId, reply: Option<Reply>) -> Result<Applied, ProposeError> {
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
        set_entry_timestamp(&mut batch, None);
        assert_eq!(batch.at, Millis(700), "without a leader time, the timestamp stays unchanged");
        set_entry_timestamp(&mut batch, Some(Millis(5)));
        let Command::Batch(parts) = &batch.command else { panic!("{batch:?}") };
        assert_eq!((batch.at, parts[0].at, parts[1].at), (Millis(5), Millis(5), Millis(800)));
    }
}
