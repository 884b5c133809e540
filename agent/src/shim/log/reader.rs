//! Reads a runner's output log from a given offset, also while the log is being written. The parent module describes the format: the
//! log is a series of files (*segments*) made of frames, and an *offset* counts the bytes of the runner's output. A *position*
//! counts the bytes of a file. A `HEAD` frame begins a segment and gives its time. A `GAP` frame stands for output that was not recorded.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::super::wire::{CHUNK_BYTES_MAX, Stream};
use super::{FRAME_HEADER, Header, PAYLOAD_MAX, kind, segment_path, segments};

/// The size of a cursor's read buffer. It holds many small frames (often one keystroke each), or one of the largest usual size.
const BUFFER_BYTES: usize = CHUNK_BYTES_MAX + 4096;

/// A position in one segment, at a frame boundary.
#[derive(Debug)]
pub struct Cursor {
    file: File,
    /// The offset of the segment's first output byte.
    first: u64,
    /// The file position of the next frame.
    position: u64,
    /// The output offset of the next frame.
    offset: u64,
    /// The time in the segment's `HEAD` frame. Each frame stores its own time relative to it, as `dt_ms`.
    wall_ms: u64,
    read_buffer: Vec<u8>,
    /// The file position of the first byte in `read_buffer`.
    buffer_at: u64,
}

/// The output in one frame, or a part of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    pub offset: u64,
    pub stream: Stream,
    /// When the output was written, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    pub data: Vec<u8>,
}

/// The frame at a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame {
    pub header: Header,
    /// Offset of its first byte of output.
    pub offset: u64,
    /// When the frame was written, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The file position of the payload.
    payload_at: u64,
}

impl Cursor {
    /// Opens a cursor at the start of a segment. `first` is the offset of its first output byte.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub fn open(path: &Path, first: u64) -> io::Result<Self> {
        let file = File::open(path)?;
        Ok(Self {
            file,
            first,
            position: 0,
            offset: first,
            wall_ms: 0,
            read_buffer: Vec::new(),
            buffer_at: 0,
        })
    }

    /// Byte position in the file, after the last complete frame passed.
    #[must_use]
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// Output offset at this position.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the frame at the cursor and moves past it; `None` at the end of the written data. A partial frame counts as not written.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn skip_frame(&mut self) -> io::Result<Option<Frame>> {
        let Some(header) = self.whole_frame()? else { return Ok(None) };
        let payload_at = self.position + FRAME_HEADER as u64;
        let frame = Frame {
            header,
            offset: self.offset,
            wall_ms: self.wall_ms.saturating_add(u64::from(header.dt_ms)),
            payload_at,
        };
        if matches!(header.kind, kind::GAP | kind::HEAD) {
            // The payload of these two kinds is at most two numbers of 8 bytes. That of `HEAD` begins with the time.
            let payload = self.buffered(payload_at, header.length.min(16)).unwrap_or_default();
            let (advance, wall) = (header.advance(payload), payload.first_chunk::<8>().copied());
            self.offset += advance;
            if let (kind::HEAD, Some(wall)) = (header.kind, wall) {
                self.wall_ms = u64::from_le_bytes(wall);
            }
        } else {
            self.offset += header.advance(&[]);
        }
        self.position = payload_at + header.length as u64;
        Ok(Some(frame))
    }

    /// The bytes `from..to` of a frame's payload.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn payload(&self, frame: &Frame, from: usize, to: usize) -> io::Result<Vec<u8>> {
        let length = to.min(frame.header.length).saturating_sub(from).min(PAYLOAD_MAX);
        let at = frame.payload_at + from as u64;
        if let Some(bytes) = self.buffered(at, length) {
            return Ok(bytes.to_vec());
        }
        let mut data = vec![0; length];
        self.file.read_exact_at(&mut data, at)?;
        Ok(data)
    }

    /// The header at the cursor, if its frame is complete.
    fn whole_frame(&mut self) -> io::Result<Option<Header>> {
        // A complete frame never changes; a partial one may have been truncated since the buffer was filled.
        if let Some(header) = self.header().filter(|header| self.frame_end(*header) <= self.buffer_end()) {
            return Ok(Some(header));
        }
        self.fill_buffer(self.position)?;
        let Some(header) = self.header() else { return Ok(None) };
        let end = self.frame_end(header);
        if end <= self.buffer_end() {
            return Ok(Some(header));
        }
        // The frame is larger than the buffer; it is complete if its last byte exists.
        let whole = self.read_buffer.len() == BUFFER_BYTES && read_up_to(&self.file, &mut [0], end - 1)? == 1;
        Ok(whole.then_some(header))
    }

    fn header(&self) -> Option<Header> {
        Header::decode(self.buffered(self.position, FRAME_HEADER)?.first_chunk()?)
    }

    const fn frame_end(&self, header: Header) -> u64 {
        self.position + (FRAME_HEADER + header.length) as u64
    }

    const fn buffer_end(&self) -> u64 {
        self.buffer_at + self.read_buffer.len() as u64
    }

    /// Fills the read buffer from file position `at` on.
    fn fill_buffer(&mut self, at: u64) -> io::Result<()> {
        let mut read_buffer = std::mem::take(&mut self.read_buffer);
        read_buffer.resize(BUFFER_BYTES, 0);
        let read = read_up_to(&self.file, &mut read_buffer, at)?;
        read_buffer.truncate(read);
        self.read_buffer = read_buffer;
        self.buffer_at = at;
        Ok(())
    }

    fn buffered(&self, at: u64, length: usize) -> Option<&[u8]> {
        let start = usize::try_from(at.checked_sub(self.buffer_at)?).ok()?;
        self.read_buffer.get(start..start.checked_add(length)?)
    }
}

