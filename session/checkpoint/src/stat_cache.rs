//! The times, inodes and sizes in git's index, by which git knows that a file is unchanged without reading it.
//!
//! No git command sets them without reading the files, so this module reads and patches the index itself (`gitformat-index`). It adds and
//! removes no entry. An index that it cannot read only costs time.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::error::{Result, WithPath};
use crate::git::to_hex;
use crate::repository::read_regular_file;
use crate::store::Format;

const HEADER_BYTES: usize = 12;
const STAT_BYTES: usize = 40;
/// The positions of fields in a [`Stat`].
const MODIFIED_SECONDS: usize = 2;
const INODE: usize = 5;
const MODE: usize = 6;
const SIZE: usize = 9;
/// In an entry's flags. The extended ones are `skip-worktree` and `intent-to-add`.
const EXTENDED: u16 = 0x4000;
const STAGE: u16 = 0x3000;

/// What `lstat` says of a file, in the order and width of an index entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Stat([u32; 10]);

impl Stat {
    pub(crate) fn of(found: &Metadata) -> Self {
        Self([
            found.ctime() as u32,
            found.ctime_nsec() as u32,
            found.mtime() as u32,
            found.mtime_nsec() as u32,
            found.dev() as u32,
            found.ino() as u32,
            found.mode(),
            found.uid(),
            found.gid(),
            found.len() as u32,
        ])
    }

    /// Changes with any write. Device and owner are left out, since a sandbox can see others.
    pub(crate) fn version(&self) -> [u32; 6] {
        [self.0[0], self.0[1], self.0[2], self.0[3], self.0[INODE], self.0[SIZE]]
    }

    pub(crate) fn size(&self) -> u64 {
        self.0[SIZE].into()
    }
}

/// An entry that has no conflict, and whose file git looks at.
pub(crate) struct IndexEntry<'a> {
    pub(crate) path: &'a [u8],
    id: &'a [u8],
    stat: Stat,
    /// The file was written in the same second as the index or later, so a further write might show in no time.
    is_racy: bool,
    offset: usize,
}

impl IndexEntry<'_> {
    pub(crate) fn id(&self) -> String {
        to_hex(self.id)
    }

    pub(crate) fn mode(&self) -> u32 {
        self.stat.0[MODE]
    }

    /// Whether the file is still the one that git has read. Unlike git, this also compares the nanoseconds, and heeds no setting.
    pub(crate) fn is_current(&self, found: &Stat) -> bool {
        !self.is_racy && self.has_stat(found)
    }

    /// Like [`Self::is_current`], but misses a write that keeps the size and comes in the same tick of the kernel's clock as git's.
    pub(crate) fn has_stat(&self, found: &Stat) -> bool {
        // Git sets the size to 0 where it has doubts.
        self.stat.size() > 0 && self.stat.version() == found.version()
    }
}

pub(crate) struct IndexFile {
    path: PathBuf,
    content: Vec<u8>,
    written_seconds: u32,
    format: Format,
}

impl IndexFile {
    pub(crate) fn read(git_dir: &Path, format: Format) -> Option<Self> {
        let path = git_dir.join("index");
        // The time comes first: if the file is replaced meanwhile, more entries count as racy, and not fewer.
        let written_seconds = path.metadata().ok()?.mtime() as u32;
        Some(Self { content: read_regular_file(&path)?, path, written_seconds, format })
    }

