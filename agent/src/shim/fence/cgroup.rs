//! Manages the *leaf* of a runner. The leaf is the cgroup v2 directory that contains all the runner's processes, so that they
//! can be killed or frozen together. Killing and freezing need no cgroup controllers. They therefore also work on hybrid
//! systems, which mount both cgroup versions and give all controllers to cgroup v1.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// A leaf and open handles to it, which stay valid even if the cgroup file system is unmounted.
#[derive(Debug)]
pub struct Leaf {
    path: PathBuf,
    dir: File,
    /// The leaf's `cgroup.kill` file.
    kill: File,
}

impl Leaf {
    /// Creates the leaf (and its parents).
    ///
    /// # Errors
    /// Fails if `path` is not in a writable cgroup v2 hierarchy, or if the kernel has no `cgroup.kill` (before Linux 5.14).
    pub fn create(path: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(path)?;
        Self::open(path)
    }

    /// Opens a leaf that exists.
    ///
    /// # Errors
    /// Fails in the same cases as [`Leaf::create`].
    pub fn open(path: &Path) -> io::Result<Self> {
        let dir = OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(path)?;
        let kill = OpenOptions::new().write(true).open(path.join("cgroup.kill"))?;
        Ok(Self { path: path.into(), dir, kill })
    }

    /// The leaf's directory, for starting a process inside it with `clone3`.
    #[must_use]
    pub fn dir(&self) -> BorrowedFd<'_> {
        self.dir.as_fd()
    }

    /// The leaf's open `cgroup.kill` file.
    #[must_use]
    pub fn kill_fd(&self) -> BorrowedFd<'_> {
        self.kill.as_fd()
    }

    /// Sends SIGKILL to every process in the leaf and below, at once and without a race against forks. Returns false if the leaf
    /// has been removed. In that case there was nothing to kill, because only an empty leaf can be removed.
    pub fn kill(&self) -> bool {
        (&self.kill).write_all(b"1").is_ok()
    }

    /// Lets frozen processes run again.
    pub fn thaw(&self) {
        // An error is ignored: a kernel that cannot thaw has not frozen anything either.
        drop(self.set_frozen(false));
    }

    /// Freezes or thaws every process of the leaf.
    ///
    /// # Errors
    /// Fails if `cgroup.freeze` cannot be written, for example because the kernel lacks it.
    pub fn set_frozen(&self, frozen: bool) -> io::Result<()> {
        let mut freeze = OpenOptions::new().write(true).open(self.path.join("cgroup.freeze"))?;
        freeze.write_all(if frozen { b"1" } else { b"0" })
    }

    /// The ids of the processes that are in the leaf now.
    #[must_use]
    pub fn process_ids(&self) -> Vec<i32> {
        let Ok(text) = std::fs::read_to_string(self.path.join("cgroup.procs")) else { return Vec::new() };
        text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).collect()
    }

    /// Removes the leaf and any cgroups that the runner created below it. A cgroup that still has processes stays.
    pub fn remove(&self) {
        remove_tree(&self.path);
    }
}

fn remove_tree(path: &Path) {
    // Most runners create no child cgroups.
    if std::fs::remove_dir(path).is_ok() {
        return;
    }
    if let Ok(entries) = std::fs::read_dir(path) {
        for entry in entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
            remove_tree(&entry.path());
        }
    }
    drop(std::fs::remove_dir(path));
}
