//! Writes incremental backups of the store into one folder of a shelf, and deletes what no backup needs there.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use super::Export;
use super::index::{Index, Piece, Segment, unseal};
use super::record::{End, MAGIC, Record};
use crate::archive::run_blocking;
use crate::{Error, Result, Shelf, sealed};

const SEGMENT_BYTES: usize = 16 << 20;
/// A segment can serve for years, so each backup reads one in this many again.
const SCRUB_PERIOD: usize = 16;
const INDEX: &str = ".index";
const SEGMENT: &str = ".segment";

/// The place of segments and indexes. A backup is known here by its *number*, which is larger for a later one.
pub struct Segments {
    /// Where the backups themselves are.
    pub shelf: Shelf,
    pub password: String,
    /// A private path through which files go to and from the shelf.
    pub scratch_file: PathBuf,
}

impl fmt::Debug for Segments {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Segments").field("shelf", &self.shelf).finish_non_exhaustive()
    }
}

/// The backup that has written a file, unless that belongs to someone else.
fn number_of(name: &str) -> Option<u64> {
    let name = name.strip_suffix(Shelf::UNFINISHED).unwrap_or(name);
    name.strip_suffix(INDEX).or_else(|| Some(name.strip_suffix(SEGMENT)?.split_once('-')?.0))?.parse().ok()
}

impl Segments {
    /// Stores what the backup `previous` lacks, and returns the tail of the new one.
    pub async fn write(
        &self,
        export: &mut Export,
        folder: &str,
        number: u64,
        previous: Option<u64>,
    ) -> Result<Vec<u8>> {
        let tail = |index| Ok([MAGIC, &Record::End(End { index }).into_frame()?].concat());
        if export.is_empty() {
            return tail(None);
        }
        let shelf = self.shelf.folder(folder);
        let mut index = self.reusable_part(export, &shelf, previous).await?;
        export.copied = index.ends();
        let mut tombstones = BTreeSet::new();
        let mut is_complete = false;
        while !is_complete {
            let mut pieces = Vec::new();
            let mut frames = Vec::new();
            while !is_complete && frames.len() < SEGMENT_BYTES {
                match Box::pin(export.next_record()).await? {
                    Some(Record::Data(data)) => {
                        let piece = Piece { key: data.key.clone(), end: data.chunk.end(), frame_bytes: 0 };
                        let frame = run_blocking(move || Record::Data(data).into_frame()).await?;
                        pieces.push(Piece { frame_bytes: frame.len() as u64, ..piece });
                        frames.extend_from_slice(&frame);
                    }
                    Some(Record::Tombstone(key)) => tombstones.extend([key]),
                    Some(Record::End(_)) | None => is_complete = true,
                }
            }
            if !pieces.is_empty() {
                let name = format!("{number}-{:016x}{SEGMENT}", export.node.machine.random());
                let frame_bytes = frames.len() as u64;
                let secret = index.secret.clone();
                let file = run_blocking(move || Ok(sealed::seal_with_secret(&secret, &frames)?)).await?;
                self.put(&shelf, &name, &file).await?;
                index.segments.push(Segment { name, file_bytes: file.len() as u64, frame_bytes, pieces });
            }
        }
        index.tombstones = tombstones.into_iter().collect();
        let name = format!("{number}{INDEX}");
        let password = self.password.clone();
        self.put(&shelf, &name, &run_blocking(move || index.seal(&password)).await?).await?;
        tail(Some(format!("{folder}/{name}")))
    }

    async fn reusable_part(&self, export: &Export, shelf: &Shelf, previous: Option<u64>) -> Result<Index> {
        let mut files = BTreeMap::from_iter(shelf.list().await?);
        let name = previous.map(|number| format!("{number}{INDEX}"));
        let Some(name) = name.filter(|name| files.contains_key(name)) else { return Index::new() };
        let mut index = match self.read_index(shelf, &name).await {
            Err(Error::Invalid(why)) => {
                tracing::warn!(
                    index = name,
                    why,
                    "the last backup cannot be built on, so all sessions are copied again"
                );
                return Index::new();
            }
            other => other?,
        };
        let mut dropped = BTreeSet::new();
        for (key, end) in index.ends() {
            if !export.continues(&key, end).await? {
                dropped.insert(key);
            }
            tokio::task::consume_budget().await;
        }
        for segment in
            index.segments.iter().skip(index.generation as usize % SCRUB_PERIOD).step_by(SCRUB_PERIOD)
        {
            if files.contains_key(&segment.name) {
                let file = self.get(shelf, &segment.name).await?;
                let secret = index.secret.clone();
                if let Err(error) = run_blocking(move || unseal(&file, &secret)).await {
                    tracing::error!(segment = segment.name, %error, "earlier backups have a damaged file; the new one does without it");
                    files.remove(&segment.name);
                }
            }
        }
        index.generation += 1;
        index.reduce(dropped, &files);
        Ok(index)
    }

    /// Deletes what none of the backups `kept` needs. Files from the number `spared_from` on may be those of a backup under way.
    pub async fn sweep(&self, folder: &str, kept: &BTreeSet<u64>, spared_from: u64) -> Result<()> {
        let shelf = self.shelf.folder(folder);
        let mut unneeded = BTreeSet::from_iter(shelf.list().await?.into_iter().map(|(name, _)| name));
        let indexes =
            Vec::from_iter(kept.iter().filter_map(|number| unneeded.take(&format!("{number}{INDEX}"))));
        unneeded.retain(|name| {
            number_of(name).is_some_and(|number| number < spared_from && !kept.contains(&number))
        });
        for index in indexes {
            if unneeded.is_empty() {
                break;
            }
            match Index::segment_names(&self.get(&shelf, &index).await?) {
                Some(names) => names.iter().for_each(|name| drop(unneeded.take(name))),
                // It may need any earlier segment.
                None => unneeded.retain(|name| number_of(name) > number_of(&index)),
            }
        }
        for name in unneeded {
            shelf.remove(&name).await?;
        }
        Ok(())
    }

    pub(super) async fn read_index(&self, shelf: &Shelf, name: &str) -> Result<Index> {
        let file = self.get(shelf, name).await?;
        let password = self.password.clone();
        run_blocking(move || Index::open(&file, &password)).await
    }

    pub(super) async fn get(&self, shelf: &Shelf, name: &str) -> Result<Vec<u8>> {
        Box::pin(shelf.get(name, &self.scratch_file)).await?;
        Ok(tokio::fs::read(&self.scratch_file).await?)
    }

    async fn put(&self, shelf: &Shelf, name: &str, content: &[u8]) -> Result<()> {
        tokio::fs::write(&self.scratch_file, content).await?;
        Box::pin(shelf.put(name, &self.scratch_file)).await?;
        if self.get(shelf, name).await? == content {
            return Ok(());
        }
        Err(Error::Io(format!("{shelf}/{name} differs from what was just written there; check that storage")))
    }
}
