//! The ledger: the file that makes the catalog (this node's list of the session store's streams and their lengths) durable. It
//! has a checksummed line for each change, and is the only file read at startup. With the recorded lengths, a node can tell a
//! half-written append, which was never acknowledged, from acknowledged bytes that were lost.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::{make_dir, sync_parent};
use crate::Key;
use crate::wire::State;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Record {
    /// This node has caught up with all acknowledged data, and counts towards majorities (rule S4 in docs/protocol.md). The
    /// marker is a line of the ledger, so it is lost whenever the ledger is.
    Whole,
    Set(Key, State),
}

impl Record {
    fn line(&self) -> io::Result<String> {
        let json = serde_json::to_string(self)?;
        Ok(format!("{:08x} {json}\n", crc32fast::hash(json.as_bytes())))
    }
}

fn verified(line: &[u8]) -> Option<&[u8]> {
    let (sum, json) = line.split_last()?.1.split_at_checked(9)?;
    (sum == format!("{:08x} ", crc32fast::hash(json)).as_bytes()).then_some(json)
}

#[derive(Default)]
pub(super) struct Ledger {
    path: PathBuf,
    /// Created with the first line.
    pub file: Option<Arc<File>>,
    size: u64,
    pub lines: usize,
    /// A counter that rises with every line, also across rewrites of the file.
    pub written: u64,
}

impl Ledger {
    /// Loads the ledger into `catalog`. Also returns whether the file existed and was intact.
    pub(super) fn open(dir: &Path, catalog: &mut Catalog) -> io::Result<(Self, bool)> {
        // `written` starts at 1 to force a first sync: lines that a killed process wrote can be read, but may not be on disk yet.
        let mut ledger = Self { path: dir.join("ledger"), written: 1, ..Self::default() };
        let file = match File::options().read(true).write(true).open(&ledger.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((ledger, false)),
            other => other?,
        };
        let (mut reader, mut line) = (BufReader::new(&file), Vec::new());
        let (mut damaged, mut torn) = (false, false);
        while reader.read_until(b'\n', &mut line)? > 0 {
            torn = !line.ends_with(b"\n");
            match verified(&line).map(serde_json::from_slice) {
                Some(Ok(Record::Whole)) => catalog.whole = true,
                Some(Ok(Record::Set(key, state))) => catalog.set(&key, state),
                Some(Err(_)) => return Err(io::Error::other("a newer version has written its ledger")),
                None => damaged |= !torn,
            }
            ledger.size += line.len() as u64;
            ledger.lines += 1;
            line.clear();
        }
        if damaged {
            tracing::warn!(path = %ledger.path.display(), "the ledger is damaged; this node must catch up");
            catalog.whole = false;
        }
        ledger.file = Some(Arc::new(file));
        Ok((ledger, !damaged && !torn))
    }

    pub(super) fn add(&mut self, record: &Record) -> io::Result<()> {
        if self.file.is_none() {
            self.path.parent().map_or(Ok(()), make_dir)?;
            let file = File::create(&self.path)?;
            sync_parent(&self.path)?;
            self.file = Some(Arc::new(file));
        }
        let line = record.line()?;
        self.file.iter().try_for_each(|file| file.write_all_at(line.as_bytes(), self.size))?;
        self.size += line.len() as u64;
        self.lines += 1;
        self.written += 1;
        Ok(())
    }

    pub(super) fn replace(&mut self, records: impl Iterator<Item = Record>) -> io::Result<()> {
        let draft = self.path.with_extension("new");
        let (mut writer, mut lines) = (BufWriter::new(File::create(&draft)?), 0);
        for record in records {
            writer.write_all(record.line()?.as_bytes())?;
            lines += 1;
        }
        let file = writer.into_inner()?;
        file.sync_data()?;
        let size = file.metadata()?.len();
        if self.is_gone() {
            return Err(io::ErrorKind::NotFound.into());
        }
        fs::rename(&draft, &self.path)?;
        sync_parent(&self.path)?;
        (self.file, self.size, self.lines) = (Some(Arc::new(file)), size, lines);
        Ok(())
    }

    /// True if the file was removed, exchanged or cut while it was open.
    pub(super) fn is_gone(&self) -> bool {
        self.file.as_ref().is_some_and(|file| match (file.metadata(), fs::metadata(&self.path)) {
            (Ok(open), Ok(named)) => {
                (open.dev(), open.ino()) != (named.dev(), named.ino()) || named.len() < self.size
            }
            _ => true,
        })
    }
}
