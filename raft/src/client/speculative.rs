//! Writes two proposals with one append and one disk sync. The second is speculative: the caller computed it from a guess at the result
//! of the first. If the guess was wrong, the state machine refuses the second. The leader uses this to launch a runner and assign it to
//! a host in one step.

use std::sync::Arc;
use std::time::Instant;

use futures::TryStreamExt;
use openraft::errors::{ClientWriteError, Fatal};
use stratavore_model::Entry;

use crate::client::handle::{Applied, ENTRY_BYTES_MAX, Handle};
use crate::client::propose::{PROPOSE_TIMEOUT, applied_reply};
use crate::error::ProposeError;
use crate::record::encode_entry;
use crate::types::{Command, TypeConfig};

impl Handle {
    /// Proposes `first` like [`Self::propose`], and `second` directly after it in the same append. The second result is `None` if only
    /// `first` was proposed or the outcome of `second` is unknown. The caller must be able to do without `second`: it is the decision of
    /// this leader, so it is never forwarded or retried (rule P7 in docs/protocol.md).
    ///
    /// # Errors
    /// The same as [`Self::propose`]. An error refers to `first` only.
    pub async fn propose_speculative(
        &self,
        mut first: Entry,
        mut second: Entry,
    ) -> Result<(Applied, Option<Applied>), ProposeError> {
        let started = Instant::now();
        // Both entries get the same timestamp from the leader's clock (rule P4), because they were decided together.
        first.at = self.leader_time_or(first.at);
        second.at = first.at;
        let commands = [encode(&first), encode(&second)];
        if commands.iter().any(|command| command.bytes.len() > ENTRY_BYTES_MAX) {
            return self.propose(first).await.map(|applied| (applied, None));
        }
        // The number of proposals in flight is limited.
        let permit = self.permit().await?;
        let outcome = tokio::time::timeout(PROPOSE_TIMEOUT, self.write_pair(commands)).await;
        drop(permit);
        let answers = outcome.unwrap_or_else(|_| {
            Err(ProposeError::Unknown(format!("no commit within {} s", PROPOSE_TIMEOUT.as_secs())))
        })?;
        match answers {
            Some(answers) => {
                self.shared.counters.commit.observe(started.elapsed());
                Ok(answers)
            }
            // Nothing was written, because this node is not the leader or not ready yet.
            None => self.propose(first).await.map(|applied| (applied, None)),
        }
    }

    /// Appends both commands and waits for their results. Returns `Ok(None)` if nothing was written because this node does not lead.
    async fn write_pair(
        &self,
        commands: [Command; 2],
    ) -> Result<Option<(Applied, Option<Applied>)>, ProposeError> {
        let stopped = |fatal: Fatal<TypeConfig>| ProposeError::Stopped(self.core().stop_reason(&fatal));
        let mut answers = self.raft().client_write_many(commands).await.map_err(stopped)?;
        let first = match answers.try_next().await.map_err(stopped)? {
            Some(Ok(answer)) => applied_reply(&answer.log_id, answer.response.reply)?,
            Some(Err(ClientWriteError::ForwardToLeader(_))) => return Ok(None),
            Some(Err(error)) => return Err(ProposeError::Unknown(error.to_string())),
            None => return Err(ProposeError::Unknown("the core gave no answer".into())),
        };
        // Entries of one append are applied together, so the second reply is already available.
        let second = match answers.try_next().await {
            Ok(Some(Ok(answer))) => applied_reply(&answer.log_id, answer.response.reply).ok(),
            _ => None,
        };
        Ok(Some((first, second)))
    }
}

fn encode(entry: &Entry) -> Command {
    Command { bytes: encode_entry(entry), decoded: Some(Arc::new(entry.clone())) }
}
