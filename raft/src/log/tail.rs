//! [`Tail`] is the part of the Raft log store that is kept in memory. It holds the vote, the log's size, and the ids of three
//! entries: the last committed, the last purged and the last stored. It also caches the newest entries, hence its name. This file
//! also has the scan that checks the stored log at startup.

use std::collections::VecDeque;
use std::io;

use openraft::LogIdOptionExt;
use rocksdb::{DB, IteratorMode};
use stratavore_proto::raft as pb;

use crate::codec;
use crate::db::{LOGS, column_family, to_io_error};
use crate::log::store::{MetaCell, decode_entry, read_cell};
use crate::record::raft_types::{log_id_from_pb, vote_from_pb};
use crate::types::{LogEntry, LogId, Vote};

/// The maximum number of entries in the cache. Entries are read from the cache to be applied and to be sent to followers. Older
/// entries are read from disk.
const CACHE_ENTRIES_MAX: usize = 4096;
/// The maximum size of the cache, measured by the entries' size on disk. The memory used is larger: the leader also keeps the
/// entries in decoded form, which takes several times as much space.
const CACHE_BYTES_MAX: usize = 2 << 20;

/// The log's size is tracked per group of this many entries. Purging by size removes whole groups.
const SIZE_GROUP_ENTRIES: u64 = 1024;

/// What the log store knows about its log without reading the disk.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    /// The value of `committed` that is stored in the database. It can lag behind `committed`.
    pub(crate) stored_committed: Option<LogId>,
    /// Id of the last entry that was purged, that is, deleted from the front of the log.
    pub(crate) purged: Option<LogId>,
    /// Id of the last entry present; `None` when the log is empty or all of it is purged.
    pub(crate) last: Option<LogId>,
    /// Index of the first entry present.
    first_index: Option<u64>,
    /// The checksum of the last entry. The next entry stores it, which links the entries into a chain.
    pub(crate) checksum: u32,
    /// The newest entries, contiguous up to `last`, with their stored size.
    cache: VecDeque<(LogEntry, usize)>,
    cache_bytes: usize,
    /// For each group of up to [`SIZE_GROUP_ENTRIES`] entries: the index of its first entry, and its stored bytes.
    groups: VecDeque<(u64, u64)>,
    /// The stored bytes of all groups together.
    total_bytes: u64,
}

/// The result of checking a stored log.
#[derive(Debug)]
pub(crate) enum Scan {
    Intact(Tail),
    /// `index` is the first bad entry, and `tail` covers all entries before it.
    Damaged {
        tail: Tail,
        index: u64,
        error: io::Error,
    },
}

impl Tail {
    /// Reads the whole log. Checks that every checksum is correct, that each entry stores the checksum of its predecessor, and
    /// that no entry is missing (rule P19 in docs/internals/protocol.md).
    ///
    /// # Errors
    /// When stored metadata, such as the vote, is damaged, or the database cannot be read at all.
    pub(crate) fn scan(db: &DB) -> io::Result<Scan> {
        // A cell is a single value of metadata that is stored beside the entries.
        let committed = read_cell::<pb::LogId>(db, MetaCell::Committed)?.map(log_id_from_pb);
        let mut tail = Self {
            vote: read_cell::<pb::Vote>(db, MetaCell::Vote)?.map(vote_from_pb),
            committed,
            stored_committed: committed,
            purged: read_cell::<pb::LogId>(db, MetaCell::Purged)?.map(log_id_from_pb),
            ..Self::default()
        };
        for item in db.iterator_cf(column_family(db, LOGS)?, IteratorMode::Start) {
            let expected = tail.last.or(tail.purged).next_index();
            let checked =
                item.map_err(to_io_error).and_then(|(key, value)| tail.check_entry(expected, &key, &value));
            match checked {
                Ok((entry, bytes, checksum)) => tail.extend(vec![(entry, bytes)], checksum),
                Err(error) => return Ok(Scan::Damaged { tail, index: expected, error }),
            }
        }
        Ok(Scan::Intact(tail))
    }

