//! Reads, extends and removes this node's files of streams, the session store's append-only byte sequences. A file consists of
//! compressed pieces, which a `Table` lists. The ledger is the log on disk of each stream's length and state. Bytes are synced
//! before the ledger names them, and the ledger is synced before a file is removed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::catalog::Catalog;
use super::pieces::{Table, damage, is_damage};
use super::{Disk, make_dir, sync_parent, unless_missing};
use crate::node::lock;
use crate::wire::{Chunk, Point, State};
use crate::{CHUNK_MAX, Error, Key, Result};

impl Disk {
    /// Reads at most `max` bytes. The chunk is empty if this node has no intact bytes at `offset`.
    pub(crate) fn read(&self, key: &Key, offset: u64, max: u64) -> Result<Chunk> {
        let slot = self.slot(key);
        let mut table = lock(&slot);
        let state = self.state(key)?;
        if !state.holds(offset) {
            return Ok(Chunk::default());
        }
        let max = max.min(CHUNK_MAX as u64);
        let read = self.load(key, state, &mut table).and_then(|(file, table)| table.read(&file, offset, max));
        match read.map_err(|error| self.mark_damaged(key, error)) {
            Err(Error::Unavailable(_)) => Ok(Chunk::default()),
            other => other,
        }
    }

    /// Appends the new part of `chunk`, or nothing if that would leave a gap. The archive (the copy in object storage) has
    /// everything before `base`.
    pub(crate) fn write(&self, key: &Key, base: Point, chunk: &Chunk) -> Result<State> {
        let slot = self.slot(key);
        let mut table = lock(&slot);
        let mut state = self.state(key)?;
        if state.end.offset < base.offset {
            state = self.begin_at(key, base, &mut table)?;
        }
        if self.catalog().damaged.contains(key) {
            return Err(self.mark_damaged(key, damage()));
        }
        if chunk.start.offset > state.end.offset {
            return Ok(state);
        }
        let new = chunk.part(state.end.offset, u64::MAX);
        if !self
            .matches_up_to(key, state, &mut table, new.start)
            .map_err(|error| self.mark_damaged(key, error))?
        {
            return Err(conflict(key));
        }
        if new.bytes.is_empty() {
            return Ok(state);
        }
        self.check_capacity(key, new.bytes.len() as u64)?;
        let added = self.add(key, state, &mut table, &new).map_err(|error| self.mark_damaged(key, error));
        let result =
            added.and_then(|(end, size, pieces)| self.update(key, |old| State { end, size, pieces, ..old }));
        if result.is_err() {
            *table = None;
            // The stream may have been deleted, and its files removed, just before this file was created.
            self.remove_unused(key)?;
        }
        result
    }

    /// Whether this node's copy has the same bytes before `point`, judged by the checksum in `point`.
    fn matches_up_to(
        &self,
        key: &Key,
        state: State,
        table: &mut Option<Table>,
        point: Point,
    ) -> io::Result<bool> {
        if state.held() == 0 || point.offset < state.base.offset {
            return Ok(point.offset < state.base.offset || point == state.end);
        }
        let (file, table) = self.load(key, state, table)?;
        if table.end() != Some(state.end) || file.metadata()?.len() < table.size() {
            return Err(damage());
        }
        if point.offset == state.end.offset {
            return Ok(point == state.end);
        }
        Ok(table.from(point.offset)?.0.start == point || table.read(&file, point.offset, 0)?.start == point)
    }

    fn add(
        &self,
        key: &Key,
        state: State,
        table: &mut Option<Table>,
        chunk: &Chunk,
    ) -> io::Result<(Point, u64, u64)> {
        let path = self.path(key);
        let (file, table) = if state.held() == 0 {
            path.parent().map_or(Ok(()), make_dir)?;
            (File::create(&path)?, table.insert(Table::default()))
        } else {
            self.load(key, state, table)?
        };
        if file.metadata()?.len() > table.size() {
            file.set_len(table.size())?;
        }
        table.add(&file, chunk)?;
        file.sync_data()?;
        if state.held() == 0 {
            sync_parent(&path)?;
        }
        Ok((table.end().unwrap_or(state.end), table.size(), table.0.len() as u64))
    }

