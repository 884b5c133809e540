//! Appends to the output log of a runner. A write error never stops the runner: output that cannot be written is counted as
//! dropped.
//!
//! The parent module describes the format. The log is a *ring* of files, called *segments*: when there are too many segments, the
//! oldest is deleted. An *offset* is a position in the runner's output, in bytes. A segment is a sequence of *frames*. A `HEAD`
//! frame sets the *base time*, and each frame's `dt_ms` is the number of milliseconds since that time. A `GAP` frame stands for
//! dropped output.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use stratavore_settings::clock::unix_ms;

use super::reader::Cursor;
use super::{
    FRAME_HEADER_BYTES, Header, PAYLOAD_MAX, SEGMENT_BYTES, SEGMENTS_KEPT, kind, list_segment_offsets,
    segment_path,
};

/// How large the ring may get.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub segment_bytes: u64,
    /// How many segments are kept.
    pub segments: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { segment_bytes: SEGMENT_BYTES, segments: SEGMENTS_KEPT }
    }
}

/// The open log of a running command.
#[derive(Debug)]
pub struct LogWriter {
    /// The log directory as a /proc/self/fd path, which stays valid if the directory is moved.
    dir: PathBuf,
    /// The handle that [`Self::dir`] resolves through.
    _dir_handle: File,
    limits: Limits,
    /// The offset at which each segment on disk begins, oldest segment first. The newest segment is the open one.
    ring: VecDeque<u64>,
    /// The open segment.
    file: File,
    /// The length of the open segment in bytes, counting whole frames only.
    segment_length: u64,
    /// Whether this writer has written a `HEAD` frame.
    has_head: bool,
    /// The base time: the wall-clock time in the last `HEAD` frame.
    base_time_ms: u64,
    /// The offset after the last byte of output, including dropped output.
    offset: u64,
    /// The number of dropped bytes that no `GAP` frame accounts for yet.
    pending_gap_bytes: u64,
    /// The total number of bytes that this writer has dropped.
    dropped: u64,
    /// A reused buffer for the frame that is being written.
    frame: Vec<u8>,
}

