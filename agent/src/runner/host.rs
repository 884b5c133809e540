//! Detects, at agent startup, which resource limits this host can enforce and how it can *fence* a runner, that is, contain all of its
//! processes so that they can be killed together. There are three fences. A *leaf* is a cgroup v2 for one runner. The second is a PID
//! namespace. The `weak` fence only tracks descendants.
//!
//! This file also builds the fence settings (`FenceOrder`) that each runner's *shim* applies. The shim is the process that owns the
//! runner's terminal.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use stratavore_proto::v1;

use crate::host_memory::oom_counter;
use crate::shim::wire::{ControlFile, FenceOrder};
use crate::systemd::unit_of;

/// CAP_SYS_ADMIN, as a bit of `CapEff`.
const SYS_ADMIN: u64 = 1 << 21;

/// CPU quota is given per period of this length, the kernel's default.
const CPU_PERIOD_US: u64 = 100_000;

/// The cgroup controllers that enforce the limits of a launch.
const LIMIT_CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];

/// Numbers the temporary cgroups that this process creates to test its permissions.
static PROBES: AtomicU64 = AtomicU64::new(0);

/// The limit on processes and threads for a runner that has a memory or CPU limit. It stops a fork bomb, but no build reaches it.
const PIDS_MAX: u64 = 4096;

/// Which fence a start should use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FencePreference {
    /// A cgroup leaf if possible, else (as root) a PID namespace, else the weak fence.
    ///
    /// The leaf comes first because it costs 0.1 ms against 1 ms and changes nothing that the command sees. A user namespace is never
    /// chosen automatically: in it `sudo` and other set-uid programs do not work.
    #[default]
    Auto,
    Cgroup,
    /// A PID namespace. An agent that is not root creates it inside a user namespace.
    PidNamespace,
    Weak,
}

/// The fences and limits that are available on this host.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// Directory of the v2 hierarchy below which leaves can be made and killed.
    v2: Option<PathBuf>,
    /// Controllers that leaves below `v2` have.
    v2_controllers: Vec<String>,
    /// (controller, directory) of the cgroup v1 hierarchies that the agent may use. The module `v1` is unrelated: it holds protobuf types.
    v1: Vec<(String, PathBuf)>,
    /// The control group that counts the memory of runners.
    memory_group: Option<PathBuf>,
    /// The path of a file that counts the OOM kills of a whole group of processes. It is used for runners that have no counter of their
    /// own.
    shared_oom_counter: String,
    /// Whether the agent has CAP_SYS_ADMIN.
    root: bool,
    /// Whether an unprivileged process may create a user namespace.
    user_namespaces: bool,
}

impl Host {
    /// Probes the host, and creates the directories this agent will use. `scope` tells the agents of one host apart.
    ///
    /// When the agent's own v2 cgroup is delegated and holds no other process, the agent moves into a child of it, so that controllers
    /// can be enabled for the other children. This is skipped under systemd, which restarts a service in the service's own cgroup; the
    /// kernel refuses that once the cgroup's children have controllers.
    #[must_use]
    pub fn prepare(scope: &str) -> Self {
        let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let may_limit = unit_of(&membership).is_none();
        Self::in_cgroup(scope, &membership, may_limit.then_some((std::process::id(), &LIMIT_CONTROLLERS)))
    }

    /// Like [`Self::prepare`], but in a cgroup that systemd has created just for runners. `owner_pid` is a process in that cgroup. The
    /// runners get every available controller.
    pub(super) fn delegated(scope: &str, owner_pid: u32) -> Self {
        let membership = fs::read_to_string(format!("/proc/{owner_pid}/cgroup")).unwrap_or_default();
        Self::in_cgroup(scope, &membership, Some((owner_pid, &[])))
    }

    /// Sets up the runners' cgroups below the cgroups in `membership`, the text of a `/proc/PID/cgroup` file. `limits` names the
    /// process that must move out so that child cgroups can have controllers, and the controllers to enable; an empty list means all.
    fn in_cgroup(scope: &str, membership: &str, limits: Option<(u32, &[&str])>) -> Self {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let root = effective_capabilities() & SYS_ADMIN != 0;
        let mut host = Self { root, user_namespaces: user_namespaces_allowed(), ..Self::default() };
        host.memory_group = memory_dir(&mounts, membership);
        host.shared_oom_counter = path_string(&oom_counter(host.memory_group()));
        let name = format!("stratavore-{scope}");
        if let Some(parent) = v2_dir(&mounts, membership) {
            if let Some((resident_pid, wanted)) = limits {
                delegate(&parent, &name, resident_pid, wanted);
            }
            host.use_v2(&parent.join(&name).join("runners"));
        }
        for controller in LIMIT_CONTROLLERS {
            let dir = v1_dir(&mounts, membership, controller).map(|dir| dir.join(&name));
            if let Some(dir) = dir.filter(|dir| fs::create_dir_all(dir).is_ok() && is_writable(dir)) {
                host.v1.push((controller.to_owned(), dir));
            }
        }
        host
    }

