//! Writes two proposals to the Raft log with one append and one disk sync. The second proposal is speculative: the caller
//! computed it from a guess at the result of the first. If the guess was wrong, the state machine refuses the second. The leader
//! uses such a pair to create a runner and assign it to a host in one step.

use std::sync::Arc;
use std::time::Instant;

use futures::TryStreamExt;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::raft::WriteOption;
use stratavore_model::Entry;

use crate::client::handle::{Applied, ENTRY_BYTES_MAX, Handle};
use crate::client::propose::{PROPOSE_TIMEOUT, to_applied};
use crate::error::ProposeError;
use crate::record::encode_entry;
use crate::types::{Command, TypeConfig};

impl Handle {
    /// Proposes `first` like [`Self::propose`], and `second` directly after it in the same append. The second result is `None`
    /// if only `first` was proposed or the outcome of `second` is unknown.
    ///
    /// The caller must cope with `second` not being applied. `second` is a decision that this node made as the leader, so it is
    /// never forwarded to another leader or retried (rule P7 in docs/internals/protocol.md).
    ///
    /// # Errors
    /// The same as [`Self::propose`]. An error refers to `first` only.
    pub async fn propose_speculative(
        &self,
        mut first: Entry,
        mut second: Entry,
    ) -> Result<(Applied, Option<Applied>), ProposeError> {
        let started = Instant::now();
        // Both entries get the same timestamp (`at`), because they were decided together. The timestamp comes from the leader's
        // clock (rule P4). If no clock has been set with `set_leader_clock`, `first` keeps the timestamp that the caller gave it.
        first.at = self.leader_time_or(first.at);
        second.at = first.at;
        let commands = [to_command(&first), to_command(&second)];
        if commands.iter().any(|command| command.bytes.len() > ENTRY_BYTES_MAX) {
            return self.propose(first).await.map(|applied| (applied, None));
        }
        // The permit limits the number of proposals in flight.
        let permit = self.acquire_permit().await?;
        let outcome = tokio::time::timeout(PROPOSE_TIMEOUT, self.write_pair(commands)).await;
        drop(permit);
        let results = outcome.unwrap_or_else(|_| {
            Err(ProposeError::Unknown(format!("no commit within {} s", PROPOSE_TIMEOUT.as_secs())))
        })?;
        match results {
            Some(results) => {
                self.shared.counters.commit_latency.observe(started.elapsed());
                Ok(results)
            }
            // Nothing was written. `propose` can forward `first` to the leader, or wait until there is one.
            None => self.propose(first).await.map(|applied| (applied, None)),
        }
    }

    /// Appends both commands and waits for their results. Returns `Ok(None)` if nothing was written because this node is not the
    /// leader, or is not yet ready to act as the leader.
    async fn write_pair(
        &self,
        commands: [Command; 2],
    ) -> Result<Option<(Applied, Option<Applied>)>, ProposeError> {
        let to_stopped_error =
            |fatal: Fatal<TypeConfig>| ProposeError::Stopped(self.core().stop_reason(&fatal));
        let mut responses = self
            .raft()
            .client_write_many(commands, WriteOption::default())
            .await
            .map_err(to_stopped_error)?;
        let first = match responses.try_next().await.map_err(to_stopped_error)? {
            Some(Ok(written)) => to_applied(&written.log_id, written.response.reply)?,
            Some(Err(ClientWriteError::ForwardToLeader(_))) => return Ok(None),
            Some(Err(error)) => return Err(ProposeError::Unknown(error.to_string())),
            None => return Err(ProposeError::Unknown("Raft gave no response to the write".into())),
        };
        // Entries of one append are applied together, so the second response is already available.
        let second = match responses.try_next().await {
            Ok(Some(Ok(written))) => to_applied(&written.log_id, written.response.reply).ok(),
            _ => None,
        };
        Ok(Some((first, second)))
    }
}

fn to_command(entry: &Entry) -> Command {
    Command { bytes: encode_entry(entry), decoded: Some(Arc::new(entry.clone())) }
}
