//! The `cluster snapshot FILE` command. It downloads a snapshot from a node, and writes the snapshot atomically to a local file.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use stratavore_proto::v1::{SaveSnapshotRequest, SaveSnapshotResponse};
use tonic::Streaming;

use crate::app::App;
use crate::client;
use crate::errors::{Exit, Failure, Result};
use crate::view;
use crate::view::cluster::ClusterOutcome;

/// Only the owner may read the file, because it contains the private key of the cluster's certificate authority.
const FILE_MODE: u32 = 0o600;

/// The name of this operation in error messages.
const OPERATION: &str = "save a snapshot of the cluster";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    StateOnly,
    WithSessions,
}

/// Downloads a snapshot and writes it to `file`.
///
/// # Errors
/// Fails with exit code 5 if the file already exists. Also fails if the disk or the cluster reports an error.
pub(crate) async fn save(app: &App, file: &Path, extent: Extent) -> Result<ClusterOutcome> {
    if file.exists() {
        return Err(Failure::new(Exit::Conflict, format!("{} exists", file.display()))
            .cause("this command never overwrites a file")
            .advise("give the name of a new file"));
    }
    let with_sessions = extent == Extent::WithSessions;
    // This is a new stream. The client would retry for longer if it were reopening a broken one.
    let is_resumed_stream = false;
    let mut stream = app
        .client()?
        .open_stream(OPERATION, is_resumed_stream, async |channel| {
            client::cluster(channel).save_snapshot(SaveSnapshotRequest { with_sessions }).await
        })
        .await?;
    let partial_file = PartialFile::create(file)?;
    let summary = receive(&mut stream, &partial_file).await?;
    partial_file.finish(file)?;
    if with_sessions && !summary.has_sessions {
        view::print_message(
            "the file has no conversations or checkpoints, because the node runs an earlier release; upgrade it, or set sessions.archive",
        );
    }
    if summary.has_gaps {
        return Err(Failure::new(
            Exit::Generic,
            format!("{} is written, but is not complete", file.display()),
        )
        .cause(summary.notes.join("; "))
        .advise("keep it, and the earlier backups too; it is not encrypted, and has all secrets"));
    }
    summary.notes.iter().for_each(|note| view::print_message(note));
    Ok(ClusterOutcome::Snapshot {
        file: file.display().to_string(),
        bytes: summary.bytes,
        applied_index: summary.applied_index,
        // A number that rises each time the cluster is restored from a backup or recovered by force.
        incarnation: summary.incarnation,
        cluster_id: summary.cluster_id,
    })
}

/// Writes the stream's data to `partial_file`. Returns the final message, which has no data and describes the snapshot.
async fn receive(
    stream: &mut Streaming<SaveSnapshotResponse>,
    partial_file: &PartialFile,
) -> Result<SaveSnapshotResponse> {
    let mut received_bytes = 0;
    loop {
        let message = stream.message().await.map_err(|status| Failure::from_status(&status, OPERATION))?;
        match message {
            Some(message) if !message.data.is_empty() => {
                partial_file.write(&message.data)?;
                received_bytes += message.data.len() as u64;
            }
            Some(summary) if summary.bytes == received_bytes && received_bytes > 0 => return Ok(summary),
            _ => {
                return Err(Failure::new(Exit::Generic, format!("cannot {OPERATION}"))
                    .cause(format!(
                        "the stream ended after {received_bytes} bytes, before the snapshot was complete"
                    ))
                    .advise("try again; nothing was written"));
            }
        }
    }
}

/// The temporary file that receives the snapshot. It is removed on drop unless [`Self::finish`] has renamed it.
struct PartialFile {
    path: PathBuf,
    file: File,
}

impl PartialFile {
    fn create(target: &Path) -> Result<Self> {
        let mut path = target.as_os_str().to_owned();
        path.push(".part");
        let path = PathBuf::from(path);
        // Do not reuse a file from an earlier attempt: it could have wider permissions, or another process could have it open. If
        // the file cannot be removed, `create_new` fails below.
        std::fs::remove_file(&path).ok();
        let opened = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&path);
        let file = opened.map_err(|error| write_failure(&path, &error))?;
        Ok(Self { path, file })
    }

    fn write(&self, data: &[u8]) -> Result<()> {
        (&self.file).write_all(data).map_err(|error| write_failure(&self.path, &error))
    }

    fn finish(self, target: &Path) -> Result<()> {
        let finished = self.file.sync_all().and_then(|()| std::fs::rename(&self.path, target));
        finished.map_err(|error| write_failure(target, &error))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // This fails harmlessly if `finish` has renamed the file.
        std::fs::remove_file(&self.path).ok();
    }
}

fn write_failure(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Generic, format!("cannot write {}", path.display()))
        .cause(error.to_string())
        .advise("choose a directory that exists and has room")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_partial_file_is_private_and_is_either_renamed_or_removed() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("backup");
        drop(PartialFile::create(&target).unwrap());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the partial file was not removed");
        let partial_file = PartialFile::create(&target).unwrap();
        partial_file.write(b"whole").unwrap();
        partial_file.finish(&target).unwrap();
        assert_eq!(std::fs::read(&target).unwrap(), b"whole");
        assert_eq!(std::fs::metadata(&target).unwrap().permissions().mode() & 0o777, FILE_MODE);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(PartialFile::create(&dir.path().join("none/backup")).is_err());
    }

    #[test]
    fn a_leftover_partial_file_does_not_affect_the_permissions_of_the_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let (target, leftover) = (dir.path().join("backup"), dir.path().join("backup.part"));
        std::fs::write(&leftover, "old").unwrap();
        std::fs::set_permissions(&leftover, std::fs::Permissions::from_mode(0o644)).unwrap();
        PartialFile::create(&target).unwrap().finish(&target).unwrap();
        assert_eq!(std::fs::metadata(&target).unwrap().permissions().mode() & 0o777, FILE_MODE);
    }
}
