//! One object in the archive.
//!
//! An object holds a byte range of one stream, compressed and encrypted. Its name gives the start and the end of the range. Each
//! is a `Point`: an offset, with the CRC-32 of all the stream's bytes before it. Two copies of a stream can therefore be compared
//! even if they were split into objects at different offsets (rule S5 in docs/internals/protocol.md).

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::digest::{SHA256, digest};
use object_store::ObjectMeta;
use object_store::path::Path;

use crate::wire::{Chunk, Point};
use crate::{Error, Key, Result};

/// A stream is divided into blocks of this size, and no object spans two blocks. That keeps each object small enough for a single
/// request, which avoids multipart uploads that could be left unfinished.
pub(super) const BLOCK_BYTES: u64 = 4 << 20;
const MAGIC: &[u8] = b"SVA1";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Object {
    pub start: Point,
    pub end: Point,
    /// The size in bytes after compression and encryption.
    size: u64,
}

impl Object {
    pub(super) fn path(&self, stream_key: &Key) -> Path {
        format!("{}-{}", name_without_size(stream_key, self.start, self.end), self.size).into()
    }

    /// Parses an entry of the bucket's listing. Returns `None` for an object that this code did not write, or wrote only partly.
    pub(super) fn from_listing(meta: &ObjectMeta) -> Option<(Key, Self)> {
        let (stream, name) = meta.location.as_ref().strip_prefix("streams/")?.rsplit_once('/')?;
        let [start, end, start_sum, end_sum, _] = name.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let point = |offset: &str, sum| {
            Some(Point { offset: offset.parse().ok()?, sum: u32::from_str_radix(sum, 16).ok()? })
        };
        let object = Self { start: point(start, start_sum)?, end: point(end, end_sum)?, size: meta.size };
        // A `Key` can also name a whole group of streams, a scope. An object always belongs to a single stream.
        let stream_key = Key::from_path(stream).filter(|stream_key| !stream_key.is_scope())?;
        let has_valid_sizes = (1..=BLOCK_BYTES)
            .contains(&object.end.offset.checked_sub(object.start.offset)?)
            && meta.size < 2 * BLOCK_BYTES;
        (has_valid_sizes && object.path(&stream_key) == meta.location).then_some((stream_key, object))
    }

    pub(super) fn contains(&self, offset: u64) -> bool {
        (self.start.offset..self.end.offset).contains(&offset)
    }

    pub(super) fn encrypt(
        stream_key: &Key,
        chunk: &Chunk,
        encryption_key: &[u8; 32],
    ) -> Result<(Self, Vec<u8>)> {
        let (start, end) = (chunk.start, chunk.end());
        let mut body = zstd::bulk::compress(&chunk.bytes, 3)?;
        let nonce = RandomizedNonceKey::new(&AES_256_GCM, encryption_key)
            .and_then(|cipher| {
                cipher
                    .seal_in_place_append_tag(Aad::from(name_without_size(stream_key, start, end)), &mut body)
            })
            .map_err(|_| Error::Io(format!("{stream_key} could not be encrypted; it will be retried")))?;
        let bytes = [&header(encryption_key)[..], nonce.as_ref(), &body].concat();
        Ok((Self { start, end, size: bytes.len() as u64 }, bytes))
    }

    /// Decrypts and checks the object's bytes. If they are unusable, fails with [`Error::Io`] and no other error.
    pub(super) fn decrypt(
        &self,
        stream_key: &Key,
        bytes: &[u8],
        encryption_keys: &[[u8; 32]],
    ) -> Result<Chunk> {
        let unreadable_error =
            |why| Error::Io(format!("{} {} {why}", crate::DAMAGED_OBJECT, self.path(stream_key)));
        let key_and_rest = encryption_keys.iter().find_map(|encryption_key| {
            Some((encryption_key, bytes.strip_prefix(&header(encryption_key)[..])?))
        });
        let (encryption_key, rest) = key_and_rest.ok_or_else(|| {
            unreadable_error("needs an encryption key that this cluster lacks; restore the cluster from a snapshot with the key")
        })?;
        let decrypt = || {
            let (nonce, body) = rest.split_first_chunk::<NONCE_LEN>()?;
            let (mut body, aad) =
                (body.to_vec(), Aad::from(name_without_size(stream_key, self.start, self.end)));
            let cipher = RandomizedNonceKey::new(&AES_256_GCM, encryption_key).ok()?;
            let compressed = cipher.open_in_place(Nonce::from(nonce), aad, &mut body).ok()?;
            zstd::bulk::decompress(compressed, (self.end.offset - self.start.offset) as usize).ok()
        };
        let chunk = decrypt().map(|bytes| Chunk { start: self.start, bytes: bytes.into() });
        chunk
            .filter(|chunk| chunk.end() == self.end)
            .ok_or_else(|| unreadable_error("is damaged; replace it with an intact copy"))
    }
}

/// The object's name without its size. The encryption authenticates it as associated data, so that no object can be substituted
/// for another.
fn name_without_size(stream_key: &Key, start: Point, end: Point) -> String {
    format!(
        "streams/{}/{:014}-{:014}-{:08x}-{:08x}",
        stream_key.path(),
        start.offset,
        end.offset,
        start.sum,
        end.sum
    )
}

/// The start of every object: the format's magic bytes, and a fingerprint of the encryption key.
fn header(encryption_key: &[u8; 32]) -> Vec<u8> {
    [MAGIC, &digest(&SHA256, encryption_key).as_ref()[..8]].concat()
}

/// Returns the point up to which `objects` cover the stream without a gap, starting at `from`. The objects can overlap, for
/// example if two successive Raft leaders uploaded the same bytes.
pub(super) fn contiguous_end(objects: &mut [Object], from: Point) -> Point {
    objects.sort_by_key(|object| object.start.offset);
    objects.iter().fold(from, |end, object| if object.contains(end.offset) { object.end } else { end })
}

/// Of the objects that contain `offset`, returns the one that ends last.
pub(super) fn furthest_object(objects: &[Object], offset: u64) -> Option<Object> {
    objects.iter().filter(|object| object.contains(offset)).max_by_key(|object| object.end.offset).copied()
}
