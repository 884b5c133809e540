//! Creates a memory-limited cgroup, so that tests can run a host that is short of memory.

use std::fs;
use std::path::{Path, PathBuf};

use crate::eventually::{SOON, eventually_true};

const V1: &str = "/sys/fs/cgroup/memory";
const V2: &str = "/sys/fs/cgroup";

/// A cgroup that is removed on drop. Its processes must have exited by then.
#[derive(Debug)]
pub struct MemoryGroup {
    dir: PathBuf,
    /// The cgroup that this process originally belonged to.
    home: PathBuf,
    is_v1: bool,
}

impl MemoryGroup {
    /// Creates a cgroup limited to `limit_mib`. Returns `None` unless this process is root.
    ///
    /// # Panics
    /// When this process is root but cannot create the cgroup.
    #[must_use]
    pub fn create(limit_mib: u64) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let own = fs::read_to_string("/proc/self/cgroup").expect("read this process's cgroups");
        let path_after = |prefix: &str| own.lines().find_map(|line| Some(line.split_once(prefix)?.1));
        let v1 = path_after(":memory:/").map(|path| Path::new(V1).join(path));
        let (is_v1, name) = (v1.is_some(), format!("stratavore-test-{}", uuid::Uuid::new_v4().simple()));
        let home = v1.unwrap_or_else(|| Path::new(V2).join(path_after("0::/").expect("a control group")));
        // In v2 a group with processes cannot have children with limits, so the new group goes below the nearest one that can.
        let can_limit_children = |dir: &&Path| {
            is_v1
                || fs::read_to_string(dir.join("cgroup.subtree_control"))
                    .is_ok_and(|it| it.contains("memory"))
        };
        let dir = home.ancestors().find(can_limit_children).expect("a memory controller").join(name);
        fs::create_dir(&dir).expect("make a control group");
        let (group, bytes) = (Self { dir, home, is_v1 }, (limit_mib << 20).to_string());
        let limit = if is_v1 { "memory.limit_in_bytes" } else { "memory.max" };
        fs::write(group.dir.join(limit), bytes).expect("limit a control group");
        // Disable swapping. The file is missing on kernels without swap accounting.
        fs::write(group.dir.join(if is_v1 { "memory.swappiness" } else { "memory.swap.max" }), "0").ok();
        Some(group)
    }

    /// Moves this process into the group while `start` runs, so that the processes it spawns stay in the group.
    ///
    /// # Panics
    /// When this process cannot change its group.
    pub fn around(&self, start: impl FnOnce()) {
        let enter = |dir: &Path| fs::write(dir.join("cgroup.procs"), "0").expect("change the control group");
        enter(&self.dir);
        start();
        enter(&self.home);
    }

    /// Returns the memory that the group's processes use, excluding caches.
    #[must_use]
    pub fn used_mib(&self) -> u64 {
        self.sum("memory.stat", &if self.is_v1 { ["total_rss", "total_shmem"] } else { ["anon", "shmem"] })
            >> 20
    }

    /// How many of its processes the kernel has killed.
    #[must_use]
    pub fn oom_kills(&self) -> u64 {
        self.sum(if self.is_v1 { "memory.oom_control" } else { "memory.events" }, &["oom_kill"])
    }

    fn sum(&self, file: &str, names: &[&str]) -> u64 {
        let text = fs::read_to_string(self.dir.join(file)).expect("read a control group");
        let lines =
            text.lines().filter_map(|line| line.split_once(' ')).filter(|(name, _)| names.contains(name));
        lines.filter_map(|(_, number)| number.parse::<u64>().ok()).sum()
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        fs::write(self.home.join("cgroup.procs"), "0").ok();
        if std::thread::panicking() {
            remove(&self.dir);
        } else {
            eventually_true("the control group to be empty", SOON, || remove(&self.dir));
        }
    }
}

fn remove(dir: &Path) -> bool {
    for child in dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()) {
        if child.is_dir() {
            remove(&child);
        }
    }
    fs::remove_dir(dir).is_ok()
}
