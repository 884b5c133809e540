//! Maintains `removed-keys`, an append-only file in the data directory with one line for every key that was
//! removed from the cluster. A backup does not know of later removals, so the operator passes this file to
//! `stratavored restore` to keep those keys out (rule P30 in docs/protocol.md). A line holds the hash of the public
//! key (SPKI) in hex, a space, and the key's former owner.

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
use crate::program::exit::{Code, Failure};
use crate::server::tasks::{TaskKind, Tasks};

/// The file's name in the data directory.
pub(crate) const FILE: &str = "removed-keys";

/// The most bytes that are read. A line has about a hundred, so no real file comes near this.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The hash of a removed public key, and its former owner.
pub(crate) type RemovedKey = (SpkiHash, Actor);

/// Starts the task that appends each newly removed key to the file.
///
/// # Errors
/// The existing file cannot be read.
pub(crate) fn start(tasks: &Tasks, raft: Handle, data_dir: &Path) -> Result<(), Failure> {
    let removed = RemovedKeys::open(raft, data_dir)
        .map_err(|error| Failure::generic("cannot read the list of removed keys", &error))?;
    tasks.spawn(TaskKind::RemovedKeys, removed.run(tasks.token().clone()));
    Ok(())
}

struct RemovedKeys {
    raft: Handle,
    path: PathBuf,
    /// The keys that the file already has.
    written: BTreeSet<SpkiHash>,
}

impl RemovedKeys {
    /// Opens the file in `data_dir`. A key whose line is damaged is written again.
    fn open(raft: Handle, data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(FILE);
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read?,
        };
        let written = complete_lines(&text).lines().filter_map(parse).map(|(spki, _)| spki).collect();
        Ok(Self { raft, path, written })
    }

    /// Runs until cancelled. Failed writes are retried: nothing in the node depends on them at that moment.
    async fn run(mut self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut applied = self.raft.applied();
        loop {
            let unwritten = self.raft.read(|state| {
                let removed = state.keys().filter(|key| key.removed && !self.written.contains(&key.spki));
                removed.map(|key| (key.spki, key.identity.clone())).collect::<Vec<_>>()
            });
            if !unwritten.is_empty() {
                let (path, text) = (self.path.clone(), render(&unwritten));
                let appended = tokio::task::spawn_blocking(move || append(&path, &text));
                match appended.await.map_err(io::Error::other).flatten() {
                    Ok(()) => self.written.extend(unwritten.into_iter().map(|(spki, _)| spki)),
                    Err(error) => tracing::warn!(%error, "a removed key could not be recorded; retrying"),
                }
            }
            // This pauses briefly and then waits for a change of the state. So a key that is removed just before the
            // cluster is lost may be missing from the file.
            if !changes::next(&mut applied, &stop).await {
                return Ok(());
            }
        }
    }
}

/// Reads the distinct keys from a `removed-keys` file. An incomplete last line is ignored.
///
/// # Errors
/// The file cannot be read, or a complete line is not in our format: a wrong file must not pass for an empty list.
pub(crate) fn read(path: &Path) -> Result<Vec<RemovedKey>, Failure> {
    let failed = |error: &io::Error| {
        Failure::saying(
            Code::Usage,
            format!("cannot read {}: {error}", path.display()),
            format!("name the `{FILE}` file of a node of the old cluster, or leave --removed-keys out"),
        )
    };
    let mut text = String::new();
    let file = File::open(path).map_err(|error| failed(&error))?;
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(|error| failed(&error))?;
    let mut seen = BTreeSet::new();
    let mut keys = Vec::new();
    for (number, line) in (1..).zip(complete_lines(&text).lines()).filter(|(_, line)| !line.is_empty()) {
        let Some((spki, identity)) = parse(line) else {
            return Err(Failure::saying(
                Code::Usage,
                format!("{} is not a removed-keys file: line {number} is not `KEY IDENTITY`", path.display()),
                format!("name the `{FILE}` file of a node of the old cluster, or leave --removed-keys out"),
            ));
        };
        if seen.insert(spki) {
            keys.push((spki, identity));
        }
    }
    Ok(keys)
}

/// Creates the file in a restored data directory with the keys that `restore` was given, so that the next
/// restore has them too.
///
/// # Errors
/// The file system refused.
pub(crate) fn create(data_dir: &Path, keys: &[RemovedKey]) -> io::Result<()> {
    append(&data_dir.join(FILE), &render(keys))
}

fn render(keys: &[RemovedKey]) -> String {
    let line =
        |(spki, identity): &RemovedKey| format!("{} {identity}\n", data_encoding::HEXLOWER.encode(spki));
    keys.iter().map(line).collect()
}

fn parse(line: &str) -> Option<RemovedKey> {
    let (spki, identity) = line.split_once(' ')?;
    let spki = data_encoding::HEXLOWER.decode(spki.as_bytes()).ok()?;
    Some((spki.try_into().ok()?, identity.parse().ok()?))
}

/// `text` up to and including its last newline.
fn complete_lines(text: &str) -> &str {
    &text[..text.rfind('\n').map_or(0, |end| end + 1)]
}

/// Appends `text`. An incomplete last line, left by a crash or a failed write, is cut off first: it would otherwise become part of a
/// malformed line, for which [`read`] rejects the whole file.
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
    fn p30_what_is_appended_is_read_and_a_torn_line_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        create(dir.path(), &[key(1), key(2)]).unwrap();
        append(&path, &render(&[key(2), key(3)])).unwrap();
        append(&path, "0404").unwrap();
        assert_eq!(read(&path).unwrap(), [key(1), key(2), key(3)]);
        append(&path, &render(&[key(4)])).unwrap();
        assert_eq!(read(&path).unwrap(), [key(1), key(2), key(3), key(4)], "the torn line is cut off");
        append(&path, "0505\n").unwrap();
        let wrong = read(&path).unwrap_err();
        assert!(wrong.message().contains("line 6"), "{wrong}");
        assert_eq!(read(&dir.path().join("none")).unwrap_err().code, Code::Usage);
    }
}
