//! The envelope around each value that a node stores for Raft. A value is either a log entry or a *cell*: a single item of
//! metadata, such as the node's vote in the current election. An envelope consists of a version byte, the `Payload` and a
//! checksum.
//!
//! This is the only file that uses bincode. That crate is unmaintained, so its use is kept small: it encodes only the three
//! fields of `Payload`, and is never used on the network. The body inside the payload is protobuf. A test below pins the exact
//! bytes of an envelope.

use bincode::config::{Configuration, Fixint, LittleEndian, NoLimit};

/// The first byte of every envelope. A new layout must get the next number, and envelopes of version 1 must remain readable.
const VERSION: u8 = 1;

/// Bytes of the checksum at the end of the envelope.
const CHECKSUM_BYTES: usize = 4;

const BINCODE: Configuration<LittleEndian, Fixint, NoLimit> =
    bincode::config::standard().with_little_endian().with_fixed_int_encoding();

/// Why stored bytes were refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("the value is {0} bytes long, shorter than any envelope")]
    TooShort(usize),
    #[error("the envelope has version {0}, but this build reads version {VERSION}")]
    UnknownVersion(u8),
    #[error("checksum mismatch: stored {stored:08x}, computed {computed:08x}")]
    Checksum { stored: u32, computed: u32 },
    #[error("the envelope does not decode")]
    Malformed,
    #[error("the value was read from position {expected}, but its envelope names position {found}")]
    Misplaced { expected: u64, found: u64 },
}

#[derive(bincode::Encode, bincode::BorrowDecode)]
struct Payload<'a> {
    /// Where the value belongs: the log index of an entry, or the number of a cell. It is used to detect a value that was stored
    /// under the wrong key.
    position: u64,
    /// The checksum of the previous log entry, or 0 if there is none. It is used to detect an entry that belongs to a different
    /// log (rule P19 in docs/internals/protocol.md).
    previous_checksum: u32,
    body: &'a [u8],
}

/// The content of an unwrapped envelope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// The checksum of the previous log entry, or 0 if there is none.
    pub previous_checksum: u32,
    /// This value's own checksum, which the next entry stores as its `previous_checksum`.
    pub checksum: u32,
    pub body: &'a [u8],
}

/// Wraps `body` in an envelope. Returns the envelope, and separately the checksum at its end. `position` and `previous_checksum`
/// are described at `Payload`.
pub fn wrap_with_checksum(position: u64, previous_checksum: u32, body: &[u8]) -> (Vec<u8>, u32) {
    let mut bytes = Vec::with_capacity(body.len() + 32);
    bytes.push(VERSION);
    // Encoding integers and a slice into a `Vec` cannot fail. If it did, the envelope would lack its payload, and
    // `verify_and_unwrap` would refuse it.
    if let Ok(payload) = bincode::encode_to_vec(Payload { position, previous_checksum, body }, BINCODE) {
        bytes.extend_from_slice(&payload);
    }
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    (bytes, checksum)
}

/// Checks and unwraps an envelope that was read from `position`.
pub fn verify_and_unwrap(position: u64, bytes: &[u8]) -> Result<Record<'_>, CodecError> {
    let Some((content, checksum_bytes)) = bytes.split_last_chunk::<CHECKSUM_BYTES>() else {
        return Err(CodecError::TooShort(bytes.len()));
    };
    let Some((version, payload)) = content.split_first() else {
        return Err(CodecError::TooShort(bytes.len()));
    };
    let stored = u32::from_le_bytes(*checksum_bytes);
    let computed = crc32fast::hash(content);
    if stored != computed {
        return Err(CodecError::Checksum { stored, computed });
    }
    if *version != VERSION {
        return Err(CodecError::UnknownVersion(*version));
    }
    let (payload, bytes_read): (Payload<'_>, usize) =
        bincode::borrow_decode_from_slice(payload, BINCODE).map_err(|_| CodecError::Malformed)?;
    // The 1 is the version byte.
    if bytes_read + 1 != content.len() {
        return Err(CodecError::Malformed);
    }
    if payload.position != position {
        return Err(CodecError::Misplaced { expected: position, found: payload.position });
    }
    Ok(Record { previous_checksum: payload.previous_checksum, checksum: computed, body: payload.body })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An envelope as released versions write it. Every later version must be able to decode it.
    const GOLDEN: &[u8] = &[
        1, // version
        7, 0, 0, 0, 0, 0, 0, 0, // position
        0xef, 0xbe, 0xad, 0xde, // previous_checksum
        3, 0, 0, 0, 0, 0, 0, 0, // length of the body
        b'a', b'b', b'c', // body
        0x05, 0xa9, 0x60, 0x5d, // CRC-32 of all preceding bytes
    ];

    #[test]
    fn golden_bytes_decode_and_encode_to_the_same_bytes() {
        let (bytes, checksum) = wrap_with_checksum(7, 0xdead_beef, b"abc");
        assert_eq!(bytes, GOLDEN);
        let record = verify_and_unwrap(7, GOLDEN).expect("the golden bytes must decode");
        let expected = Record { previous_checksum: 0xdead_beef, checksum, body: b"abc" };
        assert_eq!(record, expected);
    }

    #[test]
    fn every_flipped_bit_is_refused() {
        for byte in 0..GOLDEN.len() {
            for bit in 0..8 {
                let mut bytes = GOLDEN.to_vec();
                bytes[byte] ^= 1 << bit;
                assert!(verify_and_unwrap(7, &bytes).is_err(), "bit {bit} of byte {byte}");
            }
        }
    }

    #[test]
    fn a_truncated_or_misplaced_value_is_refused() {
        for length in 0..GOLDEN.len() {
            assert!(verify_and_unwrap(7, &GOLDEN[..length]).is_err(), "{length} bytes");
        }
        assert_eq!(verify_and_unwrap(8, GOLDEN), Err(CodecError::Misplaced { expected: 8, found: 7 }));
    }

    #[test]
    fn an_unknown_version_is_named_in_the_error() {
        let mut bytes = GOLDEN.to_vec();
        bytes[0] = 9;
        let end = bytes.len() - CHECKSUM_BYTES;
        let checksum = crc32fast::hash(&bytes[..end]).to_le_bytes();
        bytes[end..].copy_from_slice(&checksum);
        assert_eq!(verify_and_unwrap(7, &bytes), Err(CodecError::UnknownVersion(9)));
    }
}
