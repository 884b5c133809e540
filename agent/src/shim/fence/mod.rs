//! A *fence* keeps a runner's processes together, so that all of them can be found and killed. The runner's *shim* sets the fence
//! up; the shim is the process that owns the runner's terminal. There are three kinds of fence:
//!
//! | fence | how all processes are killed | how they die when the shim dies (rule P11 in docs/protocol.md) |
//! |---|---|---|
//! | `cgroup` | by `cgroup.kill` in the runner's own cgroup v2, its *leaf* | the shim's parent process writes `cgroup.kill` |
//! | `pidns` | by killing pid 1 of the runner's PID namespace | pid 1 has SIGKILL as its parent-death signal |
//! | `weak` | one by one; the shim is a subreaper, so it finds every descendant | they do not |
//!
//! With `cgroup` and `pidns` the shim also kills its descendants one by one, because a process may leave its cgroup.

pub mod cgroup;
pub mod descendants;
pub(super) mod guardian;

use std::io;
use std::path::Path;

use super::wire::FenceOrder;
use cgroup::Leaf;

/// The kind of a fence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Cgroup,
    PidNamespace,
    Weak,
}

impl Kind {
    /// `cgroup`, `pidns` or `weak`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cgroup => "cgroup",
            Self::PidNamespace => "pidns",
            Self::Weak => "weak",
        }
    }
}

/// The fence resources created for one runner before its command starts.
#[derive(Debug)]
pub struct Fence {
    /// The runner's own cgroup v2, or `None` if the fence is of another kind.
    pub leaf: Option<Leaf>,
    /// The runner's cgroup v1 directories, which are removed at the end.
    v1_dirs: Vec<String>,
    /// The path of the file that counts OOM kills.
    oom_counter: String,
    /// The OOM counter's value at the start, if the counter is shared with other processes. `None` if it is the runner's own.
    shared_oom_kills: Option<u64>,
}

impl Fence {
    /// Creates the leaf and sets the resource limits, as `order` specifies. If the leaf cannot be created, another kind of fence is used.
    /// If a limit cannot be set, that is an error, because the command would run without it.
    ///
    /// # Errors
    /// When a cgroup file cannot be written; the error names it.
    pub fn prepare(order: &FenceOrder) -> io::Result<Self> {
        let leaf = if order.cgroup.is_empty() { None } else { Leaf::create(Path::new(&order.cgroup)).ok() };
        let with_path =
            |path: &str, error: io::Error| io::Error::new(error.kind(), format!("{path}: {error}"));
        // These are the cgroup v1 directories that the command will join.
        for dir in &order.join {
            std::fs::create_dir_all(dir).map_err(|error| with_path(dir, error))?;
        }
        for limit in &order.limits {
            std::fs::write(&limit.path, &limit.value).map_err(|error| with_path(&limit.path, error))?;
        }
        let is_shared = order.oom_counter.is_empty();
        let oom_counter = if is_shared { &order.shared_oom_counter } else { &order.oom_counter }.clone();
        let shared_oom_kills = is_shared.then(|| oom_kills(&oom_counter));
        Ok(Self { leaf, v1_dirs: order.join.clone(), oom_counter, shared_oom_kills })
    }

    /// Whether the kernel has OOM-killed a process of this runner. A counter that is shared with other processes is trusted only if the
    /// command died of SIGKILL (`was_killed`).
    #[must_use]
    pub fn oom_killed(&self, was_killed: bool) -> bool {
        (was_killed || self.shared_oom_kills.is_none())
            && oom_kills(&self.oom_counter) > self.shared_oom_kills.unwrap_or(0)
    }

    /// Removes the runner's cgroups. Its processes must have exited.
    pub fn remove(&self) {
        if let Some(leaf) = &self.leaf {
            leaf.remove();
        }
        for dir in &self.v1_dirs {
            // This fails only if a process survived, and the record of the runner's exit already names that process.
            drop(std::fs::remove_dir(dir));
        }
    }
}

/// Reads the number of OOM kills from the cgroup file at the path `counter`; 0 if it cannot be read.
fn oom_kills(counter: &str) -> u64 {
    let text = std::fs::read_to_string(counter).unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok()).unwrap_or(0)
}
