//! Fills the store's directory of a restored node from a backup.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use super::Segments;
use super::index::{Segment, unseal};
use super::record::{Data, End, MAGIC, Record};
use crate::disk::{Disk, ignore_deleted};
use crate::machine::ThisMachine;
use crate::wire::{Entry, Point};
use crate::{Error, JOURNAL, Key, Result, check_name};

#[derive(Debug, Default)]
pub struct Imported {
    /// The scopes that now have a journal.
    pub journals: BTreeSet<String>,
    pub deleted: BTreeSet<String>,
    /// Where the backup's index should be, if it is not there.
    pub missing_index: Option<String>,
    /// A sentence for each file that could not be used, wholly or in part. Its streams end where it begins.
    pub damage: Vec<String>,
}

/// `tail` is what follows the state in the backup's file. The node is not marked as caught up, so it still lists the archive.
///
/// This blocks its thread, and is meant for a command that does nothing else.
pub async fn import(dir: &Path, mut tail: impl Read, segments: Option<&Segments>) -> Result<Imported> {
    let mut importer =
        Importer { disk: Disk::open(dir, u64::MAX, Arc::new(ThisMachine))?, imported: Imported::default() };
    let end = importer.take_tail(&mut tail).await;
    match (
        importer.note_damage("the part of the file with the sessions", end)?.and_then(|end| end.index),
        segments,
    ) {
        (Some(index), Some(segments)) => Box::pin(importer.take_index(segments, &index)).await?,
        (index, _) => importer.imported.missing_index = index,
    }
    let Importer { disk, mut imported } = importer;
    disk.sync()?;
    for Entry { key, state } in disk.changes(&mut 0) {
        if key.is_scope() {
            imported.deleted.insert(key.scope);
        } else if key.file == JOURNAL && state.end.offset > 0 {
            imported.journals.insert(key.scope);
        }
    }
    Ok(imported)
}

struct Importer {
    disk: Disk,
    imported: Imported,
}

impl Importer {
    fn note_damage<T>(&mut self, file: &str, outcome: Result<T>) -> Result<Option<T>> {
        let Err(Error::Invalid(why)) = outcome else { return outcome.map(Some) };
        self.imported.damage.push(format!("{file}: {why}"));
        Ok(None)
    }

    async fn take_tail(&self, tail: &mut impl Read) -> Result<End> {
        let mut magic = Vec::new();
        tail.take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        if magic.is_empty() {
            return Ok(End::default());
        }
        if magic != MAGIC {
            return Err(Error::Invalid("it is damaged, or a newer release wrote it".into()));
        }
        loop {
            match Record::read(tail)? {
                Record::Data(data) => self.write(&data)?,
                Record::Tombstone(key) => self.delete(&key)?,
                Record::End(end) => return Ok(end),
            }
            // Lets the command notice a signal.
            tokio::task::yield_now().await;
        }
    }

    async fn take_index(&mut self, segments: &Segments, path: &str) -> Result<()> {
        let (folder, name) = path.split_once('/').unwrap_or_default();
        check_name(folder)?;
        let shelf = segments.shelf.folder(folder);
        let files = BTreeSet::from_iter(shelf.list().await?.into_iter().map(|(name, _)| name));
        if !files.contains(name) {
            self.imported.missing_index = Some(format!("{shelf}/{name}"));
            return Ok(());
        }
        let index = segments.read_index(&shelf, name).await;
        let Some(index) = self.note_damage(&format!("{shelf}/{name}"), index)? else { return Ok(()) };
        index.tombstones.iter().try_for_each(|key| self.delete(key))?;
        for segment in &index.segments {
            let taken = match files.contains(&segment.name) {
                true => unseal(&segments.get(&shelf, &segment.name).await?, &index.secret)
                    .and_then(|frames| self.take_segment(segment, &frames)),
                false => Err(Error::Invalid("it is missing".into())),
            };
            self.note_damage(&format!("{shelf}/{}", segment.name), taken)?;
            self.disk.trim_cache_and_ledger()?;
        }
        Ok(())
    }

    fn take_segment(&self, segment: &Segment, mut frames: &[u8]) -> Result<()> {
        for piece in &segment.pieces {
            loop {
                if let Record::Data(data) = Record::read(&mut frames)?
                    && data.key == piece.key
                    && data.chunk.end() == piece.end
                {
                    self.write(&data)?;
                    break;
                }
            }
        }
        Ok(())
    }

    fn write(&self, Data { key, chunk }: &Data) -> Result<()> {
        key.check()?;
        crate::answer::check_chunk_length(&chunk.bytes)?;
        ignore_deleted(self.disk.write(key, Point::default(), chunk))
    }

    fn delete(&self, key: &Key) -> Result<()> {
        key.check_stream_or_scope()?;
        self.disk.set_tombstone(key)
    }
}
