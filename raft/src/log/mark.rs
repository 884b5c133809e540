//! The high-water mark records this node's Raft vote, and how far its Raft log has been synced to disk. The mark is kept in a
//! small file outside the log database. At startup, the node compares its log with the mark, to detect whether it has lost
//! entries that it had acknowledged (rule P19 in docs/internals/protocol.md).
//!
//! The file has two slots of a fixed size, and each write overwrites the older slot. A write therefore never changes the file's
//! size or damages the previous mark. While the log changes, a background thread writes the mark about once a second.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use prost::Message;
use stratavore_proto::raft as pb;

use crate::codec;
use crate::log::sync_point;
use crate::record::raft_types::{decode_message, log_id_from_pb, log_id_to_pb, vote_from_pb, vote_to_pb};
use crate::types::{LogId, Vote};

/// The size of a slot: one page, so that the two slots share no disk sector.
const SLOT_BYTES: usize = 4096;

/// The pause between two writes. It keeps the mark less than a second behind the synced log.
const WRITE_INTERVAL: Duration = Duration::from_millis(900);

/// What is known to be on disk: the vote, the id of the last log entry, and the id of the last entry that was purged from the
/// start of the log.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Mark {
    pub(crate) vote: Option<Vote>,
    pub(crate) last: Option<LogId>,
    pub(crate) purged: Option<LogId>,
}

impl Mark {
    fn encode(&self) -> Vec<u8> {
        pb::HighWaterMark {
            vote: self.vote.as_ref().map(vote_to_pb),
            last: self.last.as_ref().map(log_id_to_pb),
            purged: self.purged.as_ref().map(log_id_to_pb),
        }
        .encode_to_vec()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mark: pb::HighWaterMark = decode_message(bytes).ok()?;
        Some(Self {
            vote: mark.vote.map(vote_from_pb),
            last: mark.last.map(log_id_from_pb),
            purged: mark.purged.map(log_id_from_pb),
        })
    }
}

/// A new value for one field of the mark. Updates must be applied in the order of the corresponding writes to the log.
#[derive(Debug, Clone)]
pub(crate) enum MarkUpdate {
    Vote(Vote),
    Last(Option<LogId>),
    Purged(LogId),
}

/// The open file, and the mark that was last written to it.
#[derive(Debug)]
pub(crate) struct MarkFile {
    file: File,
    /// The sequence number of the last write. Each slot stores the number of its write, so the slot with the higher number is
    /// newer.
    sequence: u64,
    written: Mark,
}

impl MarkFile {
    /// Creates the file with an empty mark. The caller must sync the directory.
    ///
    /// # Errors
    /// When the file already exists or cannot be written.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        file.write_all_at(&[0; 2 * SLOT_BYTES], 0)?;
        file.sync_all()?;
        let mut this = Self { file, sequence: 0, written: Mark::default() };
        this.write(Mark::default())?;
        Ok(this)
    }

    /// Opens the file and loads the mark from the newest intact slot. Returns `None` if neither slot is intact.
    ///
    /// # Errors
    /// When the file is absent or cannot be read.
    pub(crate) fn open(path: &Path) -> io::Result<Option<Self>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let newest =
            (0..2_u64).filter_map(|slot| read_slot(&file, slot)).max_by_key(|(sequence, _)| *sequence);
        Ok(newest.map(|(sequence, written)| Self { file, sequence, written }))
    }

    pub(crate) fn last_written(&self) -> &Mark {
        &self.written
    }

    /// Writes and syncs `mark` into the older slot.
    pub(crate) fn write(&mut self, mark: Mark) -> io::Result<()> {
        let sequence = self.sequence + 1;
        // The second argument is the checksum of the previous record. Log entries use it, but a mark does not.
        let (checksummed, _) = codec::wrap_with_checksum(sequence, 0, &mark.encode());
        // A slot holds the sequence number (8 bytes), the length of the checksummed mark (4 bytes), and that mark.
        let mut slot = vec![0_u8; SLOT_BYTES];
        let end = 12 + checksummed.len();
        if end > SLOT_BYTES {
            return Err(io::Error::other("the high-water mark outgrew its slot"));
        }
        slot[..8].copy_from_slice(&sequence.to_le_bytes());
        slot[8..12].copy_from_slice(&(u32::try_from(checksummed.len()).unwrap_or(0)).to_le_bytes());
        slot[12..end].copy_from_slice(&checksummed);
        // `sync_point::reached` lets crash tests abort the process between the steps. Outside tests it does nothing.
        sync_point::reached();
        self.file.write_all_at(&slot, (sequence % 2) * SLOT_BYTES as u64)?;
        sync_point::reached();
        self.file.sync_data()?;
        sync_point::reached();
        self.sequence = sequence;
        self.written = mark;
        Ok(())
    }
}

