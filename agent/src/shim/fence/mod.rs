//! A *fence* keeps together the processes of a runner, so that all of them can be found and killed. The runner's shim creates the
//! fence. There are three kinds of fence:
//!
//! | fence | how all processes are killed | what kills them if the shim dies (rule P11 in docs/internals/protocol.md) |
//! |---|---|---|
//! | `cgroup` | by writing to `cgroup.kill` in the runner's own v2 cgroup, the *leaf* | the shim's parent, with `cgroup.kill` |
//! | `pidns` | by killing pid 1 of the runner's PID namespace | the kernel, which sends SIGKILL to that pid 1 |
//! | `weak` | one by one; the shim is a subreaper, so it finds every descendant | nothing |
//!
//! With `pidns`, the namespace's pid 1 is a child of the shim, and has SIGKILL as its parent-death signal.
//!
//! With `cgroup` and `pidns` the shim also kills its descendants one by one, because a process can escape from its cgroup.

pub mod cgroup;
pub mod descendants;
pub(super) mod guardian;

use std::io;
use std::path::Path;

use super::wire::FenceSettings;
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
    /// The runner's own v2 cgroup, or `None` if the fence is not of the kind `cgroup`.
    pub leaf: Option<Leaf>,
    /// The runner's cgroup v1 directories, which [`Fence::remove`] removes.
    v1_dirs: Vec<String>,
    /// The path of the file that counts OOM kills. The counter is either this runner's own, or shared with unrelated processes.
    oom_counter_path: String,
    /// If the counter is shared, its value before the command started. `None` if the counter is this runner's own.
    shared_counter_baseline: Option<u64>,
}

impl Fence {
    /// Creates the runner's cgroups and sets its resource limits, as `settings` specifies. Failing to create the leaf is not an
    /// error: `leaf` is then `None`, and the shim uses another kind of fence. Failing to set a limit is an error, because the
    /// command must not run without its limits.
    ///
    /// # Errors
    /// When a cgroup file cannot be written; the error names it.
    pub fn prepare(settings: &FenceSettings) -> io::Result<Self> {
        let leaf =
            if settings.cgroup.is_empty() { None } else { Leaf::create(Path::new(&settings.cgroup)).ok() };
        let with_path =
            |path: &str, error: io::Error| io::Error::new(error.kind(), format!("{path}: {error}"));
        // These are the cgroup v1 directories that the command will join.
        for dir in &settings.v1_cgroups {
            std::fs::create_dir_all(dir).map_err(|error| with_path(dir, error))?;
        }
        for limit in &settings.limits {
            std::fs::write(&limit.path, &limit.value).map_err(|error| with_path(&limit.path, error))?;
        }
        // Without a counter for this runner alone, fall back to a counter that is shared with other processes.
        let is_shared = settings.oom_counter.is_empty();
        let oom_counter_path =
            if is_shared { &settings.shared_oom_counter } else { &settings.oom_counter }.clone();
        let shared_counter_baseline = is_shared.then(|| read_oom_kills(&oom_counter_path));
        Ok(Self { leaf, v1_dirs: settings.v1_cgroups.clone(), oom_counter_path, shared_counter_baseline })
    }

    /// Whether the kernel has OOM-killed a process of this runner. A shared counter also rises when some other process is killed.
    /// So a rise of a shared counter is attributed to this runner only if `command_got_sigkill` is true.
    #[must_use]
    pub fn oom_killed(&self, command_got_sigkill: bool) -> bool {
        (command_got_sigkill || self.shared_counter_baseline.is_none())
            && read_oom_kills(&self.oom_counter_path) > self.shared_counter_baseline.unwrap_or(0)
    }

    /// Removes the runner's cgroups. Its processes must have exited.
    pub fn remove(&self) {
        if let Some(leaf) = &self.leaf {
            leaf.remove();
        }
        for dir in &self.v1_dirs {
            // The error is ignored. Removal fails only if a process has survived, and the shim already reports surviving
            // processes when it records the runner's exit.
            drop(std::fs::remove_dir(dir));
        }
    }
}

/// Reads the number of OOM kills from the cgroup file at `path`. Returns 0 if the file cannot be read.
fn read_oom_kills(path: &str) -> u64 {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok()).unwrap_or(0)
}