/// Reads from position `at` until the buffer is full or the file ends, and returns the number of bytes read.
fn read_up_to(file: &File, buffer: &mut [u8], at: u64) -> io::Result<usize> {
    let mut read = 0;
    while read < buffer.len() {
        match file.read_at(&mut buffer[read..], at + read as u64) {
            Ok(0) => break,
            Ok(n) => read += n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(read)
}

/// Reads output from an offset on, across segments and gaps, without loss or repetition.
#[derive(Debug)]
pub struct LogReader {
    dir: PathBuf,
    /// The offset of the next byte to return.
    next: u64,
    cursor: Option<Cursor>,
    /// The frame that holds `next`, when only part of it was taken.
    partial: Option<Frame>,
    /// How many bytes of output were skipped because the log does not have them.
    missing: u64,
    /// Whether the `END` frame has been read.
    ended: bool,
}

impl LogReader {
    /// A reader whose first byte will be the one at `from`, or the oldest one that is left.
    #[must_use]
    pub fn new(log_dir: &Path, from: u64) -> Self {
        Self { dir: log_dir.into(), next: from, cursor: None, partial: None, missing: 0, ended: false }
    }

    /// Offset of the byte that comes next.
    #[must_use]
    pub const fn next_offset(&self) -> u64 {
        self.next
    }

    /// Bytes that were skipped so far because they were never recorded or already rotated away.
    #[must_use]
    pub const fn missing(&self) -> u64 {
        self.missing
    }

    /// Whether the end mark has been passed: nothing more will ever come.
    #[must_use]
    pub const fn ended(&self) -> bool {
        self.ended
    }

    /// The next piece of output, at most `max` bytes; `None` when there is no more for now.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub fn read(&mut self, max: usize) -> io::Result<Option<Piece>> {
        loop {
            if self.cursor.is_none() && !self.seek()? {
                return Ok(None);
            }
            let Some(frame) = self.next_frame()? else {
                if self.cursor.is_some() {
                    return Ok(None);
                }
                continue;
            };
            if let Some(piece) = self.take(frame, max)? {
                return Ok(Some(piece));
            }
        }
    }

    /// Returns up to `max` bytes of the frame's output, from `self.next` on. Returns `None` if the frame has no such output.
    fn take(&mut self, frame: Frame, max: usize) -> io::Result<Option<Piece>> {
        let Some(cursor) = &self.cursor else { return Ok(None) };
        let stream = match frame.header.kind {
            kind::OUT => Stream::Out,
            kind::ERR => Stream::Err,
            kind::END => {
                self.ended = true;
                return Ok(None);
            }
            _ => {
                let gap_end = cursor.offset();
                if frame.header.kind == kind::GAP && gap_end > self.next {
                    self.missing += gap_end - self.next.max(frame.offset);
                    self.next = gap_end;
                }
                return Ok(None);
            }
        };
        let end = frame.offset + frame.header.length as u64;
        if end <= self.next {
            return Ok(None);
        }
        if frame.offset > self.next {
            self.missing += frame.offset - self.next;
            self.next = frame.offset;
        }
        let from = usize::try_from(self.next - frame.offset).unwrap_or(usize::MAX);
        let data = cursor.payload(&frame, from, from.saturating_add(max))?;
        let piece = Piece { offset: self.next, stream, wall_ms: frame.wall_ms, data };
        self.next += piece.data.len() as u64;
        if self.next < end {
            self.partial = Some(frame);
        }
        Ok(Some(piece))
    }

    /// Opens the segment that holds `next`, or the oldest one; false when there is none.
    fn seek(&mut self) -> io::Result<bool> {
        let segment_starts = segments(&self.dir)?;
        let Some(oldest) = segment_starts.first() else { return Ok(false) };
        let first = segment_starts.iter().rev().find(|first| **first <= self.next).unwrap_or(oldest);
        if *first > self.next {
            self.missing += first - self.next;
            self.next = *first;
        }
        match Cursor::open(&segment_path(&self.dir, *first), *first) {
            Ok(cursor) => self.cursor = Some(cursor),
            // Rotated away between the listing and the open: list again.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return self.seek(),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// The next frame. After `None`, `self.cursor` says why: if it is set, there is no more data yet; if not, the segment is finished
    /// and the caller must seek again.
    fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        if let Some(frame) = self.partial.take() {
            return Ok(Some(frame));
        }
        let Some(cursor) = &mut self.cursor else { return Ok(None) };
        if let Some(frame) = cursor.skip_frame()? {
            return Ok(Some(frame));
        }
        let Some(later) = segments(&self.dir)?.into_iter().find(|first| *first > cursor.first) else {
            return Ok(None);
        };
        // A later segment exists, so this one is final: anything appended since the check above is there now.
        if let Some(frame) = cursor.skip_frame()? {
            return Ok(Some(frame));
        }
        self.missing += later.saturating_sub(self.next);
        self.next = self.next.max(later);
        self.cursor = None;
        Ok(None)
    }
}
