//! Reads, extends and removes the files in which this node keeps streams.
//!
//! A `Point` is an offset in a stream, with a checksum of all bytes before that offset. This node's file holds the bytes between
//! the points `base` and `end` of the `StreamState`, and `local_length` is their number. Earlier bytes are in the archive.
//!
//! A stream's file consists of compressed pieces, which a `PieceTable` lists. The stream's lock guards a cached table, which is
//! `None` until the file has been scanned.
//!
//! The `StreamState` of every stream is kept in memory in the *catalog*, and on disk in an append-only file, the *ledger*. New
//! bytes are synced before the ledger records the new length, and the ledger is synced before a file is removed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::catalog::Catalog;
use super::pieces::{PieceTable, damage_error, is_damage};
use super::{Disk, ignore_not_found, make_dir, sync_parent};
use crate::wire::{Chunk, Point, StreamState};
use crate::{CHUNK_MAX, Error, Key, Result};

impl Disk {
    /// Reads at most `max` bytes. The chunk is empty if this node has no intact bytes at `offset`.
    pub(crate) fn read(&self, key: &Key, offset: u64, max: u64) -> Result<Chunk> {
        let stream_lock = self.stream_lock(key);
        let mut table = stream_lock.lock();
        let state = self.state(key)?;
        if !state.has_byte_at(offset) {
            return Ok(Chunk::default());
        }
        let max = max.min(CHUNK_MAX as u64);
        let result = self
            .open_with_table(key, state, &mut table)
            .and_then(|(file, table)| table.read(&file, offset, max));
        match result.map_err(|error| self.mark_damaged(key, error)) {
            // `mark_damaged` returns this error for a damaged file.
            Err(Error::Unavailable(_)) => Ok(Chunk::default()),
            other => other,
        }
    }

    /// Appends the bytes of `chunk` that this node does not have yet. Appends nothing if that would leave a gap. The archive has
    /// all bytes before `base`, so a copy that ends before `base` skips ahead to it.
    pub(crate) fn write(&self, key: &Key, base: Point, chunk: &Chunk) -> Result<StreamState> {
        let stream_lock = self.stream_lock(key);
        let mut table = stream_lock.lock();
        let mut state = self.state(key)?;
        if state.end.offset < base.offset {
            state = self.reset_to(key, base, &mut table)?;
        }
        if self.catalog().damaged.contains(key) {
            return Err(self.mark_damaged(key, damage_error()));
        }
        if chunk.start.offset > state.end.offset {
            return Ok(state);
        }
        let new_part = chunk.part(state.end.offset, u64::MAX);
        if !self
            .matches_up_to(key, state, &mut table, new_part.start)
            .map_err(|error| self.mark_damaged(key, error))?
        {
            return Err(conflict_error(key));
        }
        if new_part.bytes.is_empty() {
            return Ok(state);
        }
        self.check_capacity(key, new_part.bytes.len() as u64)?;
        let added = self
            .append_piece(key, state, &mut table, &new_part)
            .map_err(|error| self.mark_damaged(key, error));
        let result = added
            .and_then(|(end, size, pieces)| self.update(key, |old| StreamState { end, size, pieces, ..old }));
        if result.is_err() {
            // The cached table might list a piece that the catalog has not recorded.
            *table = None;
            // The stream might have been deleted just before the append created its file. That file must not be left behind.
            self.remove_unused_without_sync(key)?;
        }
        result
    }

    /// Whether this node's bytes before `point` match the checksum in `point`. A point that lies before the start of this node's
    /// file cannot be checked, and counts as matching.
    fn matches_up_to(
        &self,
        key: &Key,
        state: StreamState,
        table: &mut Option<PieceTable>,
        point: Point,
    ) -> io::Result<bool> {
        if state.local_length() == 0 || point.offset < state.base.offset {
            return Ok(point.offset < state.base.offset || point == state.end);
        }
        let (file, table) = self.open_with_table(key, state, table)?;
        if table.end() != Some(state.end) || file.metadata()?.len() < table.file_bytes() {
            return Err(damage_error());
        }
        if point.offset == state.end.offset {
            return Ok(point == state.end);
        }
        // A point at the start of a piece is in the table. For any other point, an empty read computes the checksum.
        Ok(table.pieces_from(point.offset)?.0.start == point
            || table.read(&file, point.offset, 0)?.start == point)
    }

    /// Appends `chunk` to the file and syncs it. Returns the stream's new end, the file's size and the number of pieces.
    fn append_piece(
        &self,
        key: &Key,
        state: StreamState,
        table: &mut Option<PieceTable>,
        chunk: &Chunk,
    ) -> io::Result<(Point, u64, u64)> {
        let path = self.path(key);
        let (file, table) = if state.local_length() == 0 {
            path.parent().map_or(Ok(()), make_dir)?;
            (File::create(&path)?, table.insert(PieceTable::default()))
        } else {
            self.open_with_table(key, state, table)?
        };
        // Cut off whatever an unfinished append has left after the last piece.
        if file.metadata()?.len() > table.file_bytes() {
            file.set_len(table.file_bytes())?;
        }
        table.add(&file, chunk)?;
        file.sync_data()?;
        if state.local_length() == 0 {
            sync_parent(&path)?;
        }
        Ok((table.end().unwrap_or(state.end), table.file_bytes(), table.0.len() as u64))
    }

