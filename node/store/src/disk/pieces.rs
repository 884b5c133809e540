//! The file format of one stream (an append-only byte sequence) of the session store. The file is a series of pieces. Each piece
//! is a zstd frame after a header that says which bytes of the stream it covers.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::{Buf, BufMut};

use crate::CHUNK_MAX;
use crate::wire::{Chunk, Point};

const HEAD: usize = 28;

#[derive(Clone, Copy)]
pub(super) struct Piece {
    pub start: Point,
    pub end: Point,
    /// The frame's position in the file.
    position: u64,
    size: u32,
}

impl Piece {
    fn at(file: &File, position: u64) -> io::Result<Self> {
        let mut bytes = [0; HEAD];
        file.read_exact_at(&mut bytes, position)?;
        let mut head = &bytes[..];
        let start = Point { offset: head.get_u64_le(), sum: head.get_u32_le() };
        let (length, sum, size) = (head.get_u32_le(), head.get_u32_le(), head.get_u32_le());
        if head.get_u32_le() != crc32fast::hash(&bytes[..HEAD - 4]) || length.max(size / 2) > CHUNK_MAX as u32
        {
            return Err(damage());
        }
        let end = Point { offset: start.offset.saturating_add(length.into()), sum };
        Ok(Self { start, end, position: position + HEAD as u64, size })
    }

    pub(super) fn read(&self, file: &File) -> io::Result<Chunk> {
        let mut frame = vec![0; self.size as usize];
        file.read_exact_at(&mut frame, self.position)?;
        let length = (self.end.offset - self.start.offset) as usize;
        let bytes = zstd::bulk::decompress(&frame, length).map_err(|_| damage())?;
        let chunk = Chunk { start: self.start, bytes: bytes.into() };
        if chunk.end() == self.end { Ok(chunk) } else { Err(damage()) }
    }
}

/// The pieces of a file, without a gap.
#[derive(Default)]
pub(super) struct Table(pub Vec<Piece>);

impl Table {
    /// Reads headers until `length` is covered or one is bad.
    pub(super) fn scan(file: &File, length: u64) -> io::Result<Self> {
        let mut table = Self::default();
        while table.end().is_none_or(|end| end.offset < length) {
            match Piece::at(file, table.size()) {
                Ok(piece) if table.end().is_none_or(|end| end == piece.start) => table.0.push(piece),
                Err(error) if !is_damage(&error) => return Err(error),
                _ => break,
            }
        }
        Ok(table)
    }

    pub(super) fn end(&self) -> Option<Point> {
        self.0.last().map(|piece| piece.end)
    }

    pub(super) fn size(&self) -> u64 {
        self.0.last().map_or(0, |piece| piece.position + u64::from(piece.size))
    }

    /// The piece that has `offset`, and all later ones.
    pub(super) fn from(&self, offset: u64) -> io::Result<(&Piece, &[Piece])> {
        let rest = &self.0[self.0.partition_point(|piece| piece.end.offset <= offset)..];
        rest.split_first().filter(|(first, _)| first.start.offset <= offset).ok_or_else(damage)
    }

    /// Reads at most `max` bytes from `offset`. Stops before a damaged piece, and fails only if the first piece is damaged.
    pub(super) fn read(&self, file: &File, offset: u64, max: u64) -> io::Result<Chunk> {
        let (first, later) = self.from(offset)?;
        let Chunk { start, bytes } = first.read(file)?.part(offset, max);
        let mut bytes = Vec::from(bytes);
        let fitting = later.iter().take_while(|piece| piece.end.offset - offset <= max);
        fitting
            .map_while(|piece| piece.read(file).ok())
            .for_each(|chunk| bytes.extend_from_slice(&chunk.bytes));
        Ok(Chunk { start, bytes: bytes.into() })
    }

    pub(super) fn add(&mut self, file: &File, chunk: &Chunk) -> io::Result<()> {
        let frame = zstd::bulk::compress(&chunk.bytes, 1)?;
        let (start, end, size) = (chunk.start, chunk.end(), frame.len() as u32);
        let mut bytes = Vec::with_capacity(HEAD + frame.len());
        bytes.put_u64_le(start.offset);
        for number in [start.sum, chunk.bytes.len() as u32, end.sum, size] {
            bytes.put_u32_le(number);
        }
        bytes.put_u32_le(crc32fast::hash(&bytes));
        bytes.extend_from_slice(&frame);
        file.write_all_at(&bytes, self.size())?;
        self.0.push(Piece { start, end, position: self.size() + HEAD as u64, size });
        Ok(())
    }
}

pub(super) fn damage() -> io::Error {
    io::ErrorKind::InvalidData.into()
}

/// False for transient errors, such as a lack of descriptors.
pub(super) fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), InvalidData | NotFound | UnexpectedEof)
        || error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}
