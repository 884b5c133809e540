//! One object in the archive, the session store's copy in object storage. An object holds a byte range of one stream (an
//! append-only file), compressed and encrypted. Its name gives the range by offsets and checksums, so that objects can be
//! compared however the bytes were split (rule S5 in docs/protocol.md).

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::digest::{SHA256, digest};
use object_store::ObjectMeta;
use object_store::path::Path;

use crate::wire::{Chunk, Point};
use crate::{Error, Key, Result};

/// No object crosses a multiple of this offset. So each object takes one request, and no multipart upload can stay unfinished.
pub(super) const BLOCK: u64 = 4 << 20;
const MAGIC: &[u8] = b"SVA1";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Object {
    pub start: Point,
    pub end: Point,
    size: u64,
}

impl Object {
    pub(super) fn path(&self, key: &Key) -> Path {
        format!("{}-{}", label(key, self.start, self.end), self.size).into()
    }

    /// Parses an entry of a listing. `None` for objects that the store did not write, or wrote only partly.
    pub(super) fn listed(meta: &ObjectMeta) -> Option<(Key, Self)> {
        let (stream, name) = meta.location.as_ref().strip_prefix("streams/")?.rsplit_once('/')?;
        let [start, end, before, after, _] = name.split('-').collect::<Vec<_>>()[..] else { return None };
        let point = |offset: &str, sum| {
            Some(Point { offset: offset.parse().ok()?, sum: u32::from_str_radix(sum, 16).ok()? })
        };
        let object = Self { start: point(start, before)?, end: point(end, after)?, size: meta.size };
        let key = Key::from_path(stream).filter(|key| !key.is_scope())?;
        let sane = (1..=BLOCK).contains(&object.end.offset.checked_sub(object.start.offset)?)
            && meta.size < 2 * BLOCK;
        (sane && object.path(&key) == meta.location).then_some((key, object))
    }

    pub(super) fn holds(&self, offset: u64) -> bool {
        (self.start.offset..self.end.offset).contains(&offset)
    }

    pub(super) fn seal(key: &Key, chunk: &Chunk, secret: &[u8; 32]) -> Result<(Self, Vec<u8>)> {
        let (start, end) = (chunk.start, chunk.end());
        let mut body = zstd::bulk::compress(&chunk.bytes, 3)?;
        let nonce = RandomizedNonceKey::new(&AES_256_GCM, secret)
            .and_then(|cipher| cipher.seal_in_place_append_tag(Aad::from(label(key, start, end)), &mut body))
            .map_err(|_| Error::Io(format!("{key} could not be encrypted; it will be retried")))?;
        let bytes = [&head(secret)[..], nonce.as_ref(), &body].concat();
        Ok((Self { start, end, size: bytes.len() as u64 }, bytes))
    }

    /// Decrypts and checks the object's bytes. If they are unusable, fails with [`Error::Io`] and no other error.
    pub(super) fn open(&self, key: &Key, bytes: &[u8], secrets: &[[u8; 32]]) -> Result<Chunk> {
        let unreadable = |why| Error::Io(format!("the archive's object {} {why}", self.path(key)));
        let named = secrets.iter().find_map(|secret| Some((secret, bytes.strip_prefix(&head(secret)[..])?)));
        let (secret, rest) = named.ok_or_else(|| {
            unreadable("needs a key that this cluster lacks; restore the cluster from a snapshot that has it")
        })?;
        let decrypt = || {
            let (nonce, body) = rest.split_first_chunk::<NONCE_LEN>()?;
            let (mut body, label) = (body.to_vec(), Aad::from(label(key, self.start, self.end)));
            let cipher = RandomizedNonceKey::new(&AES_256_GCM, secret).ok()?;
            let frame = cipher.open_in_place(Nonce::from(nonce), label, &mut body).ok()?;
            zstd::bulk::decompress(frame, (self.end.offset - self.start.offset) as usize).ok()
        };
        let chunk = decrypt().map(|bytes| Chunk { start: self.start, bytes: bytes.into() });
        chunk
            .filter(|chunk| chunk.end() == self.end)
            .ok_or_else(|| unreadable("is damaged; put back a copy of it"))
    }
}

/// The object's name without its size. It is authenticated with the bytes, so that no object can be substituted for another.
fn label(key: &Key, start: Point, end: Point) -> String {
    format!(
        "streams/{}/{:014}-{:014}-{:08x}-{:08x}",
        key.path(),
        start.offset,
        end.offset,
        start.sum,
        end.sum
    )
}

/// The start of every object: the format's magic bytes, and a fingerprint of the key.
fn head(secret: &[u8; 32]) -> Vec<u8> {
    [MAGIC, &digest(&SHA256, secret).as_ref()[..8]].concat()
}

/// How far `objects` reach from `from` without a gap. They may overlap, as those of two leaders do.
pub(super) fn reach(objects: &mut [Object], from: Point) -> Point {
    objects.sort_by_key(|object| object.start.offset);
    objects.iter().fold(from, |end, object| if object.holds(end.offset) { object.end } else { end })
}

/// The object that reaches furthest from `offset`.
pub(super) fn furthest_object(objects: &[Object], offset: u64) -> Option<Object> {
    objects.iter().filter(|object| object.holds(offset)).max_by_key(|object| object.end.offset).copied()
}