    fn use_v2(&mut self, base: &Path) {
        if fs::create_dir_all(base).is_err() || !can_kill(base) {
            return;
        }
        self.v2_controllers = controllers(base);
        self.v2_controllers.retain(|controller| enable_controller(base, controller));
        self.v2 = Some(base.to_owned());
    }

    /// The control group that counts the memory of this process.
    pub(crate) fn own_memory_group() -> Option<PathBuf> {
        let read = |name| fs::read_to_string(Path::new("/proc/self").join(name)).unwrap_or_default();
        memory_dir(&read("mountinfo"), &read("cgroup"))
    }

    /// The control group that counts the runners' memory. It differs from the agent's if systemd runs them in a service of their own.
    pub(crate) fn memory_group(&self) -> Option<&Path> {
        self.memory_group.as_deref()
    }

    /// The fence a start gets here by default: `cgroup`, `pidns` or `weak`.
    #[must_use]
    pub const fn fence(&self) -> &'static str {
        match (&self.v2, self.root) {
            (Some(_), _) => "cgroup",
            (None, true) => "pidns",
            (None, false) => "weak",
        }
    }

    /// What this host can do, by name: `cgroup2`, `pidns`, `userns`, `limit-memory`, `limit-cpu`, `limit-pids`.
    #[must_use]
    pub fn features(&self) -> Vec<String> {
        let mut features = Vec::new();
        features.extend(self.v2.is_some().then(|| "cgroup2".to_owned()));
        features.extend(self.root.then(|| "pidns".to_owned()));
        features.extend(self.user_namespaces.then(|| "userns".to_owned()));
        for controller in LIMIT_CONTROLLERS {
            features.extend(self.can_limit(controller).then(|| format!("limit-{controller}")));
        }
        features
    }

    fn can_limit(&self, controller: &str) -> bool {
        self.v2_controllers.iter().any(|name| name == controller) || self.v1_of(controller).is_some()
    }

    fn v1_of(&self, controller: &str) -> Option<&Path> {
        self.v1.iter().find(|(name, _)| name == controller).map(|(_, dir)| dir.as_path())
    }

    /// The leaf for the runner directory named `key`; `None` without a usable v2 hierarchy.
    pub(super) fn leaf(&self, key: &str) -> Option<PathBuf> {
        self.v2.as_ref().map(|base| base.join(key))
    }

    /// The fence settings to send to a shim. Limits that this host cannot set are left out; the cluster knows that from
    /// [`Self::features`].
    pub(super) fn fence_order(
        &self,
        key: &str,
        start: &v1::RunnerStart,
        preference: FencePreference,
    ) -> FenceOrder {
        let leaf = self.leaf(key);
        let wants_leaf = matches!(preference, FencePreference::Auto | FencePreference::Cgroup);
        let wants_namespace = matches!(preference, FencePreference::PidNamespace)
            || (preference == FencePreference::Auto && leaf.is_none() && self.root);
        let mut order = FenceOrder {
            cgroup: leaf.as_deref().filter(|_| wants_leaf).map(path_string).unwrap_or_default(),
            pid_namespace: wants_namespace,
            user_namespace: wants_namespace && !self.root,
            ..Default::default()
        };
        match leaf
            .as_deref()
            .filter(|_| wants_leaf && self.v2_controllers.iter().any(|name| name == "memory"))
        {
            Some(leaf) => order.oom_counter = path_string(&leaf.join("memory.events")),
            None => order.shared_oom_counter.clone_from(&self.shared_oom_counter),
        }
        let limits = [
            ("memory", start.memory_bytes),
            ("cpu", u64::from(start.cpu_milli)),
            ("pids", if start.memory_bytes > 0 || start.cpu_milli > 0 { PIDS_MAX } else { 0 }),
        ];
        for (controller, value) in limits.into_iter().filter(|(_, value)| *value > 0) {
            match &leaf {
                Some(leaf) if wants_leaf && self.v2_controllers.iter().any(|name| name == controller) => {
                    v2_limit(&mut order, leaf, controller, value);
                }
                _ => {
                    if let Some(base) = self.v1_of(controller) {
                        v1_limit(&mut order, &base.join(key), controller, value);
                    }
                }
            }
        }
        order
    }
}

fn path_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

fn control(dir: &Path, file: &str, value: String) -> ControlFile {
    ControlFile { path: path_string(&dir.join(file)), value }
}

