//! The reserve file, which occupies some disk space and is deleted when the disk is full. The node can then still start, so that an
//! operator can clean up through it (rule P26 in docs/protocol.md).

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::FallocateFlags;

/// Enough to open both RocksDB databases, the log and the state. Opening them writes two manifests, two write-ahead logs and the flushed
/// memtables, which stay below 32 MiB with the buffer sizes in `db.rs`.
pub(crate) const RESERVE_BYTES: usize = 32 << 20;

/// Makes sure that the file exists at full size, with blocks allocated: a sparse file would reserve nothing.
///
/// # Errors
/// When the disk is full or the write fails. A partial file is removed.
pub(crate) fn ensure(path: &Path) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|meta| meta.len() == RESERVE_BYTES as u64) {
        return Ok(());
    }
    fill(path).inspect_err(|_| {
        free(path);
    })
}

fn fill(path: &Path) -> io::Result<()> {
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
pub(crate) fn free(path: &Path) -> bool {
    fs::remove_file(path).is_ok()
}

pub(crate) fn present(path: &Path) -> bool {
    path.exists()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn p26_the_reserve_file_has_allocated_blocks_and_is_freed_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("reserve");
        ensure(&path).unwrap();
        let meta = fs::metadata(&path).unwrap();
        assert_eq!(meta.len(), RESERVE_BYTES as u64);
        assert!(meta.blocks() * 512 >= RESERVE_BYTES as u64, "{} blocks", meta.blocks());
        ensure(&path).unwrap();
        assert!(present(&path) && free(&path) && !free(&path) && !present(&path));
    }
}