impl LogWriter {
    /// Opens the log, or creates it if it does not exist. An existing log is continued; a partly written frame at its end is cut
    /// off first. Opening writes no frames.
    ///
    /// # Errors
    /// When the directory or the first segment cannot be made.
    pub fn open(dir: &Path, limits: Limits) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let dir_handle = File::open(dir)?;
        let dir = PathBuf::from(format!("/proc/self/fd/{}", dir_handle.as_raw_fd()));
        let mut ring: VecDeque<u64> = list_segment_offsets(&dir)?.into();
        let (segment_length, offset) = match ring.back() {
            Some(first_offset) => truncate_partial_frame(&segment_path(&dir, *first_offset), *first_offset)?,
            None => {
                ring.push_back(0);
                (0, 0)
            }
        };
        let file = open_segment(&segment_path(&dir, ring.back().copied().unwrap_or(0)))?;
        Ok(Self {
            dir,
            _dir_handle: dir_handle,
            limits,
            ring,
            file,
            segment_length,
            has_head: false,
            base_time_ms: 0,
            offset,
            pending_gap_bytes: 0,
            dropped: 0,
            frame: Vec::new(),
        })
    }

    /// The log directory, as a path that is valid in this process only.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Offset after the last byte of output, including dropped output.
    #[must_use]
    pub const fn end_offset(&self) -> u64 {
        self.offset
    }

    /// The number of output bytes that were dropped.
    #[must_use]
    pub const fn dropped_bytes(&self) -> u64 {
        self.dropped
    }

    /// Offset of the oldest byte still on disk.
    #[must_use]
    pub fn oldest_offset(&self) -> u64 {
        self.ring.front().copied().unwrap_or(0)
    }

    /// Records output from stdout or stderr; `stream_kind` is [`kind::OUT`] or [`kind::ERR`]. Output that cannot be written is
    /// dropped.
    pub fn record_output(&mut self, stream_kind: u8, data: &[u8]) {
        for piece in data.chunks(PAYLOAD_MAX) {
            self.rotate_if_full();
            if self.has_capacity() && self.write_pending_gap() && self.append(stream_kind, piece).is_ok() {
                self.offset += piece.len() as u64;
            } else {
                self.offset += piece.len() as u64;
                self.pending_gap_bytes += piece.len() as u64;
                self.dropped += piece.len() as u64;
            }
        }
    }

    /// Records a change of the terminal's size. If the disk is full, the change is silently lost.
    pub fn record_resize(&mut self, rows: u16, cols: u16) {
        let mut payload = [0; 4];
        payload[..2].copy_from_slice(&rows.to_le_bytes());
        payload[2..].copy_from_slice(&cols.to_le_bytes());
        self.append_metadata(kind::RESIZE, &payload);
    }

    /// Marks the end of the output.
    pub fn record_end(&mut self) {
        if self.write_pending_gap() {
            self.append_metadata(kind::END, &[]);
        }
    }

    /// Appends a frame that carries no output. Errors are ignored, since readers can do without such frames.
    fn append_metadata(&mut self, kind: u8, payload: &[u8]) {
        drop(self.append(kind, payload));
    }

    /// Writes a `GAP` frame if dropped output is not accounted for yet. Returns false if that write fails.
    fn write_pending_gap(&mut self) -> bool {
        if self.pending_gap_bytes > 0 && self.append(kind::GAP, &self.pending_gap_bytes.to_le_bytes()).is_ok()
        {
            self.pending_gap_bytes = 0;
        }
        self.pending_gap_bytes == 0
    }

    fn write_head(&mut self, now_ms: u64) {
        let mut payload = [0; 16];
        payload[..8].copy_from_slice(&now_ms.to_le_bytes());
        payload[8..].copy_from_slice(&self.offset.to_le_bytes());
        self.base_time_ms = now_ms;
        self.has_head = true;
        self.append_metadata(kind::HEAD, &payload);
    }

    /// Whether the open segment has room for more output. If no new segment can be created, for example because the directory was
    /// removed, the open segment keeps growing, but only up to the size limit of the whole log.
    fn has_capacity(&self) -> bool {
        self.segment_length < self.limits.segment_bytes.saturating_mul(self.limits.segments.max(1) as u64)
    }

    /// Starts a new segment if the open one has reached `segment_bytes`, and then deletes the oldest segments if there are too
    /// many. Dropped output does not count towards `segment_bytes`, so output that is lost to a full disk never causes old
    /// segments to be deleted.
    fn rotate_if_full(&mut self) {
        // A segment is named after its first offset, so a new one cannot begin at the same offset as the open one.
        if self.segment_length < self.limits.segment_bytes || self.ring.back() == Some(&self.offset) {
            return;
        }
        let path = segment_path(&self.dir, self.offset);
        let Ok(file) = open_segment(&path) else { return };
        // A pending gap must be recorded in the old segment, since the new one is named by the offset after the gap.
        if !self.write_pending_gap() {
            drop(fs::remove_file(path));
            return;
        }
        self.file = file;
        self.segment_length = 0;
        self.ring.push_back(self.offset);
        while self.ring.len() > self.limits.segments.max(1) {
            if let Some(oldest) = self.ring.pop_front() {
                // A segment that cannot be removed only wastes disk space.
                drop(fs::remove_file(segment_path(&self.dir, oldest)));
            }
        }
        self.write_head(unix_ms());
    }

    fn append(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let now_ms = unix_ms();
        let since_head =
            |base_time_ms| now_ms.checked_sub(base_time_ms).and_then(|dt_ms| u32::try_from(dt_ms).ok());
        // `dt_ms` is a `u32`, so it covers only the 49 days after the base time. A time outside that range, such as after the clock
        // was set back, needs a new `HEAD` frame.
        if !self.has_head || since_head(self.base_time_ms).is_none() {
            self.write_head(now_ms);
        }
        let dt_ms = since_head(self.base_time_ms).unwrap_or(0);
        self.frame.clear();
        self.frame.extend_from_slice(&Header { kind, length: payload.len(), dt_ms }.encode());
        self.frame.extend_from_slice(payload);
        match self.file.write_all(&self.frame) {
            Ok(()) => {
                self.segment_length += (FRAME_HEADER_BYTES + payload.len()) as u64;
                Ok(())
            }
            Err(error) => {
                // Part of the frame might have been written. Readers would stop there, so cut that part off.
                self.file.set_len(self.segment_length)?;
                Err(error)
            }
        }
    }
}