/// The microseconds of CPU time per period that amount to `cpu_milli` thousandths of a CPU.
fn quota(cpu_milli: u64) -> u64 {
    // The kernel refuses quotas below 1 ms.
    (cpu_milli * CPU_PERIOD_US / 1000).max(1000)
}

fn v2_limit(order: &mut FenceOrder, leaf: &Path, controller: &str, value: u64) {
    match controller {
        "memory" => {
            order.limits.push(control(leaf, "memory.max", value.to_string()));
            order.limits.push(control(leaf, "memory.oom.group", "1".into()));
        }
        "cpu" => order.limits.push(control(leaf, "cpu.max", format!("{} {CPU_PERIOD_US}", quota(value)))),
        _ => order.limits.push(control(leaf, "pids.max", value.to_string())),
    }
}

fn v1_limit(order: &mut FenceOrder, dir: &Path, controller: &str, value: u64) {
    order.join.push(path_string(dir));
    match controller {
        "memory" => {
            order.limits.push(control(dir, "memory.limit_in_bytes", value.to_string()));
            order.oom_counter = path_string(&dir.join("memory.oom_control"));
        }
        "cpu" => {
            order.limits.push(control(dir, "cpu.cfs_period_us", CPU_PERIOD_US.to_string()));
            order.limits.push(control(dir, "cpu.cfs_quota_us", quota(value).to_string()));
        }
        _ => order.limits.push(control(dir, "pids.max", value.to_string())),
    }
}

/// Moves the only process of a delegated cgroup into a child cgroup, and enables the controllers for its other children. Does nothing
/// if there are other processes: then there are no limits, but `cgroup.kill` still works.
fn delegate(parent: &Path, name: &str, resident_pid: u32, wanted: &[&str]) {
    let mut controllers = controllers(parent);
    controllers.retain(|name| wanted.is_empty() || wanted.contains(&name.as_str()));
    if controllers.is_empty() {
        return;
    }
    // Only a non-root cgroup has this file. The root may have both processes and controllers, so nothing has to move there.
    if parent.join("cgroup.type").exists() {
        let resident_pid = resident_pid.to_string();
        let residents = fs::read_to_string(parent.join("cgroup.procs")).unwrap_or_default();
        let agent = parent.join(name).join("agent");
        let alone = residents.lines().all(|pid| pid == resident_pid);
        if !alone
            || fs::create_dir_all(&agent).is_err()
            || fs::write(agent.join("cgroup.procs"), resident_pid).is_err()
        {
            return;
        }
    } else if fs::create_dir_all(parent.join(name)).is_err() {
        return;
    }
    for controller in controllers {
        let _enabled =
            enable_controller(parent, &controller) && enable_controller(&parent.join(name), &controller);
    }
}

/// The controllers that a cgroup could enable for its children.
fn controllers(dir: &Path) -> Vec<String> {
    let content = fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    content.split_whitespace().map(str::to_owned).collect()
}

/// Enables one controller for the children of `dir`. Controllers are enabled one by one, so that one that is unavailable (`cpu`, while
/// real-time tasks run) does not block the others.
fn enable_controller(dir: &Path, controller: &str) -> bool {
    fs::write(dir.join("cgroup.subtree_control"), format!("+{controller}")).is_ok()
}

/// Whether a leaf below `base` can be made and has `cgroup.kill`.
fn can_kill(base: &Path) -> bool {
    with_probe(base, |probe| fs::OpenOptions::new().write(true).open(probe.join("cgroup.kill")).is_ok())
}

/// Whether cgroups can be created below `base`, which may have been created by another user.
fn is_writable(base: &Path) -> bool {
    with_probe(base, |_| true)
}

/// Creates a temporary cgroup below `base`, and returns whether that worked and `check` accepts it.
fn with_probe(base: &Path, check: impl FnOnce(&Path) -> bool) -> bool {
    let number = PROBES.fetch_add(1, Ordering::Relaxed);
    let probe = base.join(format!("probe-{}-{number}", std::process::id()));
    let works = fs::create_dir(&probe).is_ok() && check(&probe);
    drop(fs::remove_dir(&probe));
    works
}

fn memory_dir(mounts: &str, membership: &str) -> Option<PathBuf> {
    v1_dir(mounts, membership, "memory").or_else(|| v2_dir(mounts, membership))
}

/// Our own cgroup in the v2 hierarchy, if one is mounted.
fn v2_dir(mounts: &str, membership: &str) -> Option<PathBuf> {
    let path = membership.lines().find_map(|line| line.strip_prefix("0::"))?;
    mounts.lines().find_map(|line| path_in_mount(line, path, |kind, _| kind == "cgroup2"))
}

