//! Implements `stratavore cluster snapshot FILE`. The node that receives the call writes a backup and streams it to the caller.
//! A backup contains the private key of the cluster's CA, so the node keeps no copy.

use std::path::PathBuf;

use bytes::BytesMut;
use stratavore_model::Actor;
use stratavore_proto::v1::{SaveSnapshotRequest, SaveSnapshotResponse};
use stratavore_raft::Handle;
use stratavore_store::backup::Export;
use tokio::fs::File;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::caller::{Administer, Authorized};
use crate::api::{Api, ResponseStream, STREAM_QUEUE_CAPACITY};
use crate::backups::reserve::{KEY_PROPAGATION_TIME, reserve_node};
use crate::data_dir::saved_ports;
use crate::error::ApiError;
use crate::sessions::Sessions;
use crate::tasks::TaskKind;

/// The size of each streamed message: far below any client's limit, and large enough that few messages are needed.
const CHUNK_BYTES: usize = 256 * 1024;

type StreamItem = Result<SaveSnapshotResponse, ApiError>;

impl Api {
    /// Starts a backup, and returns the stream that carries it. The last message gives the backup's size and Raft log index.
    pub(super) fn start_backup(
        &self,
        caller: &Authorized<Administer>,
        request: SaveSnapshotRequest,
    ) -> ResponseStream<SaveSnapshotResponse> {
        let (sender, receiver) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        let (raft, actor) = (self.raft.clone(), caller.actor().clone());
        // The name is random so that concurrent backups do not collide. The file is unlinked as soon as it is open for reading.
        let path = self.data_dir.join(format!("backup-{}", uuid::Uuid::new_v4().simple()));
        let sessions = request.with_sessions.then(|| self.sessions.clone());
        self.tasks.spawn_stream(TaskKind::Subscription, sender.clone(), super::shutting_down(), async move {
            if let Err(error) = Box::pin(send_backup(&raft, sessions, actor, path, &sender)).await {
                // Sending fails if the client has disconnected, which is harmless.
                sender.send(Err(error)).await.ok();
            }
        });
        ReceiverStream::new(receiver)
    }
}

/// Writes a backup to `path`, which is in the data directory, and streams it to `sender`.
async fn send_backup(
    raft: &Handle,
    sessions: Option<Sessions>,
    actor: Actor,
    path: PathBuf,
    sender: &mpsc::Sender<StreamItem>,
) -> Result<(), ApiError> {
    let to_api_error = |error: std::io::Error| ApiError::Backup(error.to_string());
    let metrics_port = path.parent().and_then(saved_ports).map(|ports| ports.metrics);
    let reserved = reserve_node(raft, actor, metrics_port).await?;
    let key_propagation_timer = tokio::time::sleep(KEY_PROPAGATION_TIME);
    let temporary_file = TemporaryFile(path);
    let header = raft.snapshot_to_file(&temporary_file.0, Some(reserved)).await;
    let header = header.map_err(|error| ApiError::Backup(error.to_string()))?;
    let mut file = File::open(&temporary_file.0).await.map_err(to_api_error)?;
    drop(temporary_file);
    let mut total_bytes = 0;
    loop {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        if file.read_buf(&mut chunk).await.map_err(to_api_error)? == 0 {
            break;
        }
        total_bytes += chunk.len() as u64;
        let data = SaveSnapshotResponse { data: chunk.freeze(), ..Default::default() };
        if sender.send(Ok(data)).await.is_err() {
            return Ok(());
        }
    }
    let mut notes = Vec::new();
    let mut has_gaps = false;
    if let Some(sessions) = &sessions {
        let failed = |error| {
            ApiError::Backup(format!("the sessions cannot be read (--state-only leaves them out): {error}"))
        };
        let mut export = Export::begin(&sessions.store).await.map_err(failed)?;
        while let Some(bytes) = export.next_bytes().await.map_err(failed)? {
            total_bytes += bytes.len() as u64;
            if sender
                .send(Ok(SaveSnapshotResponse { data: bytes.into(), ..Default::default() }))
                .await
                .is_err()
            {
                return Ok(());
            }
        }
        has_gaps = !export.unreadable.is_empty();
        notes.extend(crate::backups::describe_unreadable(&export));
        if sessions.config.archive().is_some() {
            notes.push("what the archive has of the sessions is not in this file, so a restore needs the same sessions.archive".into());
        }
    }
    let last_message = SaveSnapshotResponse {
        has_sessions: sessions.is_some(),
        has_gaps,
        notes,
        bytes: total_bytes,
        applied_index: header.index,
        // A number that rises each time the cluster is restored from a backup or recovered by force.
        incarnation: header.incarnation,
        cluster_id: header.cluster_id.to_string(),
        ..Default::default()
    };
    key_propagation_timer.await;
    // Sending fails if the client has disconnected, which is harmless.
    sender.send(Ok(last_message)).await.ok();
    Ok(())
}

/// A file that is unlinked on drop, even if the backup was not finished.
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The error is ignored, because the file might never have been created.
        std::fs::remove_file(&self.0).ok();
    }
}
