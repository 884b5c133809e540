//! The reserve file occupies some disk space, and is deleted when the disk is full. The freed space lets the node start again, so
//! that an operator can use the node's API to delete data (rule P26 in docs/internals/protocol.md).

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::FallocateFlags;

/// Enough space to open the node's two RocksDB databases, which hold the Raft log and the replicated state. On opening, each
/// database writes a manifest, a write-ahead log and its flushed memtables. With the buffer sizes in `db.rs`, these files total
/// less than 32 MiB.
pub(crate) const RESERVE_BYTES: usize = 32 << 20;

/// Makes sure that the reserve file exists at full size, with blocks allocated: a sparse file would reserve nothing.
///
/// # Errors
/// Fails if the disk is full or the file cannot be written. A partial file is removed.
pub(crate) fn create_if_missing(path: &Path) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|meta| meta.len() == RESERVE_BYTES as u64) {
        return Ok(());
    }
    allocate(path).inspect_err(|_| {
        delete(path);
    })
}

fn allocate(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, RESERVE_BYTES as u64) {
        // This file system does not support `fallocate`, so write zeros instead.
        Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => {}
        other => return Ok(other?),
    }
    let zeros = vec![0_u8; 1 << 20];
    for _ in 0..RESERVE_BYTES / zeros.len() {
        file.write_all(&zeros)?;
    }
    Ok(())
}

/// Deletes the file. Returns false if that failed, usually because it does not exist.
pub(crate) fn delete(path: &Path) -> bool {
    fs::remove_file(path).is_ok()
}

pub(crate) fn exists(path: &Path) -> bool {
    path.exists()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn p26_the_reserve_file_has_allocated_blocks_and_can_be_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("reserve");
        create_if_missing(&path).unwrap();
        let meta = fs::metadata(&path).unwrap();
        assert_eq!(meta.len(), RESERVE_BYTES as u64);
        assert!(meta.blocks() * 512 >= RESERVE_BYTES as u64, "{} blocks", meta.blocks());
        create_if_missing(&path).unwrap();
        assert!(exists(&path) && delete(&path) && !delete(&path) && !exists(&path));
    }
}
