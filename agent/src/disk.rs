//! Watches the free space under the data directory. When it is low (*disk pressure*), the disk counts as full and no new runner starts.
//! A *reserve* file occupies some space in advance. It is deleted when an essential write fails for lack of space.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tracing::{info, warn};

/// The size of the reserve: 16 MiB hold thousands of runner directories and exit records.
const RESERVE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// On a small file system the reserve is at most its size divided by this.
const RESERVE_DIVISOR: u64 = 16;

/// Pressure begins when the free space falls below a *threshold*, which is at most this. 256 MiB hold four full output logs.
const PRESSURE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// On a small file system the threshold is at most its size divided by this.
const PRESSURE_DIVISOR: u64 = 20;

/// Pressure ends only when this percentage of the threshold is free, so that a host near the threshold does not flap.
const RELIEF_PERCENT: u64 = 150;

/// Watches one file system.
#[derive(Debug)]
pub(crate) struct Disk {
    dir: PathBuf,
    /// The path of the reserve file.
    reserve: PathBuf,
    /// Whether there is disk pressure.
    full: bool,
}

/// The free and total space of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Space {
    pub available: u64,
    pub total: u64,
}

impl Disk {
    /// Watches the file system that holds `dir`.
    #[must_use]
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), reserve: dir.join("reserve"), full: false }
    }

    /// Measures the file system.
    ///
    /// # Errors
    /// Those of `statvfs`.
    pub(crate) fn space(&self) -> io::Result<Space> {
        let stat = statvfs(&self.dir)?;
        Ok(Space {
            available: stat.f_bavail.saturating_mul(stat.f_frsize),
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }

    /// Measures the disk and returns whether it counts as full. Creates the reserve if it is missing and there is space. If the file
    /// system cannot be queried, the previous result stands.
    pub(crate) fn check(&mut self) -> bool {
        let space = match self.space() {
            Ok(space) => space,
            Err(error) => {
                warn!(%error, dir = %self.dir.display(), "free space is unknown");
                return self.full;
            }
        };
        let reserved_bytes = self.reserved_bytes();
        let full = is_full(space, reserved_bytes, self.full);
        if full != self.full {
            warn!(full, available_bytes = space.available, dir = %self.dir.display(), "disk pressure changed");
        }
        self.full = full;
        if !full && reserved_bytes == 0 {
            self.create_reserve(space);
        }
        full
    }

    /// Frees the reserve after a write failed for want of space; true when there was one to free.
    pub(crate) fn release(&mut self) -> bool {
        self.full = true;
        match std::fs::remove_file(&self.reserve) {
            Ok(()) => {
                warn!(reserve = %self.reserve.display(), "disk full: the reserve is freed; make room under the data directory");
                true
            }
            Err(_) => false,
        }
    }

    /// Bytes to free to end the pressure; 0 without pressure, or when the file system cannot be queried.
    #[must_use]
    pub(crate) fn bytes_to_free(&self) -> u64 {
        self.space().map_or(0, |space| shortfall(space, self.reserved_bytes()))
    }

    fn reserved_bytes(&self) -> u64 {
        std::fs::metadata(&self.reserve).map_or(0, |meta| meta.len())
    }

    fn create_reserve(&self, space: Space) {
        let bytes = RESERVE_BYTES_MAX.min(space.total / RESERVE_DIVISOR);
        match allocate(&self.reserve, bytes) {
            Ok(()) => info!(bytes, "disk reserve in place"),
            Err(error) => {
                warn!(%error, "no disk reserve");
                let _best_effort = std::fs::remove_file(&self.reserve);
            }
        }
    }
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let file: File = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    Ok(())
}

/// Whether the disk counts as full. The space of a deleted reserve does not count as free, so deleting the reserve does not end the
/// pressure.
fn is_full(space: Space, reserved_bytes: u64, was_full: bool) -> bool {
    let (free, threshold) = (free(space, reserved_bytes), threshold(space));
    free < if was_full { relief_threshold(threshold) } else { threshold }
}

/// The available space, less what it would take to bring the reserve to its full size.
fn free(space: Space, reserved_bytes: u64) -> u64 {
    let missing = RESERVE_BYTES_MAX.min(space.total / RESERVE_DIVISOR).saturating_sub(reserved_bytes);
    space.available.saturating_sub(missing)
}

fn threshold(space: Space) -> u64 {
    PRESSURE_BYTES_MAX.min(space.total / PRESSURE_DIVISOR)
}

const fn relief_threshold(threshold: u64) -> u64 {
    threshold / 100 * RELIEF_PERCENT
}

/// How many bytes must be freed to end the pressure; 0 while there is none.
fn shortfall(space: Space, reserved_bytes: u64) -> u64 {
    let (free, threshold) = (free(space, reserved_bytes), threshold(space));
    // One extra byte keeps the result above 0.
    if free < threshold { relief_threshold(threshold).saturating_sub(free).saturating_add(1) } else { 0 }
}

/// Whether the error was caused by a full disk or an exceeded disk quota.
#[must_use]
pub(crate) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn pressure_has_hysteresis_and_counts_the_reserve_once() {
        let total = 1000 * MIB;
        let with_mib = |available| Space { available: available * MIB, total };
        // The threshold is 50 MiB, and the reserve 16 MiB. The last argument says whether the disk was full before.
        assert!(!is_full(with_mib(51), 16 * MIB, false));
        assert!(is_full(with_mib(49), 16 * MIB, false));
        assert!(is_full(with_mib(60), 0, false), "space for the missing reserve does not count");
        assert!(is_full(with_mib(60), 16 * MIB, true));
        assert!(!is_full(with_mib(80), 16 * MIB, true));
        assert_eq!(shortfall(with_mib(51), 16 * MIB), 0);
        let space = with_mib(49);
        let freed = Space { available: space.available + shortfall(space, 16 * MIB), ..space };
        assert!(!is_full(freed, 16 * MIB, true), "so much is enough");
    }

    #[test]
    fn the_reserve_is_created_when_there_is_space_and_freed_on_demand() {
        let temp = tempfile::tempdir().unwrap();
        let mut disk = Disk::new(temp.path());
        if disk.check() {
            return; // this machine's own disk is full
        }
        assert!(disk.reserved_bytes() > 0);
        assert!(disk.release());
        assert!(!disk.release());
    }
}
