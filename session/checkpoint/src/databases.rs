//! SQLite databases that are written while a checkpoint reads them.
//!
//! A database and its log belong together if, while both were read, the main file did not change and the log did not begin anew. A log
//! that only grows does no harm: SQLite ignores a transaction of which it has a part.

use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::FILE_BYTES_MAX;
use crate::beside::on_disk;
use crate::error::{Result, WithPath};
use crate::git::bytes_to_path;
use crate::hash::{Hasher, open_content};
use crate::survey::{DiskEntry, LeftOutReason, Listing};
use crate::tree_writer::TreeWriter;

const ENDINGS: [&[u8]; 3] = [b".db", b".sqlite", b".sqlite3"];
const COMPANIONS: [&[u8]; 3] = [b"-wal", b"-journal", b"-shm"];
const LOG_HEADER_BYTES: u64 = 32;
const READS_MAX: usize = 8;
/// A database that was written this recently might have changed since it was listed.
const RECENT: Duration = Duration::from_secs(60);

/// What must stay the same while a database is read: the main file's time and size, and the header of its log.
type Fingerprint = (Option<(i64, i64, u64)>, Vec<u8>);

fn find<'a>(listing: &'a Listing, path: &[u8]) -> Option<&'a DiskEntry> {
    listing.files.binary_search_by(|file| file.path[..].cmp(path)).ok().map(|at| &listing.files[at])
}

fn fingerprint(listing: &Listing, path: &[u8]) -> Fingerprint {
    let mut header = Vec::new();
    if let Some(Ok((_, log))) =
        find(listing, &[path, b"-wal"].concat()).map(|log| open_content(&listing.root, log))
    {
        log.take(LOG_HEADER_BYTES).read_to_end(&mut header).ok();
    }
    let main = on_disk(&listing.root, path).symlink_metadata().ok();
    (main.map(|main| (main.mtime(), main.mtime_nsec(), main.len())), header)
}

/// Like [`Hasher::store_files`], but reads a database again that has changed meanwhile, and names one that never stands still.
pub(crate) fn store_files(hasher: &mut Hasher<'_>, listing: &mut Listing, scratch: &Path) -> Result<()> {
    let mut paths: Vec<_> = listing
        .files
        .iter()
        .filter_map(|file| {
            let by_name = || ENDINGS.iter().any(|end| file.path.ends_with(end)).then_some(&file.path[..]);
            COMPANIONS.iter().find_map(|end| file.path.strip_suffix(*end)).or_else(by_name)
        })
        .filter(|path| find(listing, path).is_some())
        .map(<[u8]>::to_vec)
        .collect();
    paths.sort();
    paths.dedup();
    let before: Vec<_> = paths.iter().map(|path| fingerprint(listing, path)).collect();
    let is_recent = |path: &[u8]| {
        let modified = on_disk(&listing.root, path).symlink_metadata().and_then(|main| main.modified());
        modified.is_ok_and(|at| at + RECENT > SystemTime::now())
    };
    for file in listing
        .files
        .iter_mut()
        .filter(|file| paths.binary_search(&file.path).is_ok() && is_recent(&file.path))
    {
        file.stamp = None;
    }

    hasher.store_files(listing, FILE_BYTES_MAX)?;
    for (path, before) in paths.iter().zip(before) {
        if find(listing, path).is_some()
            && fingerprint(listing, path) != before
            && !read_again(hasher, listing, path, scratch)?
        {
            listing.left_out.insert((LeftOutReason::BeingWritten, path.clone()));
        }
    }
    Ok(())
}

/// Returns whether the listing has a sound copy now.
fn read_again(hasher: &mut Hasher<'_>, listing: &mut Listing, path: &[u8], scratch: &Path) -> Result<bool> {
    let mut names: Vec<_> = COMPANIONS.iter().map(|end| [path, end].concat()).collect();
    names.retain(|name| find(listing, name).is_some());
    names.insert(0, path.into());
    for _ in 0..READS_MAX {
        // Copying is much quicker than storing, so it fits between two writes.
        let copies = tempfile::tempdir_in(scratch).with_path(scratch)?;
        let mut writer = TreeWriter::for_private_directory(copies.path());
        let before = fingerprint(listing, path);
        for file in names.iter().filter_map(|name| find(listing, name)) {
            if let Ok((_, content)) = open_content(&listing.root, file) {
                writer.write_file(&file.path, file.kind, file.mode, &mut content.take(FILE_BYTES_MAX + 1))?;
            }
        }
        if fingerprint(listing, path) == before {
            let mut again = Listing::scan(copies.path(), names.iter().map(|name| bytes_to_path(name)));
            hasher.store_files(&mut again, FILE_BYTES_MAX)?;
            listing.files.retain(|file| !names.contains(&file.path) || !again.left_out.is_empty());
            listing.files.extend(again.files.into_iter().filter(|_| again.left_out.is_empty()));
            listing.sort();
            return Ok(again.left_out.is_empty());
        }
    }
    Ok(false)
}
