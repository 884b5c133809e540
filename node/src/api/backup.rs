//! Implements `stratavore cluster snapshot FILE`. The node that receives the call writes a backup and streams it to the caller. A backup
//! contains the private key of the cluster's CA, so the node keeps no copy.

use std::path::PathBuf;
use std::time::Duration;

use bytes::BytesMut;
use stratavore_certs::KeyPair;
use stratavore_model::command::ReserveNode;
use stratavore_model::{Actor, Code, Command, Entry, Reply, SecretBytes};
use stratavore_proto::v1::SaveSnapshotResponse;
use stratavore_raft::{Handle, ReservedNode};
use tokio::fs::File;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::caller::{Administer, Authorized};
use crate::api::error::ApiError;
use crate::api::{Api, ResponseStream, STREAM_QUEUE};
use crate::convert::id;
use crate::server::tasks::TaskKind;

/// The size of each streamed message: far below any client's limit, and large enough that few messages are needed.
const CHUNK_BYTES: usize = 256 * 1024;

/// The time in which a newly committed key reaches all agents and is stored by them. The backup is not reported as complete before that,
/// since the whole cluster could be lost right afterwards.
const KEY_PROPAGATION_TIME: Duration = Duration::from_secs(1);

type Item = Result<SaveSnapshotResponse, ApiError>;

impl Api {
    /// Starts a backup. The last message of the stream has its size and Raft index.
    pub(super) fn backup(&self, who: &Authorized<Administer>) -> ResponseStream<SaveSnapshotResponse> {
        let (out, stream) = mpsc::channel(STREAM_QUEUE);
        let (raft, stop, actor) = (self.raft.clone(), self.tasks.token().clone(), who.actor().clone());
        // The name is random so that concurrent backups do not collide. The file is unlinked as soon as it is open for reading.
        let path = self.data_dir.join(format!("backup-{}", uuid::Uuid::new_v4().simple()));
        self.tasks.spawn_infallible(TaskKind::Subscription, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = out.closed() => {}
                sent = send(&raft, actor, path, &out) => if let Err(error) = sent {
                    // The client may have disconnected.
                    out.send(Err(error)).await.ok();
                }
            }
        });
        ReceiverStream::new(stream)
    }
}

/// Generates and registers a key for the node that a restore of this backup will create, so that agents already trust that node (rule P18
/// in docs/protocol.md). Returns `None` while the cluster version is too old for this (rule P22). A backup without such a key can
/// still be restored, but each host must then be pointed to the new node by hand.
async fn reserve_node(raft: &Handle, actor: Actor) -> Result<Option<ReservedNode>, ApiError> {
    let key = KeyPair::generate().map_err(|error| ApiError::Backup(error.to_string()))?;
    let command = Command::ReserveNode(ReserveNode { spki: key.public().hash().0 });
    let entry = Entry { actor, request_id: None, at: id::now(), term: None, command };
    match raft.propose(entry).await?.reply {
        Reply::Node(node) => Ok(Some(ReservedNode { node, key: SecretBytes::new(key.pkcs8_der().to_vec()) })),
        Reply::Rejected(rejected) if rejected.code == Code::NotFinalized => Ok(None),
        Reply::Rejected(rejected) => Err(rejected.into()),
        other => Err(ApiError::Backup(format!("unexpected reply {other:?}"))),
    }
}

/// Writes a backup to `path` and streams it to `out`.
async fn send(raft: &Handle, actor: Actor, path: PathBuf, out: &mpsc::Sender<Item>) -> Result<(), ApiError> {
    let failed = |error: std::io::Error| ApiError::Backup(error.to_string());
    let reserved = reserve_node(raft, actor).await?;
    let key_propagated =
        tokio::time::sleep(if reserved.is_some() { KEY_PROPAGATION_TIME } else { Duration::ZERO });
    let temporary = TemporaryFile(path);
    let header = raft.snapshot_to_file(&temporary.0, reserved).await;
    let header = header.map_err(|error| ApiError::Backup(error.to_string()))?;
    let mut file = File::open(&temporary.0).await.map_err(failed)?;
    drop(temporary);
    let mut bytes = 0;
    loop {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        if file.read_buf(&mut chunk).await.map_err(failed)? == 0 {
            break;
        }
        bytes += chunk.len() as u64;
        let data = SaveSnapshotResponse { data: chunk.freeze(), ..Default::default() };
        if out.send(Ok(data)).await.is_err() {
            return Ok(());
        }
    }
    let end = SaveSnapshotResponse {
        bytes,
        applied_index: header.index,
        incarnation: header.incarnation,
        cluster_id: header.cluster_id.to_string(),
        ..Default::default()
    };
    key_propagated.await;
    // The client may have disconnected.
    out.send(Ok(end)).await.ok();
    Ok(())
}

/// A file that is unlinked on drop, even if the backup was not finished.
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // It may not have been created.
        std::fs::remove_file(&self.0).ok();
    }
}