/// Our own cgroup in the v1 hierarchy of a controller.
fn v1_dir(mounts: &str, membership: &str, controller: &str) -> Option<PathBuf> {
    let path = membership.lines().find_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let controllers = fields.next()?;
        controllers.split(',').any(|name| name == controller).then(|| fields.next()).flatten()
    })?;
    let has_controller =
        |kind: &str, options: &str| kind == "cgroup" && options.split(',').any(|option| option == controller);
    mounts.lines().find_map(|line| path_in_mount(line, path, has_controller))
}

/// Where the cgroup `path` lies in the file system, if this line of mountinfo mounts it. `wanted` selects the hierarchy by the mount's
/// file system type and options.
fn path_in_mount(line: &str, path: &str, wanted: impl Fn(&str, &str) -> bool) -> Option<PathBuf> {
    let (mount, file_system) = line.split_once(" - ")?;
    let mut fields = file_system.split(' ');
    let (kind, _, options) = (fields.next()?, fields.next()?, fields.next()?);
    if !wanted(kind, options) {
        return None;
    }
    let mut mount = mount.split(' ').skip(3);
    let (root, point) = (mount.next()?, mount.next()?);
    let below = path.strip_prefix(root.trim_end_matches('/'))?.trim_start_matches('/');
    Some(Path::new(point).join(below))
}

fn effective_capabilities() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let hex = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap_or_default();
    u64::from_str_radix(hex.trim(), 16).unwrap_or(0)
}

fn user_namespaces_allowed() -> bool {
    let number =
        |path: &str| fs::read_to_string(path).ok().and_then(|content| content.trim().parse::<u64>().ok());
    number("/proc/sys/user/max_user_namespaces").is_some_and(|max| max > 0)
        && number("/proc/sys/kernel/unprivileged_userns_clone") != Some(0)
        && number("/proc/sys/kernel/apparmor_restrict_unprivileged_userns") != Some(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "30 20 0:26 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
        31 20 0:27 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
        32 20 0:28 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
    const OWN: &str = "9:cpu,cpuacct:/a\n4:memory:/b/c\n0::/user/me\n";

    #[test]
    fn our_directories_are_found_in_every_layout() {
        assert_eq!(v2_dir(HYBRID, OWN), Some("/sys/fs/cgroup/unified/user/me".into()));
        assert_eq!(v1_dir(HYBRID, OWN, "memory"), Some("/sys/fs/cgroup/memory/b/c".into()));
        assert_eq!(v1_dir(HYBRID, OWN, "cpu"), Some("/sys/fs/cgroup/cpu/a".into()));
        assert_eq!(v1_dir(HYBRID, OWN, "pids"), None);
        let container = "40 20 0:28 /docker/x /sys/fs/cgroup ro - cgroup2 cgroup rw\n";
        assert_eq!(v2_dir(container, "0::/docker/x/y\n"), Some("/sys/fs/cgroup/y".into()));
        assert_eq!(v2_dir(container, "0::/elsewhere\n"), None);
    }

    #[test]
    fn limits_go_to_the_hierarchy_that_has_them() {
        let host = Host {
            v2: Some("/cg/runners".into()),
            v2_controllers: vec!["memory".into()],
            v1: vec![("cpu".into(), "/v1cpu/s".into())],
            ..Host::default()
        };
        let start = v1::RunnerStart { cpu_milli: 500, memory_bytes: 1 << 20, ..Default::default() };
        let order = host.fence_order("r-1.2", &start, FencePreference::Auto);
        assert_eq!(order.cgroup, "/cg/runners/r-1.2");
        assert_eq!(order.join, ["/v1cpu/s/r-1.2"]);
        let set: Vec<(&str, &str)> =
            order.limits.iter().map(|f| (f.path.as_str(), f.value.as_str())).collect();
        assert!(set.contains(&("/cg/runners/r-1.2/memory.max", "1048576")));
        assert!(set.contains(&("/v1cpu/s/r-1.2/cpu.cfs_quota_us", "50000")));
        assert_eq!(host.fence(), "cgroup");
        assert_eq!(
            host.fence_order("r-1.2", &v1::RunnerStart::default(), FencePreference::Weak),
            FenceOrder::default()
        );
    }

    #[test]
    fn without_a_cgroup_only_root_gets_a_pid_namespace() {
        let order = |root| {
            Host { root, ..Host::default() }.fence_order(
                "k",
                &v1::RunnerStart::default(),
                FencePreference::Auto,
            )
        };
        assert!(order(true).pid_namespace && !order(true).user_namespace);
        assert!(!order(false).pid_namespace);
    }
}
