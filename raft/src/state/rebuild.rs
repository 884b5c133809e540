//! Detects that this node's stored state is damaged, and replaces it with a copy from a peer (rule P24 in docs/internals/protocol.md).
//! The state is that of the Raft state machine, and is stored as rows in a database. It is damaged if the rows no longer match
//! their digest, the hash that was stored with them.

use std::time::Duration;

use model::NodeId;
use stratavore_model as model;
use stratavore_proto::raft as pb;

use crate::client::handle::Handle;
use crate::error::RebuildError;
use crate::state::snapshot_stream;

/// The time limit for a peer to create a snapshot and begin sending it.
const SNAPSHOT_START_TIMEOUT: Duration = Duration::from_secs(30);

/// The time limit for this node to apply the Raft log up to the index of the peer's snapshot. The node keeps receiving and
/// applying log entries during a rebuild, so it only has to wait.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

impl Handle {
    /// Describes the damage that has been found in this node's stored rows, if any. Damage is found at startup and by
    /// [`Self::scrub`]. A damaged node must serve nothing until it has rebuilt its state.
    #[must_use]
    pub fn state_damage(&self) -> Option<String> {
        self.shared.state.damage()
    }

    /// *Scrubs* the state: reads every stored row and recomputes the digest, which is slow. Returns a description of the
    /// damage, if any.
    pub async fn scrub(&self) -> Result<Option<String>, RebuildError> {
        let store = self.shared.state.clone();
        let scrubbing = tokio::task::spawn_blocking(move || {
            let damage = store.db().check_rows_on_disk()?;
            if let Some(description) = &damage {
                store.report_damage(description.clone());
            }
            Ok::<_, std::io::Error>(damage)
        });
        Ok(scrubbing.await.map_err(|error| RebuildError::Stopped(error.to_string()))??)
    }

    /// Replaces this node's state with a copy of the state of `peer`. The node keeps voting and replicating meanwhile.
    /// Subscribers of [`Self::subscribe_to_changes`] are told that the whole state was replaced (rule P16). Returns the index of the last
    /// log entry that the new state includes.
    ///
    /// # Errors
    /// See [`RebuildError`]. After an error nothing has been changed, and the caller can try another peer.
    pub async fn rebuild_state_from(&self, peer: NodeId) -> Result<u64, RebuildError> {
        let member = self
            .member(peer)
            .ok_or_else(|| RebuildError::Peer(format!("node {peer} is not a member of this cluster")))?;
        let peer_error =
            |error: &dyn std::fmt::Display| RebuildError::Peer(format!("node {peer} sent no state: {error}"));
        let mut client = self.shared.forwarder.network().client(peer.0, &member.raft_address);
        let snapshot_parts =
            tokio::time::timeout(SNAPSHOT_START_TIMEOUT, client.pull_snapshot(pb::PullSnapshotRequest {}))
                .await
                .map_err(|error| peer_error(&error))?
                .map_err(|status| peer_error(&status.message()))?
                .into_inner();
        let store = self.shared.state.clone();
        let received = snapshot_stream::receive(&store, snapshot_parts)
            .await
            .map_err(|status| peer_error(&status.message()))?;
        let snapshot_index = received.meta.last_log_id.map_or(0, |id| id.index());
        // A rebuild must not change which log entries count as applied. So first wait until this node has applied everything that
        // the snapshot includes. `store.rebuild` then loads the snapshot, and replays any later entries from this node's log.
        let mut applied = self.subscribe_to_applied_index();
        let caught_up = applied.wait_for(|applied| *applied >= snapshot_index);
        match tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return Err(RebuildError::Stopped("the state machine is shutting down".into())),
            Err(_) => return Err(RebuildError::Behind { at: snapshot_index }),
        }
        let log = self.shared.log.clone();
        let rebuilding =
            tokio::task::spawn_blocking(move || store.rebuild(&log, &received.meta, &received.snapshot));
        let index = rebuilding.await.map_err(|error| RebuildError::Stopped(error.to_string()))??;
        tracing::info!(index, %peer, "the state was rebuilt from a peer");
        Ok(index)
    }
}