    pub(super) fn load<'a>(
        &self,
        key: &Key,
        state: State,
        table: &'a mut Option<Table>,
    ) -> io::Result<(File, &'a mut Table)> {
        let file = File::options().read(true).write(true).open(self.path(key))?;
        let known = table.take().map_or_else(|| Table::scan(&file, state.end.offset), Ok)?;
        Ok((file, table.insert(known)))
    }

    /// If `error` means damage, records that for the repair loop. The stream's length stays known, so the node still counts in a
    /// majority for reading.
    pub(super) fn mark_damaged(&self, key: &Key, error: io::Error) -> Error {
        let mut catalog = self.catalog();
        match catalog.state(key) {
            Err(deleted) => deleted,
            Ok(state) if state.held() > 0 && is_damage(&error) => {
                if catalog.damaged.insert(key.clone()) {
                    tracing::warn!(%key, %error, "this node's copy is damaged and will be fetched again");
                }
                Error::Unavailable(format!("the copy of {key} is damaged and being repaired; try again"))
            }
            Ok(_) => error.into(),
        }
    }

    /// Drops this node's bytes of the stream, and lets its copy continue from `base`.
    fn begin_at(&self, key: &Key, base: Point, table: &mut Option<Table>) -> Result<State> {
        *table = None;
        let had_file = self.state(key)?.held() > 0;
        let state = self.update(key, |old| State {
            base,
            end: base,
            archived: old.archived.max(base.offset),
            ..State::default()
        })?;
        if had_file {
            self.sync()?;
            self.remove_unused(key)?;
        }
        Ok(state)
    }

    /// Evicts a stream that the archive has up to `end`, unless it has grown beyond that.
    pub(crate) fn evict_up_to(&self, key: &Key, end: Point) -> Result<()> {
        let slot = self.slot(key);
        let mut table = lock(&slot);
        if self.state(key)?.end.offset <= end.offset {
            self.begin_at(key, end, &mut table)?;
        }
        Ok(())
    }

    /// Discards bytes that a majority contradicts. The majority's bytes are then fetched as for any damage.
    pub(crate) fn discard_diverged(&self, key: &Key, theirs: State) -> Result<()> {
        let slot = self.slot(key);
        let mut table = lock(&slot);
        *table = None;
        unless_missing(fs::remove_file(self.path(key)))?;
        self.update(key, |_| theirs)?;
        self.mark_damaged(key, damage());
        Ok(())
    }

    /// Removes the files of deleted or evicted streams.
    pub(crate) fn sweep(&self, key: &Key) -> Result<()> {
        if self.path(key).exists() || self.path_aside(key).exists() {
            let slot = self.slot(key);
            let _table = lock(&slot);
            self.sync()?;
            self.remove_unused(key)?;
        }
        Ok(())
    }

    pub(super) fn remove_unused(&self, key: &Key) -> io::Result<()> {
        let scope = Key::of_scope(&key.scope);
        if self.state(&scope).is_err() {
            return unless_missing(fs::remove_dir_all(self.path(&scope)));
        }
        match self.state(key) {
            Ok(state) if state.held() > 0 => return Ok(()),
            Ok(_) => {}
            Err(_) => unless_missing(fs::remove_file(self.path_aside(key)))?,
        }
        unless_missing(fs::remove_file(self.path(key)))
    }

    /// The path at which a file that could not be repaired is kept.
    pub(super) fn path_aside(&self, key: &Key) -> PathBuf {
        self.dir.join(format!("streams/{}~damaged", key.path()))
    }
}

pub(crate) fn conflict(key: &Key) -> Error {
    Error::Conflict(format!("{key} already has different bytes at this offset; write these under a new name"))
}

/// Adds to the catalog the stream lengths that a missing or damaged ledger lacks, by scanning the files.
pub(super) fn recover(streams: &Path, catalog: &mut Catalog) -> io::Result<()> {
    let inside = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in inside(streams).flat_map(|scope| inside(&scope)) {
        let key = path.strip_prefix(streams).ok().and_then(Path::to_str).and_then(Key::from_path);
        let Some((known, key)) = key.and_then(|key| Some((catalog.state(&key).ok()?, key))) else { continue };
        if path.metadata()?.len() == known.size {
            continue;
        }
        let file = File::open(&path)?;
        let mut table = Table::scan(&file, u64::MAX)?;
        table.0.pop_if(|last| last.read(&file).is_err());
        if let (Some(first), Some(end)) = (table.0.first(), table.end())
            && end.offset > known.end.offset
        {
            file.sync_data()?;
            let (size, pieces) = (table.size(), table.0.len() as u64);
            catalog.set(&key, State { base: first.start, end, size, pieces, ..known });
        }
    }
    Ok(())
}
