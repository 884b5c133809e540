//! Reads the output log of a runner, even while the log is being written.
//!
//! The log is a series of files (*segments*) made of frames; the parent module has the details. `OUT` and `ERR` frames hold
//! output. A `HEAD` frame begins a segment and holds a timestamp, a `GAP` frame stands for output that was not recorded, and an
//! `END` frame ends the log. The oldest segments are deleted as the log grows.
//!
//! An *offset* counts bytes of the runner's output. A *position* counts bytes of a file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::super::wire::{CHUNK_BYTES_MAX, Stream};
use super::{FRAME_HEADER_BYTES, Header, PAYLOAD_MAX, kind, list_segment_offsets, segment_path};

/// The size of a cursor's read buffer. The buffer holds many small frames (often one keystroke each), or one frame with
/// `CHUNK_BYTES_MAX` bytes of output. Larger frames are read directly from the file.
const BUFFER_BYTES: usize = CHUNK_BYTES_MAX + 4096;

/// Reads the frames of one segment in order. It always stands at a frame boundary.
#[derive(Debug)]
pub struct Cursor {
    file: File,
    /// The offset of the segment's first output byte.
    first_offset: u64,
    /// The file position of the next frame.
    position: u64,
    /// The output offset of the next frame.
    offset: u64,
    /// The timestamp in the segment's `HEAD` frame. Each frame's `dt_ms` is the number of milliseconds since that timestamp.
    head_wall_ms: u64,
    read_buffer: Vec<u8>,
    /// The file position of the first byte in `read_buffer`.
    buffer_position: u64,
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
    /// The offset of the frame's first output byte.
    pub offset: u64,
    /// When the frame was written, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The file position of the payload.
    payload_position: u64,
}

impl Cursor {
    /// Opens a cursor at the start of a segment. `first_offset` is the offset of the segment's first output byte.
    pub fn open(path: &Path, first_offset: u64) -> io::Result<Self> {
        let file = File::open(path)?;
        Ok(Self {
            file,
            first_offset,
            position: 0,
            offset: first_offset,
            head_wall_ms: 0,
            read_buffer: Vec::new(),
            buffer_position: 0,
        })
    }

    /// The file position of the next frame.
    #[must_use]
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// The output offset of the next frame.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the frame at the cursor and moves past it, or returns `None` at the end of the written data. A partly written
    /// frame is treated as not written yet.
    pub fn read_frame(&mut self) -> io::Result<Option<Frame>> {
        let Some(header) = self.complete_frame_header()? else { return Ok(None) };
        let payload_position = self.position + FRAME_HEADER_BYTES as u64;
        let frame = Frame {
            header,
            offset: self.offset,
            wall_ms: self.head_wall_ms.saturating_add(u64::from(header.dt_ms)),
            payload_position,
        };
        if matches!(header.kind, kind::GAP | kind::HEAD) {
            // The payload of these two kinds is at most two numbers of 8 bytes. A `HEAD` payload begins with the timestamp.
            let payload = self.buffered(payload_position, header.length.min(16)).unwrap_or_default();
            let (output_length, timestamp_bytes) =
                (header.output_length(payload), payload.first_chunk::<8>().copied());
            self.offset += output_length;
            if let (kind::HEAD, Some(timestamp_bytes)) = (header.kind, timestamp_bytes) {
                self.head_wall_ms = u64::from_le_bytes(timestamp_bytes);
            }
        } else {
            // `output_length` needs the payload only for a `GAP` frame, whose payload holds the length of the gap.
            self.offset += header.output_length(&[]);
        }
        self.position = payload_position + header.length as u64;
        Ok(Some(frame))
    }

    /// The bytes `from..to` of a frame's payload.
    pub fn payload(&self, frame: &Frame, from: usize, to: usize) -> io::Result<Vec<u8>> {
        let length = to.min(frame.header.length).saturating_sub(from).min(PAYLOAD_MAX);
        let position = frame.payload_position + from as u64;
        if let Some(bytes) = self.buffered(position, length) {
            return Ok(bytes.to_vec());
        }
        let mut data = vec![0; length];
        self.file.read_exact_at(&mut data, position)?;
        Ok(data)
    }

    /// The header at the cursor, if its frame is complete.
    fn complete_frame_header(&mut self) -> io::Result<Option<Header>> {
        // Use the buffer only if it holds the complete frame. A complete frame never changes, but the writer might have removed a
        // partly written frame since the buffer was filled.
        if let Some(header) = self.header().filter(|header| self.frame_end(*header) <= self.buffer_end()) {
            return Ok(Some(header));
        }
        self.fill_buffer(self.position)?;
        let Some(header) = self.header() else { return Ok(None) };
        let end = self.frame_end(header);
        if end <= self.buffer_end() {
            return Ok(Some(header));
        }
        // The frame does not end in the buffer. If the buffer is full, the frame is just too large for it, and is complete if its
        // last byte exists in the file.
        let is_complete =
            self.read_buffer.len() == BUFFER_BYTES && read_up_to(&self.file, &mut [0], end - 1)? == 1;
        Ok(is_complete.then_some(header))
    }

    fn header(&self) -> Option<Header> {
        Header::decode(self.buffered(self.position, FRAME_HEADER_BYTES)?.first_chunk()?)
    }

    const fn frame_end(&self, header: Header) -> u64 {
        self.position + (FRAME_HEADER_BYTES + header.length) as u64
    }

    const fn buffer_end(&self) -> u64 {
        self.buffer_position + self.read_buffer.len() as u64
    }

