//! The *ledger* is the file that makes the catalog durable. The ledger has a checksummed line for each change, and is the only
//! file of the store that is read at startup.
//!
//! With the recorded lengths, a node can tell two cases apart after a crash: an append that was half written and never
//! acknowledged, and acknowledged bytes that were lost.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::{make_dir, sync_parent};
use crate::Key;
use crate::wire::StreamState;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Record {
    /// Marks that this node has caught up: its copy of the data is whole, because it has fetched all acknowledged data from the
    /// other nodes. Only then does it count towards the majority of nodes that a read or write needs (rule S4 in
    /// docs/internals/protocol.md). This marker is kept in the ledger so that a node that loses its ledger must catch up again.
    Whole,
    /// The new state of the stream with this key, including its length.
    Set(Key, StreamState),
}

impl Record {
    /// Encodes the record as 8 hex digits of checksum, a space, JSON and a newline.
    fn to_line(&self) -> io::Result<String> {
        let json = serde_json::to_string(self)?;
        Ok(format!("{:08x} {json}\n", crc32fast::hash(json.as_bytes())))
    }
}

/// Returns the JSON in a line, or `None` if the checksum does not match.
fn verified_json(line: &[u8]) -> Option<&[u8]> {
    let (_newline, content) = line.split_last()?;
    let (checksum_and_space, json) = content.split_at_checked(9)?;
    (checksum_and_space == format!("{:08x} ", crc32fast::hash(json)).as_bytes()).then_some(json)
}

#[derive(Default)]
pub(super) struct CatalogLedger {
    path: PathBuf,
    /// `None` while the file does not exist. It is created when the first record is added.
    pub file: Option<Arc<File>>,
    size: u64,
    pub line_count: usize,
    /// Rises with every added record, and is not reset when the file is rewritten. The caller uses it to tell whether the file
    /// needs a sync.
    pub write_count: u64,
}

impl CatalogLedger {
    /// Loads the records into `catalog`. Returns the ledger, and whether its file existed and was intact.
    pub(super) fn open(dir: &Path, catalog: &mut Catalog) -> io::Result<(Self, bool)> {
        // `write_count` starts at 1 to force a first sync. If the previous process was killed, its last lines can be read but
        // might not be on disk yet.
        let mut ledger = Self { path: dir.join("ledger"), write_count: 1, ..Self::default() };
        let file = match File::options().read(true).write(true).open(&ledger.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((ledger, false)),
            other => other?,
        };
        let (mut reader, mut line) = (BufReader::new(&file), Vec::new());
        let (mut is_damaged, mut is_last_line_incomplete) = (false, false);
        while reader.read_until(b'\n', &mut line)? > 0 {
            is_last_line_incomplete = !line.ends_with(b"\n");
            match verified_json(&line).map(serde_json::from_slice) {
                Some(Ok(Record::Whole)) => catalog.is_caught_up = true,
                Some(Ok(Record::Set(key, state))) => catalog.set(&key, state),
                Some(Err(_)) => {
                    return Err(io::Error::other(
                        "the store's ledger was written by a newer version of this program",
                    ));
                }
                None => is_damaged |= !is_last_line_incomplete,
            }
            ledger.size += line.len() as u64;
            ledger.line_count += 1;
            line.clear();
        }
        if is_damaged {
            tracing::warn!(path = %ledger.path.display(), "the ledger is damaged; this node must catch up");
            catalog.is_caught_up = false;
        }
        ledger.file = Some(Arc::new(file));
        Ok((ledger, !is_damaged && !is_last_line_incomplete))
    }

    /// Appends a record, without syncing the file.
    pub(super) fn add(&mut self, record: &Record) -> io::Result<()> {
        if self.file.is_none() {
            self.path.parent().map_or(Ok(()), make_dir)?;
            let file = File::create(&self.path)?;
            sync_parent(&self.path)?;
            self.file = Some(Arc::new(file));
        }
        let line = record.to_line()?;
        self.file.iter().try_for_each(|file| file.write_all_at(line.as_bytes(), self.size))?;
        self.size += line.len() as u64;
        self.line_count += 1;
        self.write_count += 1;
        Ok(())
    }

    /// Atomically replaces the file with a new file that holds `records`.
    pub(super) fn replace(&mut self, records: impl Iterator<Item = Record>) -> io::Result<()> {
        let new_path = self.path.with_extension("new");
        let (mut writer, mut lines) = (BufWriter::new(File::create(&new_path)?), 0);
        for record in records {
            writer.write_all(record.to_line()?.as_bytes())?;
            lines += 1;
        }
        let file = writer.into_inner()?;
        file.sync_data()?;
        let size = file.metadata()?.len();
        // If someone has tampered with the old file, the catalog might no longer match the disk. Renaming would hide that.
        if self.was_changed_externally() {
            return Err(io::ErrorKind::NotFound.into());
        }
        fs::rename(&new_path, &self.path)?;
        sync_parent(&self.path)?;
        (self.file, self.size, self.line_count) = (Some(Arc::new(file)), size, lines);
        Ok(())
    }

    /// Whether the open file has been deleted, replaced or truncated from outside this program.
    pub(super) fn was_changed_externally(&self) -> bool {
        self.file.as_ref().is_some_and(|file| match (file.metadata(), fs::metadata(&self.path)) {
            (Ok(opened), Ok(at_path)) => {
                (opened.dev(), opened.ino()) != (at_path.dev(), at_path.ino()) || at_path.len() < self.size
            }
            _ => true,
        })
    }
}