    /// Opens the stream's file. If `table` is `None`, fills it by scanning the file.
    pub(super) fn open_with_table<'a>(
        &self,
        key: &Key,
        state: StreamState,
        table: &'a mut Option<PieceTable>,
    ) -> io::Result<(File, &'a mut PieceTable)> {
        let file = File::options().read(true).write(true).open(self.path(key))?;
        let loaded = table.take().map_or_else(|| PieceTable::scan(&file, state.end.offset), Ok)?;
        Ok((file, table.insert(loaded)))
    }

    /// Converts `error` to the store's error type. If it indicates a damaged file, also marks the stream, so that the repair loop
    /// fetches it again from other nodes. The catalog keeps the stream's length, so this node can still report that length to
    /// readers.
    pub(super) fn mark_damaged(&self, key: &Key, error: io::Error) -> Error {
        let mut catalog = self.catalog();
        match catalog.state(key) {
            Err(deleted) => deleted,
            Ok(state) if state.local_length() > 0 && is_damage(&error) => {
                if catalog.damaged.insert(key.clone()) {
                    tracing::warn!(%key, %error, "this node's copy is damaged and will be fetched again");
                }
                Error::Unavailable(format!("the copy of {key} is damaged and being repaired; try again"))
            }
            Ok(_) => error.into(),
        }
    }

    /// Discards this node's bytes of the stream. The copy is then empty, and the next append starts at `base`.
    fn reset_to(&self, key: &Key, base: Point, table: &mut Option<PieceTable>) -> Result<StreamState> {
        *table = None;
        let had_file = self.state(key)?.local_length() > 0;
        let state = self.update(key, |old| StreamState {
            base,
            end: base,
            archived: old.archived.max(base.offset),
            ..StreamState::default()
        })?;
        if had_file {
            self.sync()?;
            self.remove_unused_without_sync(key)?;
        }
        Ok(state)
    }

    /// Removes this node's copy of a stream that the archive holds up to `end`. Does nothing if the stream has grown beyond
    /// `end`.
    pub(crate) fn evict_up_to(&self, key: &Key, end: Point) -> Result<()> {
        let stream_lock = self.stream_lock(key);
        let mut table = stream_lock.lock();
        if self.state(key)?.end.offset <= end.offset {
            self.reset_to(key, end, &mut table)?;
        }
        Ok(())
    }

    /// Discards this node's copy, because a majority of the nodes has different bytes. The copy is marked as damaged, so that the
    /// repair loop fetches the majority's bytes.
    pub(crate) fn discard_diverged(&self, key: &Key, majority_state: StreamState) -> Result<()> {
        let stream_lock = self.stream_lock(key);
        let mut table = stream_lock.lock();
        *table = None;
        ignore_not_found(fs::remove_file(self.path(key)))?;
        self.update(key, |_| majority_state)?;
        self.mark_damaged(key, damage_error());
        Ok(())
    }

    /// Removes the files for `key` if the stream or scope is deleted, or if this node keeps none of the stream's bytes any more.
    pub(crate) fn remove_files_if_unused(&self, key: &Key) -> Result<()> {
        if self.path(key).exists() || self.damaged_file_path(key).exists() {
            let stream_lock = self.stream_lock(key);
            let _table = stream_lock.lock();
            self.sync()?;
            self.remove_unused_without_sync(key)?;
        }
        Ok(())
    }

    /// Like [`Self::remove_files_if_unused`], but neither locks the stream nor syncs the ledger.
    pub(super) fn remove_unused_without_sync(&self, key: &Key) -> io::Result<()> {
        let scope = Key::of_scope(&key.scope);
        // `state` fails only if the stream or scope is deleted.
        if self.state(&scope).is_err() {
            return ignore_not_found(fs::remove_dir_all(self.path(&scope)));
        }
        match self.state(key) {
            Ok(state) if state.local_length() > 0 => return Ok(()),
            Ok(_) => {}
            Err(_) => ignore_not_found(fs::remove_file(self.damaged_file_path(key)))?,
        }
        ignore_not_found(fs::remove_file(self.path(key)))
    }

    /// The path at which a file that could not be repaired is kept.
    pub(super) fn damaged_file_path(&self, key: &Key) -> PathBuf {
        self.dir.join(format!("streams/{}~damaged", key.path()))
    }
}

pub(crate) fn conflict_error(key: &Key) -> Error {
    Error::Conflict(format!("{key} already has different bytes at this offset; write these under a new name"))
}

/// Scans the stream files and updates the catalog wherever a file holds more bytes than the catalog records. This is needed when
/// the ledger is missing or damaged.
pub(super) fn recover_lengths(streams_dir: &Path, catalog: &mut Catalog) -> io::Result<()> {
    let list_dir = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in list_dir(streams_dir).flat_map(|scope| list_dir(&scope)) {
        let key = path.strip_prefix(streams_dir).ok().and_then(Path::to_str).and_then(Key::from_path);
        let Some((recorded, key)) = key.and_then(|key| Some((catalog.state(&key).ok()?, key))) else {
            continue;
        };
        if path.metadata()?.len() == recorded.size {
            continue;
        }
        let file = File::open(&path)?;
        let mut table = PieceTable::scan(&file, u64::MAX)?;
        // The last piece might have been written only in part.
        table.0.pop_if(|last| last.read(&file).is_err());
        if let (Some(first), Some(end)) = (table.0.first(), table.end())
            && end.offset > recorded.end.offset
        {
            file.sync_data()?;
            let (size, pieces) = (table.file_bytes(), table.0.len() as u64);
            catalog.set(&key, StreamState { base: first.start, end, size, pieces, ..recorded });
        }
    }
    Ok(())
}
