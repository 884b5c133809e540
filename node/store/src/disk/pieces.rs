//! The file format of one stream.
//!
//! The file is a series of *pieces*. Each piece is a header followed by a zstd frame. A [`Point`] is an offset in the stream
//! together with the CRC-32 (`sum`) of all bytes before that offset. A [`Chunk`] is a run of uncompressed bytes that starts at a
//! point.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::{Buf, BufMut};

use crate::CHUNK_MAX;
use crate::wire::{Chunk, Point};

/// The size of a piece's header. Its little-endian fields are the start offset (8 bytes) and then, with 4 bytes each: the start
/// point's CRC, the uncompressed length, the end point's CRC, the frame's size, and the CRC of the preceding header bytes.
const HEADER_BYTES: usize = 28;

#[derive(Clone, Copy)]
pub(super) struct Piece {
    pub start: Point,
    pub end: Point,
    /// Where the zstd frame starts in the file.
    frame_position: u64,
    frame_size: u32,
}

impl Piece {
    fn read_header(file: &File, position: u64) -> io::Result<Self> {
        let mut bytes = [0; HEADER_BYTES];
        file.read_exact_at(&mut bytes, position)?;
        let mut header = &bytes[..];
        let start = Point { offset: header.get_u64_le(), sum: header.get_u32_le() };
        let (length, end_sum, frame_size) = (header.get_u32_le(), header.get_u32_le(), header.get_u32_le());
        // A piece holds at most `CHUNK_MAX` bytes. The limit for its frame is twice that, because compression can enlarge data.
        if header.get_u32_le() != crc32fast::hash(&bytes[..HEADER_BYTES - 4])
            || length.max(frame_size / 2) > CHUNK_MAX as u32
        {
            return Err(damage_error());
        }
        let end = Point { offset: start.offset.saturating_add(length.into()), sum: end_sum };
        Ok(Self { start, end, frame_position: position + HEADER_BYTES as u64, frame_size })
    }

    /// Reads and decompresses the piece, and verifies its CRC.
    pub(super) fn read(&self, file: &File) -> io::Result<Chunk> {
        let mut frame = vec![0; self.frame_size as usize];
        file.read_exact_at(&mut frame, self.frame_position)?;
        let length = (self.end.offset - self.start.offset) as usize;
        let bytes = zstd::bulk::decompress(&frame, length).map_err(|_| damage_error())?;
        let chunk = Chunk { start: self.start, bytes: bytes.into() };
        if chunk.end() == self.end { Ok(chunk) } else { Err(damage_error()) }
    }
}

/// The pieces of a file, in order. Each piece starts at the point where the previous piece ends.
#[derive(Default)]
pub(super) struct PieceTable(pub Vec<Piece>);

impl PieceTable {
    /// Reads the headers from the start of the file, until the pieces reach the stream offset `end_offset`. Stops early at a
    /// header that is damaged or does not continue the previous piece.
    pub(super) fn scan(file: &File, end_offset: u64) -> io::Result<Self> {
        let mut table = Self::default();
        while table.end().is_none_or(|end| end.offset < end_offset) {
            match Piece::read_header(file, table.file_bytes()) {
                Ok(piece) if table.end().is_none_or(|end| end == piece.start) => table.0.push(piece),
                Err(error) if !is_damage(&error) => return Err(error),
                _ => break,
            }
        }
        Ok(table)
    }

    /// The point in the stream at which the last piece ends.
    pub(super) fn end(&self) -> Option<Point> {
        self.0.last().map(|piece| piece.end)
    }

    /// How many bytes of the file the pieces occupy.
    pub(super) fn file_bytes(&self) -> u64 {
        self.0.last().map_or(0, |piece| piece.frame_position + u64::from(piece.frame_size))
    }

    /// Returns the piece that contains the stream offset `offset`, and all later pieces.
    pub(super) fn pieces_from(&self, offset: u64) -> io::Result<(&Piece, &[Piece])> {
        let rest = &self.0[self.0.partition_point(|piece| piece.end.offset <= offset)..];
        rest.split_first().filter(|(first, _)| first.start.offset <= offset).ok_or_else(damage_error)
    }

    /// Reads at most `max_bytes`, starting at the stream offset `offset`. Stops before a damaged piece, and fails only if the
    /// first piece cannot be read.
    pub(super) fn read(&self, file: &File, offset: u64, max_bytes: u64) -> io::Result<Chunk> {
        let (first, later) = self.pieces_from(offset)?;
        let Chunk { start, bytes } = first.read(file)?.part(offset, max_bytes);
        let mut bytes = Vec::from(bytes);
        let pieces_within_limit = later.iter().take_while(|piece| piece.end.offset - offset <= max_bytes);
        pieces_within_limit
            .map_while(|piece| piece.read(file).ok())
            .for_each(|chunk| bytes.extend_from_slice(&chunk.bytes));
        Ok(Chunk { start, bytes: bytes.into() })
    }

    /// Compresses `chunk`, and writes it to the file as a new piece after the last one.
    pub(super) fn add(&mut self, file: &File, chunk: &Chunk) -> io::Result<()> {
        let compression_level = 1;
        let frame = zstd::bulk::compress(&chunk.bytes, compression_level)?;
        let (start, end, frame_size) = (chunk.start, chunk.end(), frame.len() as u32);
        let mut bytes = Vec::with_capacity(HEADER_BYTES + frame.len());
        bytes.put_u64_le(start.offset);
        for number in [start.sum, chunk.bytes.len() as u32, end.sum, frame_size] {
            bytes.put_u32_le(number);
        }
        bytes.put_u32_le(crc32fast::hash(&bytes));
        bytes.extend_from_slice(&frame);
        file.write_all_at(&bytes, self.file_bytes())?;
        self.0.push(Piece {
            start,
            end,
            frame_position: self.file_bytes() + HEADER_BYTES as u64,
            frame_size,
        });
        Ok(())
    }
}

pub(super) fn damage_error() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

/// Whether the error means that the file is corrupt, truncated or missing. This is false for transient errors, such as running
/// out of file descriptors.
pub(super) fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), InvalidData | NotFound | UnexpectedEof)
        || error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}