    /// Checks and decodes the stored entry that must have the index `expected`. Returns the entry, its stored size and its
    /// checksum.
    fn check_entry(&self, expected: u64, key: &[u8], value: &[u8]) -> io::Result<(LogEntry, usize, u32)> {
        let invalid = |detail: String| io::Error::new(io::ErrorKind::InvalidData, detail);
        let index = key
            .try_into()
            .map(u64::from_be_bytes)
            .map_err(|_| invalid("a log key is not an index".into()))?;
        if index != expected {
            return Err(invalid(format!("log entry {expected} is missing, the next one is {index}")));
        }
        let record = codec::verify_and_unwrap(index, value)
            .map_err(|error| invalid(format!("log entry {index}: {error}")))?;
        if self.last.is_some() && record.previous_checksum != self.checksum {
            return Err(invalid(format!("log entry {index} does not follow the entry before it")));
        }
        Ok((decode_entry(index, value)?, value.len(), record.checksum))
    }

    /// The index range `[first, next)` of the stored entries.
    pub(crate) fn bounds(&self) -> (u64, u64) {
        match (self.first_index, self.last) {
            (Some(first), Some(last)) => (first, last.index() + 1),
            _ => (0, 0),
        }
    }

    /// Records appended entries, each with its stored size. `checksum` is that of the last one.
    pub(crate) fn extend(&mut self, entries: Vec<(LogEntry, usize)>, checksum: u32) {
        for (entry, bytes) in entries {
            self.first_index = self.first_index.or_else(|| Some(entry.log_id.index()));
            self.last = Some(entry.log_id);
            self.add_size(entry.log_id.index(), bytes as u64);
            self.cache_bytes += bytes;
            self.cache.push_back((entry, bytes));
        }
        self.checksum = checksum;
        while self.cache.len() > CACHE_ENTRIES_MAX
            || (self.cache_bytes > CACHE_BYTES_MAX && self.cache.len() > 1)
        {
            self.evict_oldest();
        }
    }

    fn add_size(&mut self, index: u64, bytes: u64) {
        self.total_bytes += bytes;
        match self.groups.back_mut() {
            Some((first, size)) if index - *first < SIZE_GROUP_ENTRIES => *size += bytes,
            _ => self.groups.push_back((index, bytes)),
        }
    }

    /// Stored bytes of all entries present.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// The index up to which the log must be purged to hold at most `bytes_max`, or `None` if nothing is to be purged. The newest
    /// group is never purged, even if it alone exceeds `bytes_max`.
    pub(crate) fn purge_index_for_size(&self, bytes_max: u64) -> Option<u64> {
        let mut bytes = self.total_bytes;
        let mut upto = None;
        for ((_, size), (next_group_start, _)) in self.groups.iter().zip(self.groups.iter().skip(1)) {
            if bytes <= bytes_max {
                break;
            }
            bytes -= size;
            upto = Some(next_group_start - 1);
        }
        upto
    }

    /// Forgets all entries after `last_kept`, or every entry if that is `None`. `checksum` is the checksum of `last_kept`.
    pub(crate) fn truncate(&mut self, last_kept: Option<LogId>, checksum: u32) {
        self.last = last_kept;
        self.checksum = checksum;
        if last_kept.is_none() {
            self.first_index = None;
        }
        // Drop the groups that begin after `last_kept`. A partly truncated group keeps its whole size, since overestimating is
        // harmless.
        let next = last_kept.next_index();
        while self
            .groups
            .pop_back_if(|(first, _)| *first >= next)
            .map(|(_, size)| self.total_bytes -= size)
            .is_some()
        {}
        while self.cache.back().is_some_and(|(entry, _)| Some(entry.log_id) > last_kept) {
            if let Some((_, bytes)) = self.cache.pop_back() {
                self.cache_bytes -= bytes;
            }
        }
    }

