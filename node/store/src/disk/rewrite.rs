//! Rewrites the file of a stream to compact or repair it. The file is a series of compressed pieces, which a `PieceTable` lists.
//! Compacting merges small pieces into large ones. Repairing replaces damaged bytes with those from another node's copy of the
//! stream.
//!
//! The new file is called the draft. While it is written, appends still go to the old file. Only one rewrite runs at a time.

use std::fs::{self, File};
use std::io;

use super::pieces::PieceTable;
use super::{Disk, conflict_error, ignore_not_found, make_dir, sync_parent};
use crate::wire::{Chunk, Point, StreamState};
use crate::{CHUNK_MAX, Key, Result};

pub(crate) struct Draft {
    file: File,
    table: PieceTable,
    /// The stream's state when the draft was created. Its `base` and `end` are the stream positions at which the old file began
    /// and ended.
    initial_state: StreamState,
}

impl Draft {
    /// The position in the stream up to which the draft has been written. A `Point` is an offset, together with the checksum of
    /// all bytes before it.
    pub(crate) fn end(&self) -> Point {
        self.table.end().unwrap_or(self.initial_state.base)
    }

    /// Appends `chunk`, which must start where the draft ends. `key` identifies the stream in the error message.
    pub(crate) fn append(&mut self, key: &Key, chunk: &Chunk) -> Result<()> {
        if chunk.start != self.end() {
            return Err(conflict_error(key));
        }
        Ok(self.table.add(&self.file, chunk)?)
    }
}

impl Disk {
    pub(crate) fn create_draft(&self, initial_state: StreamState) -> Result<Draft> {
        // The draft must not use any of the disk space that is reserved for the Raft log.
        let percent_of_reserve_to_keep = 100;
        self.check_free(initial_state.size, percent_of_reserve_to_keep)?;
        Ok(Draft { file: File::create(self.dir.join("draft"))?, table: PieceTable::default(), initial_state })
    }

    pub(crate) fn remove_draft(&self) -> io::Result<()> {
        ignore_not_found(fs::remove_file(self.dir.join("draft")))
    }

    /// Replaces the file of the stream `key` with `draft`, after copying into the draft whatever was appended in the meantime.
    ///
    /// The draft might end before the position at which the stream ended when the rewrite began. This means that no intact copy
    /// of the following bytes was found. The stream is then truncated to the draft's end, and the old file is kept under another
    /// name.
    pub(crate) fn replace_with_draft(&self, key: &Key, mut draft: Draft) -> Result<()> {
        // Appends wait while the stream's lock is held, so sync what the draft has so far before taking the lock.
        draft.file.sync_data()?;
        let table_mutex = self.stream_lock(key);
        let mut table = table_mutex.lock();
        let (state, path) = (self.state(key)?, self.path(key));
        let truncates = draft.end().offset < draft.initial_state.end.offset;
        // Abandon the draft if the file now begins at another position, or if truncating would drop newly appended bytes.
        if state.base != draft.initial_state.base || (truncates && state.end != draft.initial_state.end) {
            return Ok(());
        }
        while !truncates && draft.end().offset < state.end.offset {
            let loaded = self.open_with_table(key, state, &mut table);
            let chunk =
                loaded.and_then(|(file, table)| table.read(&file, draft.end().offset, CHUNK_MAX as u64));
            draft.append(key, &chunk.map_err(|error| self.mark_damaged(key, error))?)?;
        }
        if truncates {
            ignore_not_found(fs::remove_file(self.damaged_file_path(key)))?;
            ignore_not_found(fs::hard_link(&path, self.damaged_file_path(key)))?;
        } else if draft.end() != state.end {
            return Err(conflict_error(key));
        }
        draft.file.sync_data()?;
        // `self.sync()` syncs the ledger, the file that records the length of each stream. This must precede the rename: after a
        // crash, an outdated length in the ledger might fall in the middle of one of the new, larger pieces.
        self.sync()?;
        // Forget the cached piece table of the old file.
        *table = None;
        path.parent().map_or(Ok(()), make_dir)?;
        fs::rename(self.dir.join("draft"), &path)?;
        sync_parent(&path)?;
        let (end, size, pieces) = (draft.end(), draft.table.file_bytes(), draft.table.0.len() as u64);
        let updated = self.update(key, |old| StreamState { end, size, pieces, ..old });
        // The catalog is the in-memory list of all streams and their states.
        self.catalog().damaged.remove(key);
        // Remove the file again if the stream no longer needs it, for example because the stream was deleted meanwhile.
        self.remove_unused_without_sync(key)?;
        updated.and_then(|_| self.sync())
    }
}