/// Returns the slot's sequence number and mark, or `None` if the slot is empty or damaged.
fn read_slot(file: &File, slot: u64) -> Option<(u64, Mark)> {
    let mut bytes = vec![0_u8; SLOT_BYTES];
    file.read_exact_at(&mut bytes, slot * SLOT_BYTES as u64).ok()?;
    let sequence = u64::from_le_bytes(bytes[..8].try_into().ok()?);
    let length = usize::try_from(u32::from_le_bytes(bytes[8..12].try_into().ok()?)).ok()?;
    let checksummed = bytes.get(12..12 + length)?;
    let record = codec::verify_and_unwrap(sequence, checksummed).ok()?;
    Some((sequence, Mark::decode(record.body)?))
}

#[derive(Debug)]
struct KeeperState {
    file: MarkFile,
    /// What the log has synced so far. It is written to the file within [`WRITE_INTERVAL`].
    durable: Mark,
    stopping: bool,
}

/// Keeps the mark file of a running node up to date. When the log grows, the background thread writes the new mark a little
/// later. When the log is about to be truncated, the mark is written at once.
#[derive(Debug, Clone)]
pub(crate) struct MarkKeeper {
    /// The condition variable wakes the background thread.
    shared: Arc<(Mutex<KeeperState>, Condvar)>,
}

/// A handle to the background thread. The handle is dropped when the Raft log is closed. The thread then writes any pending
/// change and exits.
#[derive(Debug)]
pub(crate) struct MarkThread {
    keeper: MarkKeeper,
    thread: Option<JoinHandle<()>>,
}

impl MarkKeeper {
    /// Starts the background thread. `durable` describes the log as it was found at startup.
    pub(crate) fn start(
        file: MarkFile,
        durable: Mark,
        on_failure: impl Fn(String) + Send + 'static,
    ) -> io::Result<(Self, MarkThread)> {
        let state = KeeperState { file, durable, stopping: false };
        let keeper = Self { shared: Arc::new((Mutex::new(state), Condvar::new())) };
        let worker = keeper.clone();
        let thread = std::thread::Builder::new().name("high-water-mark".into()).spawn(move || {
            if let Err(error) = worker.run() {
                on_failure(format!("the high-water mark cannot be written: {error}"));
            }
        })?;
        Ok((keeper.clone(), MarkThread { keeper, thread: Some(thread) }))
    }

    fn lock(&self) -> MutexGuard<'_, KeeperState> {
        self.shared.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records updates that a completed sync made durable.
    pub(crate) fn advance(&self, updates: impl IntoIterator<Item = MarkUpdate>) {
        let mut state = self.lock();
        // Otherwise the thread finds the change after its pause, and waking it would cost a context switch for each sync.
        let might_be_idle = state.durable == state.file.written;
        for update in updates {
            match update {
                MarkUpdate::Vote(vote) => state.durable.vote = Some(vote),
                MarkUpdate::Last(last) => state.durable.last = last,
                MarkUpdate::Purged(purged) => state.durable.purged = Some(purged),
            }
        }
        if might_be_idle && state.durable != state.file.written {
            self.shared.1.notify_one();
        }
    }

    /// Moves the mark back to the entry `last`, and syncs the file. Call this before truncating the log. Otherwise a crash could
    /// leave the log shorter than the mark says, which would look like lost entries.
    pub(crate) fn lower(&self, last: Option<LogId>) -> io::Result<()> {
        let mut state = self.lock();
        state.durable.last = last;
        let durable = state.durable.clone();
        state.file.write(durable)
    }

