//! What the content of a file says about Git LFS and git-crypt, whose filters cannot be run on a checkpoint.

use std::collections::HashMap;
use std::io::{self, Read};

use sha2::{Digest, Sha256};

use crate::error::{Result, WithPath};
use crate::git::{is_object_id, lossy_string, to_hex};
use crate::store::{Entry, Store};

const LFS_HEADER: &str = "version https://git-lfs.github.com/spec/";
const CRYPT_HEADER: &[u8] = b"\0GITCRYPT\0";
/// Git-crypt puts its header and a nonce before the encrypted bytes. The nonce is a hash of the plain text.
pub(super) const CRYPT_EXTRA_BYTES: usize = 22;
/// No pointer of Git LFS is longer.
pub(super) const BEGINNING_BYTES_MAX: u64 = 1024;

pub(crate) struct Content {
    pub(super) beginning: Vec<u8>,
    pub(super) bytes: u64,
    pub(crate) sha256: String,
}

impl Content {
    pub(crate) fn read(from: &mut dyn Read) -> io::Result<Self> {
        let mut beginning = Vec::new();
        from.take(BEGINNING_BYTES_MAX).read_to_end(&mut beginning)?;
        let mut hash = Sha256::new_with_prefix(&beginning);
        let mut bytes = beginning.len() as u64;
        let mut piece = Vec::new();
        while from.take(1 << 16).read_to_end(&mut piece)? > 0 {
            bytes += piece.len() as u64;
            hash.update(&piece);
            piece.clear();
        }
        Ok(Self { beginning, bytes, sha256: to_hex(&hash.finalize()) })
    }

    /// Reads the old and the new content of a file, for each pair.
    pub(super) fn read_pairs<'a>(
        store: &Store,
        pairs: impl Iterator<Item = [&'a Entry; 2]>,
    ) -> Result<Vec<Self>> {
        let mut contents = Vec::new();
        store.read_contents(&Vec::from_iter(pairs.flatten().cloned()), |_, content| {
            contents.push(Self::read(content).with_path(&store.dir)?);
            Ok(())
        })?;
        Ok(contents)
    }

    /// Whether this is the pointer of Git LFS to `other`.
    pub(super) fn points_to(&self, other: &Self) -> bool {
        parse_pointer(&self.beginning) == Some(&other.sha256)
    }
}

/// The first bytes of each file, by its id.
pub(crate) fn read_beginnings<'a>(
    store: &Store,
    files: impl Iterator<Item = &'a Entry>,
) -> Result<HashMap<String, Vec<u8>>> {
    let mut beginnings = HashMap::new();
    store.read_contents(&Vec::from_iter(files.cloned()), |file, content| {
        let mut beginning = Vec::new();
        content.take(BEGINNING_BYTES_MAX).read_to_end(&mut beginning).with_path(&store.dir)?;
        beginnings.insert(file.id.clone(), beginning);
        Ok(())
    })?;
    Ok(beginnings)
}

/// The SHA-256 of the Git LFS object that a file points to, if it is a pointer and nothing else.
pub(crate) fn parse_pointer(content: &[u8]) -> Option<&str> {
    let text = str::from_utf8(content).ok().filter(|text| text.starts_with(LFS_HEADER))?;
    let lines = text.trim_end().lines().skip(1).filter(|line| !line.starts_with("ext-"));
    let [oid, size] = Vec::from_iter(lines)[..] else { return None };
    let sha256 = oid.strip_prefix("oid sha256:")?;
    let has_size = size.strip_prefix("size ")?.parse::<u64>().is_ok();
    (has_size && sha256.len() == 64 && is_object_id(sha256)).then_some(sha256)
}

/// Whether a file has the text of a pointer, and something else as well.
pub(super) fn is_edited_pointer(beginning: &[u8]) -> bool {
    let text = lossy_string(beginning);
    text.contains(LFS_HEADER) && text.contains("\noid sha256:") && parse_pointer(beginning).is_none()
}

/// Where the Git LFS object with this SHA-256 is, below the folder of all objects.
pub(crate) fn object_path(sha256: &str) -> String {
    format!("{}/{}/{sha256}", &sha256[..2], &sha256[2..4])
}

pub(crate) fn is_ciphertext(beginning: &[u8]) -> bool {
    beginning.starts_with(CRYPT_HEADER)
}

pub(super) fn is_crypt_filter(name: &str) -> bool {
    name.starts_with("git-crypt")
}
