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

    /// Whether the kernel confirms that every process in the leaf and below is frozen.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        let events = std::fs::read_to_string(self.path.join("cgroup.events")).unwrap_or_default();
        events.lines().any(|line| line == "frozen 1")
    }

    /// Claims the right to thaw the leaf, until [`Leaf::unlock`] or the end of this value. Returns false if another process has it.
    #[must_use]
    pub fn try_lock(&self) -> bool {
        self.dir.try_lock().is_ok()
    }

    /// Undoes [`Leaf::try_lock`].
    pub fn unlock(&self) {
        drop(self.dir.unlock());
    }

    /// The ids of the processes that are in the leaf now.
    #[must_use]
    pub fn process_ids(&self) -> Vec<i32> {
        read_process_ids(&self.path)
    }

    /// The ids of the processes in the leaf and in the cgroups that the runner has created below it.
    #[must_use]
    pub fn process_ids_of_subtree(&self) -> Vec<i32> {
        let (mut found, mut unvisited) = (Vec::new(), vec![self.path.clone()]);
        while let Some(cgroup) = unvisited.pop() {
            found.extend(read_process_ids(&cgroup));
            unvisited.extend(child_cgroups(&cgroup));
        }
        found
    }

    /// Removes the leaf and any cgroups that the runner created below it. A cgroup that still has processes stays.
    pub fn remove(&self) {
        remove_tree(&self.path);
    }
}

fn read_process_ids(cgroup: &Path) -> Vec<i32> {
    let Ok(text) = std::fs::read_to_string(cgroup.join("cgroup.procs")) else { return Vec::new() };
    text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).collect()
}

fn child_cgroups(cgroup: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(cgroup) else { return Vec::new() };
    let directories = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    directories.map(|entry| entry.path()).collect()
}

fn remove_tree(path: &Path) {
    // Most runners create no child cgroups.
    if std::fs::remove_dir(path).is_ok() {
        return;
    }
    for child in child_cgroups(path) {
        remove_tree(&child);
    }
    drop(std::fs::remove_dir(path));
}
