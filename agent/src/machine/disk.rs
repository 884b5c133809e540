//! Watches the free space under the data directory of the host agent. When space is low, the disk counts as *full* and no new
//! runner starts. Log messages call this state "disk pressure". A *reserve* file occupies some space in advance. When an
//! essential write fails for lack of space, the reserve is deleted to make room.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tracing::{info, warn};

/// The usual size of the reserve. 16 MiB are enough for the directories and exit statuses of thousands of runners.
const RESERVE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// On a small file system, the reserve is limited to the file system's size divided by this.
const RESERVE_DIVISOR: u64 = 16;

/// The disk counts as full when the free space falls below a *threshold*. This is the usual threshold: room for four logs of
/// runner output at their maximum size.
const THRESHOLD_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// On a small file system, the threshold is limited to the file system's size divided by this.
const THRESHOLD_DIVISOR: u64 = 20;

/// Below this, space is *scarce*, and a session that fills the disk is stopped. It is about a second of fast writing.
const SCARCE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// A full disk *recovers* (stops counting as full) only when the free space reaches this percentage of the threshold. The margin
/// keeps the state from flapping.
const RECOVERY_PERCENT: u64 = 150;

/// Watches one file system.
#[derive(Debug)]
pub(crate) struct Disk {
    dir: PathBuf,
    /// The path of the reserve file.
    reserve: PathBuf,
    /// Whether the disk counts as full.
    full: bool,
}

/// The free and total space of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Space {
    pub available: u64,
    pub total: u64,
}

impl Space {
    pub(crate) fn scarce_below(self) -> u64 {
        SCARCE_BYTES_MAX.min(self.total / THRESHOLD_DIVISOR / 2)
    }
}

impl Disk {
    /// Watches the file system that holds `dir`.
    #[must_use]
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), reserve: dir.join("reserve"), full: false }
    }

    /// Measures the file system.
    pub(crate) fn space(&self) -> io::Result<Space> {
        let stat = statvfs(&self.dir)?;
        Ok(Space {
            available: stat.f_bavail.saturating_mul(stat.f_frsize),
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }

    /// Measures the disk and returns whether it counts as full. Creates the reserve if it is missing and there is space. If the
    /// file system cannot be queried, the previous result stands.
    pub(crate) fn check_if_full(&mut self) -> bool {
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

    /// For a process that does not manage the reserve, which may have just been freed.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.space().is_ok_and(|space| is_full(space, 0, true))
    }

    /// Deletes the reserve, and marks the disk as full. Call this after a write has failed for lack of space. Returns true if
    /// there was a reserve to delete.
    pub(crate) fn free_reserve(&mut self) -> bool {
        self.full = true;
        match std::fs::remove_file(&self.reserve) {
            Ok(()) => {
                warn!(reserve = %self.reserve.display(), "disk full: the reserve is freed; make room under the data directory");
                true
            }
            Err(_) => false,
        }
    }

    /// Returns how many bytes must be freed for a full disk to recover. The result is 0 if the free space is not below the
    /// threshold, or if the file system cannot be queried.
    #[must_use]
    pub(crate) fn bytes_to_free(&self) -> u64 {
        self.space().map_or(0, |space| shortfall(space, self.reserved_bytes()))
    }

    /// Like [`Self::bytes_to_free`], for what can be fetched or built again. That goes well before a session is stopped.
    #[must_use]
    pub(crate) fn bytes_to_evict(&self) -> u64 {
        let early =
            self.space().map_or(0, |space| (2 * space.scarce_below()).saturating_sub(space.available));
        early.max(self.bytes_to_free())
    }

    fn reserved_bytes(&self) -> u64 {
        std::fs::metadata(&self.reserve).map_or(0, |meta| meta.len())
    }

    fn create_reserve(&self, space: Space) {
        let bytes = RESERVE_BYTES_MAX.min(space.total / RESERVE_DIVISOR);
        match allocate(&self.reserve, bytes) {
            Ok(()) => info!(bytes, "disk reserve in place"),
            Err(error) => {
                warn!(%error, "cannot create the disk reserve");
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

/// Whether the disk counts as full. The space of a deleted reserve does not count as free, so deleting the reserve does not
/// change the result.
fn is_full(space: Space, reserved_bytes: u64, was_full: bool) -> bool {
    let (usable, threshold) = (usable_bytes(space, reserved_bytes), threshold(space));
    usable < if was_full { recovery_threshold(threshold) } else { threshold }
}

/// The available space, less what it would take to bring the reserve to its full size.
fn usable_bytes(space: Space, reserved_bytes: u64) -> u64 {
    let missing = RESERVE_BYTES_MAX.min(space.total / RESERVE_DIVISOR).saturating_sub(reserved_bytes);
    space.available.saturating_sub(missing)
}

fn threshold(space: Space) -> u64 {
    THRESHOLD_BYTES_MAX.min(space.total / THRESHOLD_DIVISOR)
}

const fn recovery_threshold(threshold: u64) -> u64 {
    threshold / 100 * RECOVERY_PERCENT
}

/// Returns how many bytes must be freed to get above the recovery threshold, or 0 if the usable space is not below the threshold.
fn shortfall(space: Space, reserved_bytes: u64) -> u64 {
    let (usable, threshold) = (usable_bytes(space, reserved_bytes), threshold(space));
    if usable < threshold {
        // For a threshold under 200 bytes, the integer division in `recovery_threshold` can give a result below `usable`. The
        // extra byte ensures that this branch still returns at least 1.
        recovery_threshold(threshold).saturating_sub(usable).saturating_add(1)
    } else {
        0
    }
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
    fn fullness_has_hysteresis_and_allows_for_a_missing_reserve() {
        let total = 1000 * MIB;
        let available_mib = |available| Space { available: available * MIB, total };
        // The threshold is 50 MiB, and the reserve 16 MiB. The last argument of `is_full` says whether the disk was full before.
        assert!(!is_full(available_mib(51), 16 * MIB, false));
        assert!(is_full(available_mib(49), 16 * MIB, false));
        assert!(
            is_full(available_mib(60), 0, false),
            "the space needed to recreate the reserve does not count as free"
        );
        assert!(is_full(available_mib(60), 16 * MIB, true));
        assert!(!is_full(available_mib(80), 16 * MIB, true));
        assert_eq!(shortfall(available_mib(51), 16 * MIB), 0);
        let space = available_mib(49);
        let freed = Space { available: space.available + shortfall(space, 16 * MIB), ..space };
        assert!(!is_full(freed, 16 * MIB, true), "freeing the shortfall is enough to recover");
    }

    #[test]
    fn the_reserve_is_created_when_there_is_space_and_freed_on_demand() {
        let temp = tempfile::tempdir().unwrap();
        let mut disk = Disk::new(temp.path());
        if disk.check_if_full() {
            return; // this machine's own disk is full
        }
        assert!(disk.reserved_bytes() > 0);
        assert!(disk.free_reserve());
        assert!(!disk.free_reserve());
    }
}
