//! Rewrites the file of a stream (an append-only byte sequence of the session store) to compact or repair it. The new file, the
//! draft, is written beside the old one, which keeps taking appends. Only one rewrite runs at a time.

use std::fs::{self, File};
use std::io;

use super::pieces::Table;
use super::{Disk, conflict, make_dir, sync_parent, unless_missing};
use crate::node::lock;
use crate::wire::{Chunk, Point, State};
use crate::{CHUNK_MAX, Key, Result};

pub(crate) struct Draft {
    file: File,
    table: Table,
    /// The stream's state when the draft was begun.
    begun: State,
}

impl Draft {
    pub(crate) fn end(&self) -> Point {
        self.table.end().unwrap_or(self.begun.base)
    }

    pub(crate) fn add(&mut self, key: &Key, chunk: &Chunk) -> Result<()> {
        if chunk.start != self.end() {
            return Err(conflict(key));
        }
        Ok(self.table.add(&self.file, chunk)?)
    }
}

impl Disk {
    pub(crate) fn draft(&self, begun: State) -> Result<Draft> {
        self.check_free(begun.size, 100)?;
        Ok(Draft { file: File::create(self.dir.join("draft"))?, table: Table::default(), begun })
    }

    pub(crate) fn remove_draft(&self) -> io::Result<()> {
        unless_missing(fs::remove_file(self.dir.join("draft")))
    }

    /// Replaces the file with `draft`. A draft that ends early truncates the stream there.
    pub(crate) fn replace(&self, key: &Key, mut draft: Draft) -> Result<()> {
        // Sync most of the draft before taking the lock, which makes appends wait.
        draft.file.sync_data()?;
        let slot = self.slot(key);
        let mut table = lock(&slot);
        let (state, path) = (self.state(key)?, self.path(key));
        let cut = draft.end().offset < draft.begun.end.offset;
        if state.base != draft.begun.base || (cut && state.end != draft.begun.end) {
            return Ok(());
        }
        while !cut && draft.end().offset < state.end.offset {
            let loaded = self.load(key, state, &mut table);
            let read =
                loaded.and_then(|(file, table)| table.read(&file, draft.end().offset, CHUNK_MAX as u64));
            draft.add(key, &read.map_err(|error| self.mark_damaged(key, error))?)?;
        }
        if cut {
            unless_missing(fs::remove_file(self.path_aside(key)))?;
            unless_missing(fs::hard_link(&path, self.path_aside(key)))?;
        } else if draft.end() != state.end {
            return Err(conflict(key));
        }
        draft.file.sync_data()?;
        // Sync the ledger (the log of stream lengths) first. After a crash it must not name a length in the middle of a compacted
        // piece.
        self.sync()?;
        *table = None;
        path.parent().map_or(Ok(()), make_dir)?;
        fs::rename(self.dir.join("draft"), &path)?;
        sync_parent(&path)?;
        let (end, size, pieces) = (draft.end(), draft.table.size(), draft.table.0.len() as u64);
        let updated = self.update(key, |old| State { end, size, pieces, ..old });
        self.catalog().damaged.remove(key);
        self.remove_unused(key)?;
        updated.and_then(|_| self.sync())
    }
}
