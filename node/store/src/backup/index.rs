//! What one backup uses of each segment, and what the next backup can keep of that.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;

use crate::wire::Point;
use crate::{Error, Key, Result, sealed};

#[derive(Clone, PartialEq, Message)]
pub(super) struct Index {
    /// Encrypts the segments. It is random, so they need no slow derivation of a key.
    #[prost(string, tag = "1")]
    pub secret: String,
    /// In this order, each stream's pieces follow one another.
    #[prost(message, repeated, tag = "2")]
    pub segments: Vec<Segment>,
    #[prost(message, repeated, tag = "3")]
    pub tombstones: Vec<Key>,
    /// How many backups before this one have built on each other.
    #[prost(uint64, tag = "4")]
    pub generation: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Segment {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(uint64, tag = "2")]
    pub file_bytes: u64,
    /// The size of all pieces that were written into it.
    #[prost(uint64, tag = "3")]
    pub frame_bytes: u64,
    /// Those that the backup uses.
    #[prost(message, repeated, tag = "4")]
    pub pieces: Vec<Piece>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Piece {
    #[prost(message, required, tag = "1")]
    pub key: Key,
    #[prost(message, required, tag = "2")]
    pub end: Point,
    #[prost(uint64, tag = "3")]
    pub frame_bytes: u64,
}

impl Index {
    pub(super) fn new() -> Result<Self> {
        let mut random = [0; 32];
        aws_lc_rs::rand::fill(&mut random)
            .map_err(|_| Error::Io("the system gives no random bytes".into()))?;
        Ok(Self { secret: random.map(|byte| format!("{byte:02x}")).concat(), ..Self::default() })
    }

    pub(super) fn ends(&self) -> BTreeMap<Key, Point> {
        let mut ends = BTreeMap::new();
        ends.extend(
            self.segments
                .iter()
                .flat_map(|segment| &segment.pieces)
                .map(|piece| (piece.key.clone(), piece.end)),
        );
        ends
    }

    /// Forgets the streams in `dropped`, and the segments that are not among `files` or are less than half in use. What those still had is
    /// copied again, so a backup never takes more than twice the size of its streams.
    pub(super) fn reduce(&mut self, mut dropped: BTreeSet<Key>, files: &BTreeMap<String, u64>) {
        self.segments.retain_mut(|segment| {
            segment.pieces.retain(|piece| !dropped.contains(&piece.key));
            let used: u64 = segment.pieces.iter().map(|piece| piece.frame_bytes).sum();
            let is_kept =
                files.get(&segment.name) == Some(&segment.file_bytes) && 2 * used > segment.frame_bytes;
            if !is_kept {
                dropped.extend(segment.pieces.drain(..).map(|piece| piece.key));
            }
            is_kept
        });
    }

    /// The first line names the segments in plain text, so that they can be kept for a backup with an earlier password.
    pub(super) fn seal(&self, password: &str) -> Result<Vec<u8>> {
        let names = Vec::from_iter(self.segments.iter().map(|segment| segment.name.as_str())).join(" ");
        let mut file = format!("{:08x} {names}\n", crc32fast::hash(names.as_bytes())).into_bytes();
        sealed::seal(password, &zstd::bulk::compress(&self.encode_to_vec(), 3)?[..], &mut file)?;
        Ok(file)
    }

    pub(super) fn segment_names(file: &[u8]) -> Option<Vec<String>> {
        let (sum, names) = str::from_utf8(file.split(|byte| *byte == b'\n').next()?).ok()?.split_once(' ')?;
        let is_intact = u32::from_str_radix(sum, 16) == Ok(crc32fast::hash(names.as_bytes()));
        is_intact.then(|| names.split_whitespace().map(str::to_owned).collect())
    }

    pub(super) fn open(file: &[u8], password: &str) -> Result<Self> {
        let compressed = unseal(file.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default(), password)?;
        Self::decode(Bytes::from(zstd::decode_all(&compressed[..])?))
            .map_err(|error| Error::Invalid(error.to_string()))
    }
}

pub(super) fn unseal(file: &[u8], password: &str) -> Result<Vec<u8>> {
    let mut plain = Vec::new();
    sealed::open(password, file, &mut plain).map_err(|error| Error::Invalid(error.to_string()))?;
    Ok(plain)
}
