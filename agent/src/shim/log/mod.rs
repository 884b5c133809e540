//! The format of the log that records the output of a runner. The log is a bounded series of files, called *segments*, each of
//! which is a sequence of frames.
//!
//! A frame is `kind u8 | length u24 | dt_ms u32 | payload` (little endian). Most frames hold the bytes from one read of the
//! command's output. An *offset* counts the bytes that the command has written since its start, whether they were recorded or
//! not. A segment is named by the offset of its first output byte. It begins with a `HEAD` frame that holds a wall-clock time,
//! and each frame's `dt_ms` is the milliseconds since that time. Where output was lost to a full disk, a `GAP` frame holds the
//! number of missing bytes.

pub mod reader;
pub mod writer;

use std::io;
use std::path::{Path, PathBuf};

/// The default size at which a segment is closed and the next one begins.
pub const SEGMENT_BYTES: u64 = 16 * 1024 * 1024;

/// The default number of segments that are kept, which makes 64 MiB per runner.
pub const SEGMENTS_KEPT: usize = 4;

/// The length of a frame's header.
pub const FRAME_HEADER_BYTES: usize = 8;

/// The longest payload whose length fits in the header's 24 bits.
pub const PAYLOAD_MAX: usize = (1 << 24) - 1;

/// What a frame holds.
pub mod kind {
    /// The terminal's output, or stdout if the command has no terminal.
    pub const OUT: u8 = b'o';
    /// The stderr of a command that has no terminal.
    pub const ERR: u8 = b'e';
    /// The terminal's size: rows u16, cols u16.
    pub const RESIZE: u8 = b'r';
    /// The number of output bytes that were not recorded, as a u64.
    pub const GAP: u8 = b'g';
    /// The first frame of a segment. It holds two u64s: the wall-clock time in milliseconds, and the segment's first offset.
    pub const HEAD: u8 = b'h';
    /// The end of the output.
    pub const END: u8 = b'x';
}

/// One frame's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    pub kind: u8,
    /// The length of the payload, in bytes.
    pub length: usize,
    /// Milliseconds since the time in the segment's `HEAD` frame.
    pub dt_ms: u32,
}

impl Header {
    /// Encodes the header as it is stored on disk.
    #[must_use]
    pub fn encode(self) -> [u8; FRAME_HEADER_BYTES] {
        let length = u32::try_from(self.length.min(PAYLOAD_MAX)).unwrap_or(0).to_le_bytes();
        let dt = self.dt_ms.to_le_bytes();
        [self.kind, length[0], length[1], length[2], dt[0], dt[1], dt[2], dt[3]]
    }

    /// Decodes a header. Returns `None` if the kind is unknown, which means that the file is not an output log or was only
    /// partly written.
    #[must_use]
    pub fn decode(bytes: &[u8; FRAME_HEADER_BYTES]) -> Option<Self> {
        let known = [kind::OUT, kind::ERR, kind::RESIZE, kind::GAP, kind::HEAD, kind::END];
        known.contains(&bytes[0]).then(|| Self {
            kind: bytes[0],
            length: u32::from_le_bytes([bytes[1], bytes[2], bytes[3], 0]) as usize,
            dt_ms: u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]),
        })
    }

    /// The number of output bytes that this frame stands for. `payload` is read only for a `GAP` frame.
    #[must_use]
    pub fn output_length(self, payload: &[u8]) -> u64 {
        match self.kind {
            kind::OUT | kind::ERR => self.length as u64,
            kind::GAP => payload.first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes)),
            _ => 0,
        }
    }
}

/// The directory of the log, inside a runner's directory.
#[must_use]
pub fn dir(runner_dir: &Path) -> PathBuf {
    runner_dir.join("log")
}

/// The path of the segment whose first output byte has this offset.
#[must_use]
pub fn segment_path(log_dir: &Path, first_offset: u64) -> PathBuf {
    log_dir.join(format!("out.{first_offset:016x}.log"))
}

/// Returns the first offset of each segment, in ascending order.
///
/// # Errors
/// When the directory cannot be listed. A missing directory is not an error, and gives an empty list.
pub fn list_segment_offsets(log_dir: &Path) -> io::Result<Vec<u64>> {
    let entries = match std::fs::read_dir(log_dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut offsets = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        let hex = name
            .to_str()
            .and_then(|name| name.strip_prefix("out."))
            .and_then(|name| name.strip_suffix(".log"));
        offsets.extend(hex.and_then(|hex| u64::from_str_radix(hex, 16).ok()));
    }
    offsets.sort_unstable();
    Ok(offsets)
}