    /// Forgets all entries up to and including `upto`.
    pub(crate) fn purge(&mut self, upto: LogId) {
        self.purged = Some(upto);
        if self.last.is_none_or(|last| last.index() <= upto.index()) {
            (self.first_index, self.last, self.checksum) = (None, None, 0);
        } else {
            self.first_index = self.first_index.map(|first| first.max(upto.index() + 1));
        }
        while self.cache.front().is_some_and(|(entry, _)| entry.log_id.index() <= upto.index()) {
            self.evict_oldest();
        }
        // A group's size is subtracted only when all of its entries are purged.
        while let Some((_, size)) = self.groups.front().copied() {
            let end =
                self.groups.get(1).map(|(next, _)| *next).or_else(|| self.last.map(|last| last.index() + 1));
            if end.is_some_and(|end| end > upto.index() + 1) {
                break;
            }
            self.total_bytes -= size;
            self.groups.pop_front();
        }
    }

    fn evict_oldest(&mut self) {
        if let Some((_, bytes)) = self.cache.pop_front() {
            self.cache_bytes -= bytes;
        }
    }

    /// Returns the entries in `[start, end)`, or `None` if the entry at `start` is not cached. Returns fewer entries if they
    /// would exceed `bytes_max`, but always at least one.
    pub(crate) fn cached_entries(&self, start: u64, end: u64, bytes_max: usize) -> Option<Vec<LogEntry>> {
        let oldest = self.cache.front()?.0.log_id.index();
        let skip = usize::try_from(start.checked_sub(oldest)?).ok()?;
        let count = usize::try_from(end - start).ok()?;
        let mut bytes = 0;
        let entries: Vec<_> = self
            .cache
            .iter()
            .skip(skip)
            .take(count)
            .take_while(|(_, size)| {
                let is_first = bytes == 0;
                bytes += size;
                is_first || bytes <= bytes_max
            })
            .map(|(entry, _)| entry.clone())
            .collect();
        (!entries.is_empty()).then_some(entries)
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::types::log_id;

    /// A log of 5000 entries of 10 bytes each.
    fn sample_tail() -> Tail {
        let mut tail = Tail::default();
        let entries = (0..5000).map(|index| (LogEntry::new_blank(log_id(1, index)), 10)).collect();
        tail.extend(entries, 0);
        tail
    }

    #[test]
    fn purging_by_size_removes_whole_groups_but_never_the_newest() {
        let mut tail = sample_tail();
        assert_eq!(tail.purge_index_for_size(50_000), None);
        assert_eq!(tail.purge_index_for_size(49_999), Some(1023));
        assert_eq!(tail.purge_index_for_size(30_000), Some(2047));
        assert_eq!(tail.purge_index_for_size(0), Some(4095), "the newest group stays");
        tail.purge(log_id(1, 2047));
        assert_eq!(tail.purge_index_for_size(29_600), None);
        tail.purge(log_id(1, 2100));
        tail.truncate(Some(log_id(1, 3000)), 0);
        assert_eq!(tail.purge_index_for_size(10_240), None, "one group is left");
        tail.purge(log_id(1, 9000));
        assert_eq!((tail.total_bytes, tail.groups.len()), (0, 0));
    }

    #[test]
    fn the_cache_returns_only_recent_entries_within_the_byte_limit() {
        let tail = sample_tail();
        assert!(tail.cached_entries(0, 10, usize::MAX).is_none());
        let entries = tail.cached_entries(4990, 5000, usize::MAX).unwrap();
        assert_eq!(entries.len(), 10);
        assert_eq!(tail.cached_entries(4990, 5000, 25).unwrap().len(), 2);
        assert_eq!(tail.cached_entries(4990, 5000, 1).unwrap().len(), 1, "at least one entry is returned");
    }
}
