//! The records of which tails and segments consist.

use std::io::{self, Read};

use bytes::Bytes;
use prost::Message;

use crate::wire::Chunk;
use crate::{Error, Key, MESSAGE_MAX, Result};

pub(super) const MAGIC: &[u8] = b"stratavore sessions 1\n";

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Record {
    #[prost(message, tag = "1")]
    Data(Data),
    /// Shared objects are found by counting their tombstones, and hosts would send a deleted session again.
    #[prost(message, tag = "2")]
    Tombstone(Key),
    #[prost(message, tag = "3")]
    End(End),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Data {
    #[prost(message, required, tag = "1")]
    pub key: Key,
    #[prost(message, required, tag = "2")]
    pub chunk: Chunk,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct End {
    /// `FOLDER/NAME`, if the streams are in segments.
    #[prost(string, optional, tag = "1")]
    pub index: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct Frame {
    #[prost(oneof = "Record", tags = "1, 2, 3")]
    record: Option<Record>,
}

impl Record {
    pub(super) fn into_frame(self) -> Result<Vec<u8>> {
        let body = zstd::bulk::compress(&Frame { record: Some(self) }.encode_to_vec(), 3)?;
        Ok([&(body.len() as u32).to_le_bytes()[..], &crc32fast::hash(&body).to_le_bytes(), &body].concat())
    }

    /// Damage is reported as [`Error::Invalid`].
    pub(super) fn read(input: &mut impl Read) -> Result<Self> {
        let mut fill = |buffer: &mut [u8]| {
            input.read_exact(buffer).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => Error::Invalid("it is truncated".into()),
                _ => error.into(),
            })
        };
        let damaged = || Error::Invalid("it is damaged".into());
        let mut head = [[0; 4]; 2];
        fill(head.as_flattened_mut())?;
        let [length, sum] = head.map(u32::from_le_bytes);
        if length as usize > MESSAGE_MAX {
            return Err(damaged());
        }
        let mut body = vec![0; length as usize];
        fill(&mut body)?;
        if crc32fast::hash(&body) != sum {
            return Err(damaged());
        }
        let plain = zstd::bulk::decompress(&body, MESSAGE_MAX).map_err(|_| damaged())?;
        Frame::decode(Bytes::from(plain)).ok().and_then(|frame| frame.record).ok_or_else(damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cut_and_every_changed_bit_is_noticed() {
        let chunk = Chunk { bytes: "some words".into(), ..Chunk::default() };
        let record = Record::Data(Data { key: Key::new("a", 1, "journal"), chunk });
        let frame = record.clone().into_frame().unwrap();
        assert_eq!(Record::read(&mut &frame[..]), Ok(record));
        for bit in 0..frame.len() * 8 {
            let mut changed = frame.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            for mut bad in [&changed[..], &frame[..bit / 8]] {
                assert!(matches!(Record::read(&mut bad), Err(Error::Invalid(_))), "{bit}");
            }
        }
    }
}