fn open_segment(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// Cuts a partly written frame off the end of a segment. Returns the segment's new length, and the output offset at the segment's
/// end.
fn truncate_partial_frame(path: &Path, first_offset: u64) -> io::Result<(u64, u64)> {
    let mut cursor = Cursor::open(path, first_offset)?;
    while cursor.read_frame()?.is_some() {}
    let (length, offset) = (cursor.position(), cursor.offset());
    if fs::metadata(path)?.len() > length {
        OpenOptions::new().write(true).open(path)?.set_len(length)?;
    }
    Ok((length, offset))
}

#[cfg(test)]
mod tests {
    use super::super::reader::{LogReader, Piece};
    use super::*;

    /// Reads from offset `from` to the end, in pieces of at most `max` bytes. Also returns how many bytes in that range were
    /// dropped or deleted.
    fn read_to_end(dir: &Path, from: u64, max: usize) -> (Vec<Piece>, u64) {
        let mut reader = LogReader::new(dir, from);
        let mut pieces = Vec::new();
        while let Some(piece) = reader.read(max).unwrap() {
            pieces.push(piece);
        }
        (pieces, reader.missing_bytes())
    }

    fn concat_data(pieces: &[Piece]) -> Vec<u8> {
        pieces.iter().flat_map(|piece| piece.data.clone()).collect()
    }

    fn numbered_lines(count: usize) -> Vec<u8> {
        (0..count).flat_map(|n| format!("line {n:06}\n").into_bytes()).collect()
    }

    #[test]
    fn reading_from_any_offset_loses_and_repeats_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogWriter::open(dir.path(), Limits { segment_bytes: 500, segments: 100 }).unwrap();
        let text = numbered_lines(300);
        for chunk in text.chunks(37) {
            log.record_output(kind::OUT, chunk);
            log.record_resize(10, 20);
        }
        assert_eq!(log.end_offset(), text.len() as u64);
        assert!(list_segment_offsets(dir.path()).unwrap().len() > 5);
        for from in (0..text.len()).step_by(13) {
            let (pieces, missing) = read_to_end(dir.path(), from as u64, 11);
            assert_eq!(concat_data(&pieces), text[from..], "from {from}");
            assert_eq!(missing, 0);
            assert!(pieces.iter().all(|piece| piece.data.len() <= 11));
        }
    }

    #[test]
    fn the_oldest_segments_are_deleted_and_reported_as_missing() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogWriter::open(dir.path(), Limits { segment_bytes: 1000, segments: 3 }).unwrap();
        let text = numbered_lines(1000);
        for chunk in text.chunks(100) {
            log.record_output(kind::OUT, chunk);
        }
        assert_eq!(list_segment_offsets(dir.path()).unwrap().len(), 3);
        let (pieces, missing) = read_to_end(dir.path(), 0, 4096);
        assert_eq!(missing, log.oldest_offset());
        assert_eq!(concat_data(&pieces), text[usize::try_from(missing).unwrap()..]);
    }

    #[test]
    fn a_log_truncated_anywhere_can_be_reopened_and_continued() {
        let source = tempfile::tempdir().unwrap();
        let mut log = LogWriter::open(source.path(), Limits::default()).unwrap();
        log.record_output(kind::OUT, b"first ");
        log.record_output(kind::OUT, b"second ");
        let whole = fs::read(segment_path(source.path(), 0)).unwrap();
        for cut in 0..=whole.len() {
            let dir = tempfile::tempdir().unwrap();
            fs::write(segment_path(dir.path(), 0), &whole[..cut]).unwrap();
            let mut log = LogWriter::open(dir.path(), Limits::default()).unwrap();
            let kept = usize::try_from(log.end_offset()).unwrap();
            assert!(
                [0, 6, 13].contains(&kept),
                "truncating the file to {cut} bytes kept {kept} bytes of output"
            );
            log.record_output(kind::OUT, b"third");
            let (pieces, missing) = read_to_end(dir.path(), 0, 100);
            assert_eq!(concat_data(&pieces), [&b"first second "[..kept], b"third"].concat());
            assert_eq!(missing, 0);
        }
    }

    #[test]
    fn offsets_stay_correct_after_dropped_output() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogWriter::open(dir.path(), Limits::default()).unwrap();
        log.record_output(kind::OUT, b"abc");
        // Simulates 1000 dropped bytes.
        log.pending_gap_bytes = 1000;
        log.offset += 1000;
        log.record_output(kind::ERR, b"def");
        let (pieces, missing) = read_to_end(dir.path(), 0, 100);
        assert_eq!(missing, 1000);
        assert_eq!(pieces[1].offset, 1003);
        assert_eq!(pieces[1].stream, crate::shim::wire::Stream::Err);
        let (pieces, missing) = read_to_end(dir.path(), 500, 100);
        assert_eq!((pieces[0].offset, missing), (1003, 503));
    }

    #[test]
    fn timestamps_stay_correct_across_clock_jumps() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogWriter::open(dir.path(), Limits::default()).unwrap();
        let before = unix_ms();
        log.record_output(kind::OUT, b"a");
        // Simulates a write sixty days later in the same segment, and one after the clock was set back by an hour.
        for (base_time_ms, text) in [(before - 60 * 24 * 3_600_000, b"b"), (before + 3_600_000, b"c")] {
            log.base_time_ms = base_time_ms;
            log.record_output(kind::OUT, text);
        }
        let after = unix_ms();
        let (pieces, _) = read_to_end(dir.path(), 0, 100);
        assert_eq!(concat_data(&pieces), b"abc");
        assert!(pieces.iter().all(|piece| (before..=after).contains(&piece.wall_ms)), "{pieces:?}");
    }

    #[test]
    fn a_moved_log_continues_within_its_size_limit() {
        let temp = tempfile::tempdir().unwrap();
        let (before, after) = (temp.path().join("before"), temp.path().join("after"));
        let mut log = LogWriter::open(&before, Limits { segment_bytes: 1000, segments: 3 }).unwrap();
        log.record_output(kind::OUT, b"start");
        fs::rename(&before, &after).unwrap();
        for chunk in numbered_lines(1000).chunks(100) {
            log.record_output(kind::OUT, chunk);
        }
        assert_eq!(list_segment_offsets(&after).unwrap().len(), 3);
        let (pieces, missing) = read_to_end(&after, 0, 4096);
        assert_eq!(missing + concat_data(&pieces).len() as u64, log.end_offset());
    }

    #[test]
    fn a_log_whose_directory_was_removed_stays_within_its_size_limit() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("log");
        let mut log = LogWriter::open(&dir, Limits { segment_bytes: 1000, segments: 3 }).unwrap();
        fs::remove_dir_all(&dir).unwrap();
        let text = numbered_lines(1000);
        for chunk in text.chunks(100) {
            log.record_output(kind::OUT, chunk);
        }
        assert_eq!(log.end_offset(), text.len() as u64);
        assert!(log.file.metadata().unwrap().len() < 3200, "{}", log.file.metadata().unwrap().len());
    }

    #[test]
    fn a_reader_follows_a_writer_through_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogWriter::open(dir.path(), Limits { segment_bytes: 200, segments: 50 }).unwrap();
        let mut reader = LogReader::new(dir.path(), 0);
        let text = numbered_lines(200);
        let mut seen = Vec::new();
        for chunk in text.chunks(61) {
            log.record_output(kind::OUT, chunk);
            while let Some(piece) = reader.read(1000).unwrap() {
                seen.extend(piece.data);
            }
        }
        log.record_end();
        assert!(reader.read(10).unwrap().is_none());
        assert!(reader.has_ended());
        assert_eq!(seen, text);
    }
}
