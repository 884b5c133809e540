//! Maintains `removed-keys`, an append-only file in the data directory. The file has one line for every public key that was
//! removed from the cluster. The owner of a removed key (a user, host or node) can no longer authenticate with it.
//!
//! A key that is removed after a backup was taken is still valid in that backup. The operator therefore passes this file to
//! `stratavored restore`, so that such keys stay removed (rule P30 in docs/internals/protocol.md).
//!
//! A line holds the hash of the public key in hex, a space, and the key's former owner. The code calls the hash `spki`, after the
//! key's encoding (SubjectPublicKeyInfo).

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use stratavore_model::{Actor, SpkiHash};
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::changes;
use crate::exit::{Code, Failure};
use crate::tasks::{TaskKind, Tasks};

/// The file's name in the data directory.
pub(crate) const FILE_NAME: &str = "removed-keys";

/// The maximum number of bytes that [`read`] reads. A line has about a hundred bytes, so no real file comes near this limit.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The hash of a removed public key, and its former owner.
pub(crate) type RemovedKey = (SpkiHash, Actor);

/// Starts the task that appends each newly removed key to the file.
pub(crate) fn start(tasks: &Tasks, raft: Handle, data_dir: &Path) -> Result<(), Failure> {
    let recorder = Recorder::open(raft, data_dir)
        .map_err(|error| Failure::generic("cannot read the list of removed keys", &error))?;
    tasks.spawn(TaskKind::RemovedKeys, recorder.run(tasks.cancellation_token().clone()));
    Ok(())
}

/// Copies removed keys from the replicated state to the file.
struct Recorder {
    raft: Handle,
    path: PathBuf,
    /// The keys that the file already has.
    written: BTreeSet<SpkiHash>,
}

impl Recorder {
    /// Reads the file in `data_dir`, if it exists. Damaged lines are skipped, so [`Self::run`] writes their keys again.
    fn open(raft: Handle, data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(FILE_NAME);
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            result => result?,
        };
        let written = complete_lines(&text).lines().filter_map(parse_line).map(|(spki, _)| spki).collect();
        Ok(Self { raft, path, written })
    }

    /// Runs until cancelled. A failed write does not stop the node, because only a later restore needs the file. The write is
    /// retried after the next change of the replicated state.
    async fn run(mut self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut applied_index = self.raft.subscribe_to_applied_index();
        // Each pooled machine leaves a key, so they are searched only when there are more.
        let mut recorded_count = 0;
        loop {
            let (count, unwritten) = self.raft.read(|state| {
                let keys =
                    (state.removed_key_count() != recorded_count).then(|| state.keys()).into_iter().flatten();
                let removed = keys.filter(|key| key.removed && !self.written.contains(&key.spki));
                (
                    state.removed_key_count(),
                    removed.map(|key| (key.spki, key.identity.clone())).collect::<Vec<_>>(),
                )
            });
            if unwritten.is_empty() {
                recorded_count = count;
            } else {
                let (path, text) = (self.path.clone(), format_lines(&unwritten));
                let appended = tokio::task::spawn_blocking(move || append(&path, &text));
                match appended.await.map_err(io::Error::other).flatten() {
                    Ok(()) => self.written.extend(unwritten.into_iter().map(|(spki, _)| spki)),
                    Err(error) => tracing::warn!(%error, "a removed key could not be recorded; retrying"),
                }
            }
            // This call sleeps briefly before it waits for a change of the replicated state. Because of that delay, a key that is
            // removed just before all nodes fail might be missing from the file.
            if !changes::wait_for_change(&mut applied_index, &stop).await {
                return Ok(());
            }
        }
    }
}

/// Reads the distinct keys from a `removed-keys` file. An incomplete last line is ignored.
///
/// # Errors
/// The file cannot be read, or a complete line is malformed. Malformed lines are not skipped, because an unrelated file would
/// then look like an empty list.
pub(crate) fn read(path: &Path) -> Result<Vec<RemovedKey>, Failure> {
    let read_failure = |error: &io::Error| {
        Failure::from_message(
            Code::Usage,
            format!("cannot read {}: {error}", path.display()),
            format!("name the `{FILE_NAME}` file of a node of the old cluster, or leave --removed-keys out"),
        )
    };
    let mut text = String::new();
    let file = File::open(path).map_err(|error| read_failure(&error))?;
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(|error| read_failure(&error))?;
    let mut seen = BTreeSet::new();
    let mut keys = Vec::new();
    for (line_number, line) in (1..).zip(complete_lines(&text).lines()).filter(|(_, line)| !line.is_empty()) {
        let Some((spki, identity)) = parse_line(line) else {
            return Err(Failure::from_message(
                Code::Usage,
                format!(
                    "{} is not a removed-keys file: line {line_number} is not `KEY IDENTITY`",
                    path.display()
                ),
                format!(
                    "name the `{FILE_NAME}` file of a node of the old cluster, or leave --removed-keys out"
                ),
            ));
        };
        if seen.insert(spki) {
            keys.push((spki, identity));
        }
    }
    Ok(keys)
}

/// Creates the file in a restored data directory. `keys` are the removed keys that the operator passed to `stratavored restore`.
/// They are written here so that the next restore has them too.
pub(crate) fn create(data_dir: &Path, keys: &[RemovedKey]) -> io::Result<()> {
    append(&data_dir.join(FILE_NAME), &format_lines(keys))
}

pub(crate) fn format_lines(keys: &[RemovedKey]) -> String {
    let format_line =
        |(spki, identity): &RemovedKey| format!("{} {identity}\n", data_encoding::HEXLOWER.encode(spki));
    keys.iter().map(format_line).collect()
}

fn parse_line(line: &str) -> Option<RemovedKey> {
    let (spki, identity) = line.split_once(' ')?;
    let spki = data_encoding::HEXLOWER.decode(spki.as_bytes()).ok()?;
    Some((spki.try_into().ok()?, identity.parse().ok()?))
}

/// `text` up to and including its last newline.
fn complete_lines(text: &str) -> &str {
    &text[..text.rfind('\n').map_or(0, |end| end + 1)]
}

/// Appends `text`. If a crash or a failed write has left an incomplete last line, that line is cut off first. Otherwise it would
/// merge with the new text into a malformed line, and [`read`] would reject the whole file.
fn append(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)?;
    let mut existing = String::new();
    file.read_to_string(&mut existing)?;
    let complete_len = complete_lines(&existing).len();
    if complete_len < existing.len() {
        file.set_len(complete_len as u64)?;
    }
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u8) -> RemovedKey {
        ([n; 32], Actor::Host(format!("{n:0>10}").parse().unwrap()))
    }

    #[test]
    fn p30_appended_keys_are_read_and_an_incomplete_last_line_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        create(dir.path(), &[key(1), key(2)]).unwrap();
        append(&path, &format_lines(&[key(2), key(3)])).unwrap();
        append(&path, "0404").unwrap();
        assert_eq!(read(&path).unwrap(), [key(1), key(2), key(3)]);
        append(&path, &format_lines(&[key(4)])).unwrap();
        assert_eq!(read(&path).unwrap(), [key(1), key(2), key(3), key(4)], "the incomplete line is cut off");
        append(&path, "0505\n").unwrap();
        let failure = read(&path).unwrap_err();
        assert!(failure.message().contains("line 6"), "{failure}");
        assert_eq!(read(&dir.path().join("none")).unwrap_err().code, Code::Usage);
    }
}
