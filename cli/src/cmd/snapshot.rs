//! The `cluster snapshot FILE` command, which has a node make a backup of the cluster's state and writes it atomically to a local
//! file.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use stratavore_proto::v1::{SaveSnapshotRequest, SaveSnapshotResponse};
use tonic::Streaming;

use crate::app::App;
use crate::client;
use crate::errors::{Exit, Failure, Result};
use crate::view::cluster::Changed;

/// Only the owner may read the file, because it contains the cluster's signing key.
const MODE: u32 = 0o600;

const OPERATION: &str = "save a snapshot of the cluster";

/// Asks for a backup and writes it.
///
/// # Errors
/// Fails with exit code 5 when the file exists, and when the disk or the cluster reports an error.
pub(crate) async fn save(app: &App, file: &Path) -> Result<Changed> {
    if file.exists() {
        return Err(Failure::new(Exit::Conflict, format!("{} exists", file.display()))
            .cause("a snapshot never overwrites anything")
            .next("give the name of a new file"));
    }
    let mut stream = app
        .client()?
        .open(OPERATION, false, async |channel| {
            client::cluster(channel).save_snapshot(SaveSnapshotRequest {}).await
        })
        .await?;
    let part = PartialFile::create(file)?;
    let end = receive(&mut stream, &part).await?;
    part.finish(file)?;
    Ok(Changed::Snapshot {
        file: file.display().to_string(),
        bytes: end.bytes,
        applied_index: end.applied_index,
        incarnation: end.incarnation,
        cluster_id: end.cluster_id,
    })
}

async fn receive(
    stream: &mut Streaming<SaveSnapshotResponse>,
    part: &PartialFile,
) -> Result<SaveSnapshotResponse> {
    let mut received = 0;
    loop {
        let message = stream.message().await.map_err(|status| Failure::from_status(&status, OPERATION))?;
        match message {
            Some(message) if !message.data.is_empty() => {
                part.write(&message.data)?;
                received += message.data.len() as u64;
            }
            Some(end) if end.bytes == received && received > 0 => return Ok(end),
            _ => {
                return Err(Failure::new(Exit::Generic, format!("cannot {OPERATION}"))
                    .cause(format!("the stream ended after {received} bytes with the snapshot incomplete"))
                    .next("try again; nothing was written"));
            }
        }
    }
}

/// The temporary file that receives the backup. It is removed on drop unless it has been renamed.
struct PartialFile {
    path: PathBuf,
    file: File,
}

impl PartialFile {
    fn create(target: &Path) -> Result<Self> {
        let mut path = target.as_os_str().to_owned();
        path.push(".part");
        let path = PathBuf::from(path);
        // A leftover file would keep its permissions and its readers. If it cannot be removed, `create_new` reports that.
        std::fs::remove_file(&path).ok();
        let opened = OpenOptions::new().write(true).create_new(true).mode(MODE).open(&path);
        let file = opened.map_err(|error| cannot_write(&path, &error))?;
        Ok(Self { path, file })
    }

    fn write(&self, data: &[u8]) -> Result<()> {
        (&self.file).write_all(data).map_err(|error| cannot_write(&self.path, &error))
    }

    fn finish(self, target: &Path) -> Result<()> {
        let finished = self.file.sync_all().and_then(|()| std::fs::rename(&self.path, target));
        finished.map_err(|error| cannot_write(target, &error))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // This fails harmlessly if `finish` has renamed the file.
        std::fs::remove_file(&self.path).ok();
    }
}

fn cannot_write(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Generic, format!("cannot write {}", path.display()))
        .cause(error.to_string())
        .next("choose a directory that exists and has room")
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
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "a part is left");
        let part = PartialFile::create(&target).unwrap();
        part.write(b"whole").unwrap();
        part.finish(&target).unwrap();
        assert_eq!(std::fs::read(&target).unwrap(), b"whole");
        assert_eq!(std::fs::metadata(&target).unwrap().permissions().mode() & 0o777, MODE);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert!(PartialFile::create(&dir.path().join("none/backup")).is_err());
    }

    #[test]
    fn a_leftover_partial_file_does_not_pass_on_its_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let (target, leftover) = (dir.path().join("backup"), dir.path().join("backup.part"));
        std::fs::write(&leftover, "old").unwrap();
        std::fs::set_permissions(&leftover, std::fs::Permissions::from_mode(0o644)).unwrap();
        PartialFile::create(&target).unwrap().finish(&target).unwrap();
        assert_eq!(std::fs::metadata(&target).unwrap().permissions().mode() & 0o777, MODE);
    }
}