    /// Visits the entries in the order of their paths. Returns `None` if it had to stop early.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&IndexEntry<'_>)) -> Option<()> {
        let content = &self.content[..];
        let number_at = |at: usize| Some(u32::from_be_bytes(*content.get(at..)?.first_chunk()?));
        let version =
            number_at(4).filter(|version| content.starts_with(b"DIRC") && (2..=4).contains(version))?;
        let mut offset = HEADER_BYTES;
        let mut path = Vec::new();
        for _ in 0..number_at(8)? {
            let (stat, rest) = content.get(offset..)?.split_first_chunk::<STAT_BYTES>()?;
            let (id, rest) = rest.split_at_checked(self.format.id_hex_digits() / 2)?;
            let flags = u16::from_be_bytes(*rest.first_chunk()?);
            let mut rest = rest.get(if flags & EXTENDED == 0 { 2 } else { 4 }..)?;
            let kept = if version == 4 { path.len().checked_sub(take_number(&mut rest)?)? } else { 0 };
            let name = std::ffi::CStr::from_bytes_until_nul(rest).ok()?.to_bytes();
            path.truncate(kept);
            path.extend_from_slice(name);
            if flags & (EXTENDED | STAGE) == 0 {
                let stat = Stat(std::array::from_fn(|field| u32::from_be_bytes(stat.as_chunks().0[field])));
                let is_racy = stat.0[MODIFIED_SECONDS] >= self.written_seconds;
                visit(&IndexEntry { path: &path, id, stat, is_racy, offset });
            }
            let length = content.len() - rest.len() + name.len() + 1 - offset;
            offset += if version == 4 { length } else { length.next_multiple_of(8) };
        }
        (offset + self.format.id_hex_digits() / 2 <= content.len()).then_some(())
    }

    /// Records the files that are known to have their entry's content. No other process may use the repository.
    pub(crate) fn record(mut self, mut stat_of: impl FnMut(&IndexEntry<'_>) -> Option<Stat>) -> Result<()> {
        let mut patches = Vec::new();
        let whole = self.for_each(|entry| {
            // The new file has a later time, which would make a racy entry look certain.
            if let Some(mut stat) = stat_of(entry).or_else(|| entry.is_racy.then(Stat::default)) {
                stat.0[MODE] = entry.mode();
                patches.push((entry.offset, stat));
            }
        });
        if whole.is_none() || patches.is_empty() {
            return Ok(());
        }
        for (offset, stat) in patches {
            self.content[offset..][..STAT_BYTES].copy_from_slice(stat.0.map(u32::to_be_bytes).as_flattened());
        }
        self.content.truncate(self.content.len() - self.format.id_hex_digits() / 2);
        self.content.extend(self.format.hash(&[&self.content]));
        let new = self.path.with_extension("new");
        fs::write(&new, &self.content).and_then(|()| fs::rename(&new, &self.path)).with_path(&self.path)
    }
}

/// Reads a number in the variable width of git's offsets.
fn take_number(bytes: &mut &[u8]) -> Option<usize> {
    let mut number = 0_usize;
    loop {
        let byte = *bytes.split_off_first()?;
        number |= usize::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(number);
        }
        number = number.checked_add(1)?.checked_mul(0x80)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index_of(format: Format, version: u8) -> (IndexFile, String) {
        let dir = tempfile::tempdir().unwrap();
        let script = format!(
            "git init -q --object-format={}; mkdir d; for name in a ab abcdefgh d/$(printf %0200d 1) d/x z; do echo $name >$name; done
            git add .; [ {version} = 2 ] || git update-index --skip-worktree ab; git update-index --index-version {version}
            git ls-files -st | grep ^H",
            format.name()
        );
        let output =
            std::process::Command::new("sh").args(["-ec", &script]).current_dir(&dir).output().unwrap();
        (
            IndexFile::read(&dir.path().join(".git"), format).unwrap(),
            String::from_utf8(output.stdout).unwrap(),
        )
    }

    #[test]
    fn every_version_reads_as_git_lists_it_and_no_damage_causes_a_panic() {
        for format in [Format::Sha1, Format::Sha256] {
            for version in 2..=4 {
                let (mut index, listed) = index_of(format, version);
                let mut read = String::new();
                index
                    .for_each(|it| {
                        read += &format!("H {:o} {} 0\t{}\n", it.mode(), it.id(), it.path.escape_ascii())
                    })
                    .unwrap();
                assert_eq!((index.content[7], read), (version, listed));
                let whole = index.content.clone();
                for at in 0..whole.len() {
                    for byte in [0, 0x40, 0xff] {
                        index.content.clone_from(&whole);
                        index.content[at] = byte;
                        index.for_each(|_| ());
                    }
                    index.content.truncate(at);
                    assert!(index.for_each(|_| ()).is_none());
                }
            }
        }
    }
}
