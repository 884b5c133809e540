//! Mounts a small tmpfs that tests can fill to simulate a full disk.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

use crate::eventually::{SOON, eventually};

/// A mounted tmpfs; unmounted when dropped.
#[derive(Debug)]
pub struct Tmpfs {
    path: PathBuf,
    mib: u32,
}

impl Tmpfs {
    /// Creates the directory `path` and mounts a tmpfs of `mib` MiB on it.
    ///
    /// # Errors
    /// The directory cannot be created, or this process is not allowed to mount.
    pub fn mount(path: &Path, mib: u32) -> Result<Self, String> {
        fs::create_dir_all(path).map_err(|e| e.to_string())?;
        let options = std::ffi::CString::new(format!("size={mib}m,mode=0755")).map_err(|e| e.to_string())?;
        mount("tmpfs", path, "tmpfs", MountFlags::empty(), Some(options.as_c_str()))
            .map_err(|error| format!("mounting a tmpfs is not allowed here: {error}"))?;
        Ok(Self { path: path.to_path_buf(), mib })
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes it so small that only this many thousandths of it are free. Unlike [`Self::fill`] this costs no memory.
    ///
    /// # Panics
    /// When it cannot be resized.
    pub fn shrink(&self, free_permille: u64) {
        // The kernel refuses a size that a writer has exceeded meanwhile.
        eventually("a smaller disk", SOON, || {
            let space = rustix::fs::statvfs(&self.path)?;
            // A size of 0 would mean no limit.
            let used = (space.f_blocks - space.f_bfree).max(1) * space.f_frsize;
            self.resize(used * 1000 / (1000 - free_permille))
        });
    }

    /// Undoes [`Self::shrink`].
    ///
    /// # Panics
    /// When it cannot be resized.
    pub fn grow_back(&self) {
        self.resize(u64::from(self.mib) << 20).expect("resize a disk");
    }

    fn resize(&self, bytes: u64) -> rustix::io::Result<()> {
        mount_remount(&self.path, MountFlags::empty(), format!("size={bytes}"))
    }

    /// Fills all remaining space.
    ///
    /// # Panics
    /// When the file that fills it cannot be created.
    pub fn fill(&self) {
        let mut file =
            fs::OpenOptions::new().create(true).append(true).open(self.filler()).expect("create the filler");
        for size in [1 << 20, 1 << 12, 1] {
            let block = vec![b'x'; size];
            while std::io::Write::write_all(&mut file, &block).is_ok() {}
        }
    }

    /// Frees the space that [`Self::fill`] used.
    pub fn free(&self) {
        fs::remove_file(self.filler()).ok();
    }

    fn filler(&self) -> PathBuf {
        self.path.join("filler")
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        unmount(&self.path, UnmountFlags::DETACH).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_to_a_full_file_system_fail_until_space_is_freed() {
        let directory = tempfile::tempdir().unwrap();
        let disk = match Tmpfs::mount(&directory.path().join("disk"), 1) {
            Ok(disk) => disk,
            Err(reason) => return stratavore_needs::not_tested(&reason),
        };
        disk.fill();
        let target = directory.path().join("disk/file");
        assert!(fs::write(&target, "more").is_err());
        disk.free();
        fs::write(&target, "more").unwrap();
        disk.shrink(0);
        assert!(fs::write(target.with_extension("2"), "more").is_err());
        disk.grow_back();
        fs::write(target.with_extension("2"), "more").unwrap();
    }
}