    /// Writes the current mark without waiting for the background thread.
    pub(crate) fn write_now(&self) -> io::Result<()> {
        let mut state = self.lock();
        if state.durable == state.file.written {
            return Ok(());
        }
        let durable = state.durable.clone();
        state.file.write(durable)
    }

    fn run(&self) -> io::Result<()> {
        let (_, changed) = &*self.shared;
        let mut state = self.lock();
        loop {
            while !state.stopping && state.durable == state.file.written {
                state = changed.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
            if state.durable != state.file.written {
                let durable = state.durable.clone();
                state.file.write(durable)?;
            }
            if state.stopping {
                return Ok(());
            }
            // Wait before the next write, unless the thread is told to stop.
            state = changed
                .wait_timeout_while(state, WRITE_INTERVAL, |state| !state.stopping)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }
}

impl Drop for MarkThread {
    fn drop(&mut self) {
        self.keeper.lock().stopping = true;
        self.keeper.shared.1.notify_all();
        if let Some(thread) = self.thread.take() {
            // `join` fails only if the thread panicked, and that panic has already been reported.
            drop(thread.join());
        }
    }
}

/// Whether `position` is at or after `mark`. Log ids are ordered by term, then by index.
pub(crate) fn is_at_or_after(position: Option<&LogId>, mark: Option<&LogId>) -> bool {
    position >= mark
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    fn mark(term: u64, index: u64) -> Mark {
        Mark { vote: Some(Vote::new_committed(term, 1)), last: Some(log_id(term, index)), purged: None }
    }

    #[test]
    fn p19_the_newest_intact_slot_is_used() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let mut file = MarkFile::create(&path).unwrap();
        file.write(mark(1, 5)).unwrap();
        file.write(mark(1, 6)).unwrap();
        let newest_slot = file.sequence % 2;
        drop(file);
        assert_eq!(MarkFile::open(&path).unwrap().unwrap().last_written(), &mark(1, 6));

        let raw_file = OpenOptions::new().write(true).open(&path).unwrap();
        raw_file.write_all_at(&[0xff; 64], newest_slot * SLOT_BYTES as u64 + 8).unwrap();
        assert_eq!(MarkFile::open(&path).unwrap().unwrap().last_written(), &mark(1, 5));

        raw_file.write_all_at(&[0xff; 64], (1 - newest_slot) * SLOT_BYTES as u64 + 8).unwrap();
        assert!(MarkFile::open(&path).unwrap().is_none());
    }

    #[test]
    fn p19_a_lowered_mark_is_written_at_once_and_shutdown_writes_an_advanced_mark() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let file = MarkFile::create(&path).unwrap();
        let (keeper, thread) = MarkKeeper::start(file, Mark::default(), |e| panic!("{e}")).unwrap();
        keeper.advance([MarkUpdate::Vote(Vote::new_committed(2, 1)), MarkUpdate::Last(Some(log_id(2, 9)))]);
        keeper.lower(Some(log_id(2, 4))).unwrap();
        assert_eq!(MarkFile::open(&path).unwrap().unwrap().last_written(), &mark(2, 4));
        keeper.advance([MarkUpdate::Last(Some(log_id(2, 7)))]);
        drop(thread);
        assert_eq!(MarkFile::open(&path).unwrap().unwrap().last_written(), &mark(2, 7));
    }

    #[test]
    fn p19_the_mark_follows_the_log_whether_its_thread_is_idle_or_pausing() {
        let dir = tempfile::tempdir().unwrap();
        let file = MarkFile::create(&dir.path().join("mark")).unwrap();
        let (keeper, _thread) = MarkKeeper::start(file, Mark::default(), |e| panic!("{e}")).unwrap();
        for (index, pause) in [(2, Duration::ZERO), (4, Duration::ZERO), (6, WRITE_INTERVAL * 3 / 2)] {
            std::thread::sleep(pause);
            (index - 1..=index).for_each(|index| keeper.advance([MarkUpdate::Last(Some(log_id(1, index)))]));
            let is_written = (0..6000).any(|_| {
                std::thread::sleep(Duration::from_millis(10));
                keeper.lock().file.written.last == Some(log_id(1, index))
            });
            assert!(is_written, "{index}");
        }
    }
}
