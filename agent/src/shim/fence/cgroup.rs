//! Manages a runner's *leaf*: the cgroup v2 directory that contains all of its processes, so that they can be killed or frozen
//! together. This needs no cgroup controllers, so it also works on hybrid systems, where all controllers belong to cgroup v1.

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
    /// When there is no writable v2 hierarchy there, or one without `cgroup.kill` (before Linux 5.14).
    pub fn create(path: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(path)?;
        Self::open(path)
    }

    /// Opens a leaf that exists.
    ///
    /// # Errors
    /// As [`Leaf::create`].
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

    /// Sends KILL to every process in the leaf and below, at once and without a race against forks. Returns false if the
    /// leaf has been removed. Only an empty leaf can be removed, so no process is left then either.
    pub fn kill(&self) -> bool {
        (&self.kill).write_all(b"1").is_ok()
    }

    /// Lets frozen processes run again.
    pub fn thaw(&self) {
        // An error is ignored: a kernel that cannot thaw has not frozen anything either.
        drop(self.freeze(false));
    }

    /// Freezes or thaws every process of the leaf.
    ///
    /// # Errors
    /// Where the kernel cannot do that.
    pub fn freeze(&self, frozen: bool) -> io::Result<()> {
        let mut freeze = OpenOptions::new().write(true).open(self.path.join("cgroup.freeze"))?;
        freeze.write_all(if frozen { b"1" } else { b"0" })
    }

    /// Processes in the leaf now.
    #[must_use]
    pub fn processes(&self) -> Vec<i32> {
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