    /// Fills the read buffer with the file's bytes from `position` on.
    fn fill_buffer(&mut self, position: u64) -> io::Result<()> {
        let mut read_buffer = std::mem::take(&mut self.read_buffer);
        read_buffer.resize(BUFFER_BYTES, 0);
        let read = read_up_to(&self.file, &mut read_buffer, position)?;
        read_buffer.truncate(read);
        self.read_buffer = read_buffer;
        self.buffer_position = position;
        Ok(())
    }

    fn buffered(&self, position: u64, length: usize) -> Option<&[u8]> {
        let start = usize::try_from(position.checked_sub(self.buffer_position)?).ok()?;
        self.read_buffer.get(start..start.checked_add(length)?)
    }
}

/// Reads from `position` until the buffer is full or the file ends, and returns the number of bytes read.
fn read_up_to(file: &File, buffer: &mut [u8], position: u64) -> io::Result<usize> {
    let mut read = 0;
    while read < buffer.len() {
        match file.read_at(&mut buffer[read..], position + read as u64) {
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
    next_offset: u64,
    cursor: Option<Cursor>,
    /// The frame that holds `next_offset`, if only part of its output has been returned.
    partly_read_frame: Option<Frame>,
    /// How many bytes of output were skipped because the log does not have them.
    missing_bytes: u64,
    /// Whether the `END` frame has been read.
    has_ended: bool,
}

impl LogReader {
    /// Creates a reader that starts at the offset `from`. If that output has been deleted, it starts at the oldest remaining
    /// output.
    #[must_use]
    pub fn new(log_dir: &Path, from: u64) -> Self {
        Self {
            dir: log_dir.into(),
            next_offset: from,
            cursor: None,
            partly_read_frame: None,
            missing_bytes: 0,
            has_ended: false,
        }
    }

    /// The offset of the next byte to return.
    #[must_use]
    pub const fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// How many bytes have been skipped because they were never recorded, or because their segment was deleted.
    #[must_use]
    pub const fn missing_bytes(&self) -> u64 {
        self.missing_bytes
    }

    /// Whether the `END` frame has been read. No more output follows it.
    #[must_use]
    pub const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The next piece of output, at most `max_bytes` bytes; `None` when there is no more for now.
    pub fn read(&mut self, max_bytes: usize) -> io::Result<Option<Piece>> {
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
            if let Some(piece) = self.output_from_frame(frame, max_bytes)? {
                return Ok(Some(piece));
            }
        }
    }

    /// Returns up to `max_bytes` bytes of the frame's output, starting at `self.next_offset`. Returns `None` if the frame has no
    /// output at or after that offset.
    fn output_from_frame(&mut self, frame: Frame, max_bytes: usize) -> io::Result<Option<Piece>> {
        let Some(cursor) = &self.cursor else { return Ok(None) };
        let stream = match frame.header.kind {
            kind::OUT => Stream::Out,
            kind::ERR => Stream::Err,
            kind::END => {
                self.has_ended = true;
                return Ok(None);
            }
            _ => {
                let gap_end = cursor.offset();
                if frame.header.kind == kind::GAP && gap_end > self.next_offset {
                    self.missing_bytes += gap_end - self.next_offset.max(frame.offset);
                    self.next_offset = gap_end;
                }
                return Ok(None);
            }
        };
        let end = frame.offset + frame.header.length as u64;
        if end <= self.next_offset {
            return Ok(None);
        }
        if frame.offset > self.next_offset {
            self.missing_bytes += frame.offset - self.next_offset;
            self.next_offset = frame.offset;
        }
        let from = usize::try_from(self.next_offset - frame.offset).unwrap_or(usize::MAX);
        let data = cursor.payload(&frame, from, from.saturating_add(max_bytes))?;
        let piece = Piece { offset: self.next_offset, stream, wall_ms: frame.wall_ms, data };
        self.next_offset += piece.data.len() as u64;
        if self.next_offset < end {
            self.partly_read_frame = Some(frame);
        }
        Ok(Some(piece))
    }

    /// Opens the segment that holds `next_offset`, or else the oldest segment. Returns false if the log has no segments.
    fn seek(&mut self) -> io::Result<bool> {
        let segment_starts = list_segment_offsets(&self.dir)?;
        let Some(oldest) = segment_starts.first() else { return Ok(false) };
        let segment_start = segment_starts
            .iter()
            .rev()
            .find(|segment_start| **segment_start <= self.next_offset)
            .unwrap_or(oldest);
        if *segment_start > self.next_offset {
            self.missing_bytes += segment_start - self.next_offset;
            self.next_offset = *segment_start;
        }
        match Cursor::open(&segment_path(&self.dir, *segment_start), *segment_start) {
            Ok(cursor) => self.cursor = Some(cursor),
            // The segment was deleted after it was listed, so list the segments again.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return self.seek(),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Returns the next frame, or `None` in two cases:
    /// - No further frame has been written yet. `self.cursor` stays set.
    /// - The segment is finished. `self.cursor` is cleared, and the caller must seek again.
    fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        if let Some(frame) = self.partly_read_frame.take() {
            return Ok(Some(frame));
        }
        let Some(cursor) = &mut self.cursor else { return Ok(None) };
        if let Some(frame) = cursor.read_frame()? {
            return Ok(Some(frame));
        }
        let Some(next_segment_start) = list_segment_offsets(&self.dir)?
            .into_iter()
            .find(|segment_start| *segment_start > cursor.first_offset)
        else {
            return Ok(None);
        };
        // A later segment exists, so the current segment can no longer grow. Read once more, in case a frame was appended after
        // the read above.
        if let Some(frame) = cursor.read_frame()? {
            return Ok(Some(frame));
        }
        self.missing_bytes += next_segment_start.saturating_sub(self.next_offset);
        self.next_offset = self.next_offset.max(next_segment_start);
        self.cursor = None;
        Ok(None)
    }
}
