//! The envelope around each value that a node stores for Raft. Such a value is a log entry or a cell. A cell is a single value of
//! metadata, such as the vote. An envelope has a version byte, a header, the body and a checksum.
//!
//! This is the only file that uses bincode. That crate is unmaintained, so it encodes only the header and is never used on the network.
//! The body is protobuf, and the golden test below fixes the envelope's bytes.

use bincode::config::{Configuration, Fixint, LittleEndian, NoLimit};

/// The first byte of every envelope. A new layout must take the next number, and the program must still read this one.
const VERSION: u8 = 1;

/// Bytes of the checksum at the end of the envelope.
const CHECKSUM_BYTES: usize = 4;

const BINCODE: Configuration<LittleEndian, Fixint, NoLimit> =
    bincode::config::standard().with_little_endian().with_fixed_int_encoding();

/// Why stored bytes were refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("the value is {0} bytes long, shorter than any envelope")]
    Short(usize),
    #[error("the envelope has version {0}, this build reads version {VERSION}")]
    UnknownVersion(u8),
    #[error("checksum mismatch: stored {stored:08x}, computed {computed:08x}")]
    Checksum { stored: u32, computed: u32 },
    #[error("the envelope does not decode")]
    Malformed,
    #[error("the value says it belongs at {found}, it was found at {expected}")]
    Misplaced { expected: u64, found: u64 },
}

#[derive(bincode::Encode, bincode::BorrowDecode)]
struct Header<'a> {
    /// The log index of an entry, or the number of a cell. It reveals a value that was stored under the wrong key.
    place: u64,
    /// The checksum of the previous log entry, or 0 if there is none. It reveals an entry that belongs to a different log (rule P19 in
    /// docs/protocol.md).
    chain: u32,
    body: &'a [u8],
}

/// A decoded value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// The checksum of the previous log entry, or 0 if there is none.
    pub chain: u32,
    /// This value's own checksum, which the next entry stores as its `chain`.
    pub checksum: u32,
    pub body: &'a [u8],
}

/// Wraps `body` in an envelope. Returns the envelope, and separately the checksum at its end. `place` and `chain` are
/// described at `Header`.
pub fn seal(place: u64, chain: u32, body: &[u8]) -> (Vec<u8>, u32) {
    let mut bytes = Vec::with_capacity(body.len() + 32);
    bytes.push(VERSION);
    // Encoding integers and a slice into a `Vec` cannot fail. If it did, the envelope would lack its header and `open` would refuse it.
    if let Ok(header) = bincode::encode_to_vec(Header { place, chain, body }, BINCODE) {
        bytes.extend_from_slice(&header);
    }
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    (bytes, checksum)
}

/// Checks and unwraps a value that was stored at `place`.
pub fn open(place: u64, bytes: &[u8]) -> Result<Record<'_>, CodecError> {
    let Some((sealed, tail)) = bytes.split_last_chunk::<CHECKSUM_BYTES>() else {
        return Err(CodecError::Short(bytes.len()));
    };
    let Some((version, header)) = sealed.split_first() else {
        return Err(CodecError::Short(bytes.len()));
    };
    let stored = u32::from_le_bytes(*tail);
    let computed = crc32fast::hash(sealed);
    if stored != computed {
        return Err(CodecError::Checksum { stored, computed });
    }
    if *version != VERSION {
        return Err(CodecError::UnknownVersion(*version));
    }
    let (header, bytes_read): (Header<'_>, usize) =
        bincode::borrow_decode_from_slice(header, BINCODE).map_err(|_| CodecError::Malformed)?;
    // The 1 is the version byte.
    if bytes_read + 1 != sealed.len() {
        return Err(CodecError::Malformed);
    }
    if header.place != place {
        return Err(CodecError::Misplaced { expected: place, found: header.place });
    }
    Ok(Record { chain: header.chain, checksum: computed, body: header.body })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An envelope as released versions write it. Every later version must be able to decode it.
    const GOLDEN: &[u8] = &[
        1, // version
        7, 0, 0, 0, 0, 0, 0, 0, // place
        0xef, 0xbe, 0xad, 0xde, // chain
        3, 0, 0, 0, 0, 0, 0, 0, // length of the body
        b'a', b'b', b'c', // body
        0x05, 0xa9, 0x60, 0x5d, // CRC-32 of all before
    ];

    #[test]
    fn golden_bytes_decode_and_are_what_seal_writes() {
        let (bytes, checksum) = seal(7, 0xdead_beef, b"abc");
        assert_eq!(bytes, GOLDEN);
        let record = open(7, GOLDEN).expect("golden");
        assert_eq!(record, Record { chain: 0xdead_beef, checksum, body: b"abc" });
    }

    #[test]
    fn every_flipped_bit_is_refused() {
        for byte in 0..GOLDEN.len() {
            for bit in 0..8 {
                let mut bytes = GOLDEN.to_vec();
                bytes[byte] ^= 1 << bit;
                assert!(open(7, &bytes).is_err(), "bit {bit} of byte {byte}");
            }
        }
    }

    #[test]
    fn a_truncated_or_misplaced_value_is_refused() {
        for length in 0..GOLDEN.len() {
            assert!(open(7, &GOLDEN[..length]).is_err(), "{length} bytes");
        }
        assert_eq!(open(8, GOLDEN), Err(CodecError::Misplaced { expected: 8, found: 7 }));
    }

    #[test]
    fn an_unknown_version_is_named_in_the_error() {
        let mut bytes = GOLDEN.to_vec();
        bytes[0] = 9;
        let end = bytes.len() - CHECKSUM_BYTES;
        let checksum = crc32fast::hash(&bytes[..end]).to_le_bytes();
        bytes[end..].copy_from_slice(&checksum);
        assert_eq!(open(7, &bytes), Err(CodecError::UnknownVersion(9)));
    }
}
