//! Detects which resource limits this host can enforce, and how it can kill all processes of a runner. This happens when the
//! agent starts.
//!
//! In this file, a *fence* is a kill mechanism: it contains all of a runner's processes so that they can be killed together.
//! (Elsewhere, the word also means the leader's declaration that runners on an unresponsive host are dead.) There are three kinds
//! of fence:
//!
//! - a cgroup v2 for that runner alone, called a *runner cgroup*;
//! - a PID namespace;
//! - the `weak` fence, which only tracks the descendants of the command.
//!
//! This file also builds the [`FenceSettings`] that each runner's shim applies.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use stratavore_proto::v1::RunnerStart;

use crate::machine::memory::oom_counter_path;
use crate::program::systemd::service_of_cgroup;
use crate::shim::wire::{ControlFile, FenceSettings};

/// CAP_SYS_ADMIN, as a bit of `CapEff`.
const SYS_ADMIN: u64 = 1 << 21;

/// CPU quota is given per period of this length, the kernel's default.
const CPU_PERIOD_US: u64 = 100_000;

/// The cgroup controllers that enforce the limits of a launch.
const LIMIT_CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];

/// Gives a unique number to each probe, a temporary cgroup that this process creates to test its permissions.
static PROBE_COUNTER: AtomicU64 = AtomicU64::new(0);

/// The limit on processes and threads for a runner that has a memory or CPU limit. It is low enough to stop a fork bomb, and high
/// enough for compiling software.
const PIDS_MAX: u64 = 4096;

/// Which fence to use when a runner starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FencePreference {
    /// A runner cgroup if possible, else (as root) a PID namespace, else the weak fence.
    ///
    /// The cgroup comes first because it changes nothing that the command sees, and because it takes 0.1 ms to set up, whereas a
    /// PID namespace takes 1 ms. A user namespace is never chosen automatically, because `sudo` and other set-uid programs do not
    /// work in one.
    #[default]
    Auto,
    /// Like `Auto`, but with a user namespace instead of the weak fence.
    AnyStrong,
    Cgroup,
    /// A PID namespace. An agent that is not root creates it inside a user namespace.
    PidNamespace,
    Weak,
}

/// The fences and limits that are available on this host.
#[derive(Debug, Clone, Default)]
pub struct HostCapabilities {
    /// The cgroup v2 directory in which runner cgroups are created. `None` if they cannot be created, or lack `cgroup.kill`.
    v2_base: Option<PathBuf>,
    /// The controllers that are enabled for runner cgroups.
    v2_controllers: Vec<String>,
    /// The cgroup v1 hierarchies that the agent can write to, as (controller, directory).
    v1_bases: Vec<(String, PathBuf)>,
    /// The cgroup that counts the memory of runners.
    memory_group: Option<PathBuf>,
    /// The path of the file that counts the OOM kills in `memory_group`, or else in an ancestor of it, or else on the whole host.
    /// It is used for runners that have no counter of their own.
    shared_oom_counter: String,
    /// Whether the agent has CAP_SYS_ADMIN. That is what "root" means in this file.
    is_root: bool,
    /// Whether an unprivileged process may create a user namespace.
    allows_user_namespaces: bool,
    /// Whether the default fence is weak, but a sandbox can have a PID namespace.
    fences_sandboxes: bool,
}

impl HostCapabilities {
    /// Probes the host, and creates the cgroups that this agent will use. `scope` is a string that identifies this agent. It
    /// becomes part of the cgroups' names, so that several agents can share a machine.
    ///
    /// A v2 cgroup that holds processes cannot enable controllers for its children. Therefore, if the agent can write to its
    /// cgroup and is alone in it, the agent moves into a child cgroup and then enables the controllers.
    ///
    /// Under systemd, the agent stays in the service's cgroup and enables no controllers there. To restart the agent, systemd
    /// must put a new process into that cgroup, which is impossible once the cgroup has enabled controllers for its children.
    #[must_use]
    pub fn prepare(scope: &str) -> Self {
        let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let is_outside_systemd = service_of_cgroup(&membership).is_none();
        Self::prepare_in_cgroup(
            scope,
            &membership,
            is_outside_systemd.then_some((std::process::id(), &LIMIT_CONTROLLERS)),
        )
    }

    /// Like [`Self::prepare`], but in the cgroup of a systemd service that exists only to hold runners. `owner_pid` is a process
    /// in that cgroup. The runners get every available controller.
    pub(super) fn prepare_in_runner_service(scope: &str, owner_pid: u32) -> Self {
        let membership = fs::read_to_string(format!("/proc/{owner_pid}/cgroup")).unwrap_or_default();
        Self::prepare_in_cgroup(scope, &membership, Some((owner_pid, &[])))
    }

    /// Creates the runners' cgroups below the cgroups in `membership`, the text of a `/proc/PID/cgroup` file.
    ///
    /// `controller_setup` holds two arguments for [`enable_controllers_below`]: the pid of the process to move into a child
    /// cgroup, and the v2 controllers to enable (all, if the list is empty). With `None`, that function is not called.
    fn prepare_in_cgroup(scope: &str, membership: &str, controller_setup: Option<(u32, &[&str])>) -> Self {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let is_root = effective_capabilities() & SYS_ADMIN != 0;
        let mut host = Self { is_root, allows_user_namespaces: user_namespaces_allowed(), ..Self::default() };
        host.memory_group = memory_dir(&mounts, membership);
        host.shared_oom_counter = path_to_string(&oom_counter_path(host.memory_group()));
        let name = format!("stratavore-{scope}");
        if let Some(parent) = v2_dir(&mounts, membership) {
            if let Some((resident_pid, wanted)) = controller_setup {
                enable_controllers_below(&parent, &name, resident_pid, wanted);
            }
            host.set_v2_base_if_usable(&parent.join(&name).join("runners"));
        }
        for controller in LIMIT_CONTROLLERS {
            let dir = v1_dir(&mounts, membership, controller).map(|dir| dir.join(&name));
            if let Some(dir) = dir.filter(|dir| fs::create_dir_all(dir).is_ok() && is_writable(dir)) {
                host.v1_bases.push((controller.to_owned(), dir));
            }
        }
        host.fences_sandboxes =
            host.v2_base.is_none() && !is_root && host.allows_user_namespaces && can_create_pid_namespace();
        host
    }

    fn set_v2_base_if_usable(&mut self, base: &Path) {
        if fs::create_dir_all(base).is_err() || !supports_cgroup_kill(base) {
            return;
        }
        self.v2_controllers = available_controllers(base);
        self.v2_controllers.retain(|controller| enable_controller(base, controller));
        self.v2_base = Some(base.to_owned());
    }

    /// The cgroup that counts the memory of this process.
    pub(crate) fn own_memory_group() -> Option<PathBuf> {
        let read = |name| fs::read_to_string(Path::new("/proc/self").join(name)).unwrap_or_default();
        memory_dir(&read("mountinfo"), &read("cgroup"))
    }

    /// The cgroup that counts the runners' memory. It is not the agent's cgroup if the runners are in a separate systemd service.
    pub(crate) fn memory_group(&self) -> Option<&Path> {
        self.memory_group.as_deref()
    }

    /// The fence that a runner gets on this host by default: `cgroup`, `pidns` or `weak`.
    #[must_use]
    pub const fn default_kill_mechanism(&self) -> &'static str {
        match (&self.v2_base, self.is_root) {
            (Some(_), _) => "cgroup",
            (None, true) => "pidns",
            (None, false) => "weak",
        }
    }

    /// What this host can do, by name: `cgroup2`, `pidns`, `userns`, `limit-memory`, `limit-cpu`, `limit-pids`.
    #[must_use]
    pub fn features(&self) -> Vec<String> {
        let mut features = Vec::new();
        features.extend(self.v2_base.is_some().then(|| "cgroup2".to_owned()));
        features.extend(self.is_root.then(|| "pidns".to_owned()));
        features.extend(self.allows_user_namespaces.then(|| "userns".to_owned()));
        features.extend(self.fences_sandboxes.then(|| "sandbox-fence".to_owned()));
        for controller in LIMIT_CONTROLLERS {
            features.extend(self.can_limit(controller).then(|| format!("limit-{controller}")));
        }
        features
    }

    fn can_limit(&self, controller: &str) -> bool {
        self.v2_controllers.iter().any(|name| name == controller) || self.v1_base(controller).is_some()
    }

    fn v1_base(&self, controller: &str) -> Option<&Path> {
        self.v1_bases.iter().find(|(name, _)| name == controller).map(|(_, dir)| dir.as_path())
    }

    /// The cgroup for the runner whose directory is named `dir_name`; `None` without a usable v2 hierarchy.
    pub(super) fn runner_cgroup(&self, dir_name: &str) -> Option<PathBuf> {
        self.v2_base.as_ref().map(|base| base.join(dir_name))
    }

    /// The fence settings to send to the shim of the runner whose directory is named `dir_name`. Limits that this host cannot
    /// enforce are left out; [`Self::features`] tells the cluster which limits it can enforce.
    pub(super) fn fence_settings(
        &self,
        dir_name: &str,
        start: &RunnerStart,
        preference: FencePreference,
    ) -> FenceSettings {
        let cgroup = self.runner_cgroup(dir_name);
        let wants_cgroup = matches!(
            preference,
            FencePreference::Auto | FencePreference::AnyStrong | FencePreference::Cgroup
        );
        let allows_namespace = match preference {
            FencePreference::Auto => self.is_root,
            FencePreference::AnyStrong => self.is_root || self.fences_sandboxes,
            _ => false,
        };
        let wants_namespace =
            matches!(preference, FencePreference::PidNamespace) || (cgroup.is_none() && allows_namespace);
        let mut settings = FenceSettings {
            cgroup: cgroup.as_deref().filter(|_| wants_cgroup).map(path_to_string).unwrap_or_default(),
            pid_namespace: wants_namespace,
            user_namespace: wants_namespace && !self.is_root,
            ..Default::default()
        };
        match cgroup
            .as_deref()
            .filter(|_| wants_cgroup && self.v2_controllers.iter().any(|name| name == "memory"))
        {
            Some(cgroup) => settings.oom_counter = path_to_string(&cgroup.join("memory.events")),
            None => settings.shared_oom_counter.clone_from(&self.shared_oom_counter),
        }
        let limits = [
            ("memory", start.memory_bytes),
            ("cpu", u64::from(start.cpu_milli)),
            ("pids", if start.memory_bytes > 0 || start.cpu_milli > 0 { PIDS_MAX } else { 0 }),
        ];
        for (controller, value) in limits.into_iter().filter(|(_, value)| *value > 0) {
            match &cgroup {
                Some(cgroup) if wants_cgroup && self.v2_controllers.iter().any(|name| name == controller) => {
                    add_v2_limit(&mut settings, cgroup, controller, value);
                    // A coding agent outlives a build that takes too much memory, and can do something about it.
                    if controller == "memory"
                        && start.session.as_ref().is_none_or(|session| session.agent == "command")
                    {
                        settings.limits.push(control_file(cgroup, "memory.oom.group", "1".into()));
                    }
                }
                _ => {
                    if let Some(base) = self.v1_base(controller) {
                        add_v1_limit(&mut settings, &base.join(dir_name), controller, value);
                    }
                }
            }
        }
        settings
    }
}

fn path_to_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

fn control_file(dir: &Path, file: &str, value: String) -> ControlFile {
    ControlFile { path: path_to_string(&dir.join(file)), value }
}

/// The microseconds of CPU time per period that amount to `cpu_milli` thousandths of a CPU.
fn cpu_quota_us(cpu_milli: u64) -> u64 {
    // The kernel refuses quotas below 1 ms.
    (cpu_milli * CPU_PERIOD_US / 1000).max(1000)
}

fn add_v2_limit(settings: &mut FenceSettings, cgroup: &Path, controller: &str, value: u64) {
    match controller {
        "memory" => settings.limits.push(control_file(cgroup, "memory.max", value.to_string())),
        "cpu" => settings.limits.push(control_file(
            cgroup,
            "cpu.max",
            format!("{} {CPU_PERIOD_US}", cpu_quota_us(value)),
        )),
        _ => settings.limits.push(control_file(cgroup, "pids.max", value.to_string())),
    }
}

fn add_v1_limit(settings: &mut FenceSettings, dir: &Path, controller: &str, value: u64) {
    settings.v1_cgroups.push(path_to_string(dir));
    match controller {
        "memory" => {
            settings.limits.push(control_file(dir, "memory.limit_in_bytes", value.to_string()));
            settings.oom_counter = path_to_string(&dir.join("memory.oom_control"));
        }
        "cpu" => {
            settings.limits.push(control_file(dir, "cpu.cfs_period_us", CPU_PERIOD_US.to_string()));
            settings.limits.push(control_file(dir, "cpu.cfs_quota_us", cpu_quota_us(value).to_string()));
        }
        _ => settings.limits.push(control_file(dir, "pids.max", value.to_string())),
    }
}

/// Enables the `wanted` controllers (all, if the list is empty) for the children of `parent` and of `parent/name`. To make that
/// possible, it first moves the process `resident_pid` out of `parent`, into `parent/name/agent`.
///
/// If other processes prevent this by being in `parent` too, the function does nothing. Runners then get no cgroup v2 limits, but
/// `cgroup.kill` still works.
fn enable_controllers_below(parent: &Path, name: &str, resident_pid: u32, wanted: &[&str]) {
    let mut controllers = available_controllers(parent);
    controllers.retain(|name| wanted.is_empty() || wanted.contains(&name.as_str()));
    if controllers.is_empty() {
        return;
    }
    // Every cgroup except the top of the hierarchy has the file `cgroup.type`. The top cgroup is allowed to hold processes while
    // its children have controllers, so no process has to move out of it.
    if parent.join("cgroup.type").exists() {
        let resident_pid = resident_pid.to_string();
        let residents = fs::read_to_string(parent.join("cgroup.procs")).unwrap_or_default();
        let agent_cgroup = parent.join(name).join("agent");
        let alone = residents.lines().all(|pid| pid == resident_pid);
        if !alone
            || fs::create_dir_all(&agent_cgroup).is_err()
            || fs::write(agent_cgroup.join("cgroup.procs"), resident_pid).is_err()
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
fn available_controllers(dir: &Path) -> Vec<String> {
    let content = fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    content.split_whitespace().map(str::to_owned).collect()
}

/// Enables a controller for the children of `dir`. Controllers are enabled separately, so that an unavailable controller (such as
/// `cpu` while real-time tasks run) does not block the others.
fn enable_controller(dir: &Path, controller: &str) -> bool {
    fs::write(dir.join("cgroup.subtree_control"), format!("+{controller}")).is_ok()
}

/// Whether a cgroup can be created below `base`, and has the file `cgroup.kill`.
fn supports_cgroup_kill(base: &Path) -> bool {
    with_probe(base, |probe| fs::OpenOptions::new().write(true).open(probe.join("cgroup.kill")).is_ok())
}

/// Whether this process can create cgroups below `base`. It is not enough to check that `base` exists, because another user
/// might have created it.
fn is_writable(base: &Path) -> bool {
    with_probe(base, |_| true)
}

/// Creates a temporary cgroup below `base`, and returns whether that worked and `check` accepts it.
fn with_probe(base: &Path, check: impl FnOnce(&Path) -> bool) -> bool {
    let number = PROBE_COUNTER.fetch_add(1, Ordering::Relaxed);
    let probe = base.join(format!("probe-{}-{number}", std::process::id()));
    let works = fs::create_dir(&probe).is_ok() && check(&probe);
    drop(fs::remove_dir(&probe));
    works
}

/// The directory of the cgroup in `membership` that counts memory. `mounts` is the text of `/proc/self/mountinfo`.
fn memory_dir(mounts: &str, membership: &str) -> Option<PathBuf> {
    v1_dir(mounts, membership, "memory").or_else(|| v2_dir(mounts, membership))
}

/// The directory of the v2 cgroup in `membership`, if the v2 hierarchy is mounted.
fn v2_dir(mounts: &str, membership: &str) -> Option<PathBuf> {
    let path = membership.lines().find_map(|line| line.strip_prefix("0::"))?;
    mounts.lines().find_map(|line| path_in_mount(line, path, |kind, _| kind == "cgroup2"))
}

/// The directory of the v1 cgroup that `membership` lists for `controller`.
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

/// Where the cgroup `path` lies in the file system, if this line of mountinfo mounts it. `wanted` selects the hierarchy by the
/// mount's file system type and options.
fn path_in_mount(line: &str, path: &str, wanted: impl Fn(&str, &str) -> bool) -> Option<PathBuf> {
    let (mount, file_system) = line.split_once(" - ")?;
    let mut fields = file_system.split(' ');
    let (kind, _, options) = (fields.next()?, fields.next()?, fields.next()?);
    if !wanted(kind, options) {
        return None;
    }
    let mut mount = mount.split(' ').skip(3);
    let (mount_root, mount_point) = (mount.next()?, mount.next()?);
    let below = path.strip_prefix(mount_root.trim_end_matches('/'))?.trim_start_matches('/');
    Some(Path::new(mount_point).join(below))
}

fn effective_capabilities() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let hex = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap_or_default();
    u64::from_str_radix(hex.trim(), 16).unwrap_or(0)
}

/// The kernel's settings do not show what a container's filter forbids, so this tries it.
fn can_create_pid_namespace() -> bool {
    let mut command = std::process::Command::new("unshare");
    command.args(["--user", "--map-root-user", "--pid", "--fork", "--mount-proc", "true"]);
    command.output().is_ok_and(|output| output.status.success())
}

fn user_namespaces_allowed() -> bool {
    let read_number =
        |path: &str| fs::read_to_string(path).ok().and_then(|content| content.trim().parse::<u64>().ok());
    read_number("/proc/sys/user/max_user_namespaces").is_some_and(|max| max > 0)
        && read_number("/proc/sys/kernel/unprivileged_userns_clone") != Some(0)
        && read_number("/proc/sys/kernel/apparmor_restrict_unprivileged_userns") != Some(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1_AND_V2_MOUNTS: &str = "30 20 0:26 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
        31 20 0:27 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
        32 20 0:28 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
    const MEMBERSHIP: &str = "9:cpu,cpuacct:/a\n4:memory:/b/c\n0::/user/me\n";

    #[test]
    fn cgroup_directories_are_found_in_every_layout() {
        assert_eq!(v2_dir(V1_AND_V2_MOUNTS, MEMBERSHIP), Some("/sys/fs/cgroup/unified/user/me".into()));
        assert_eq!(v1_dir(V1_AND_V2_MOUNTS, MEMBERSHIP, "memory"), Some("/sys/fs/cgroup/memory/b/c".into()));
        assert_eq!(v1_dir(V1_AND_V2_MOUNTS, MEMBERSHIP, "cpu"), Some("/sys/fs/cgroup/cpu/a".into()));
        assert_eq!(v1_dir(V1_AND_V2_MOUNTS, MEMBERSHIP, "pids"), None);
        let container = "40 20 0:28 /docker/x /sys/fs/cgroup ro - cgroup2 cgroup rw\n";
        assert_eq!(v2_dir(container, "0::/docker/x/y\n"), Some("/sys/fs/cgroup/y".into()));
        assert_eq!(v2_dir(container, "0::/elsewhere\n"), None);
    }

    #[test]
    fn limits_go_to_the_hierarchy_that_has_their_controller() {
        let host = HostCapabilities {
            v2_base: Some("/cg/runners".into()),
            v2_controllers: vec!["memory".into()],
            v1_bases: vec![("cpu".into(), "/v1cpu/s".into())],
            ..HostCapabilities::default()
        };
        let start = RunnerStart { cpu_milli: 500, memory_bytes: 1 << 20, ..Default::default() };
        let settings = host.fence_settings("r-1.2", &start, FencePreference::Auto);
        assert_eq!(settings.cgroup, "/cg/runners/r-1.2");
        assert_eq!(settings.v1_cgroups, ["/v1cpu/s/r-1.2"]);
        let limits: Vec<(&str, &str)> =
            settings.limits.iter().map(|f| (f.path.as_str(), f.value.as_str())).collect();
        assert!(limits.contains(&("/cg/runners/r-1.2/memory.max", "1048576")));
        assert!(limits.contains(&("/v1cpu/s/r-1.2/cpu.cfs_quota_us", "50000")));
        assert_eq!(host.default_kill_mechanism(), "cgroup");
        assert_eq!(
            host.fence_settings("r-1.2", &RunnerStart::default(), FencePreference::Weak),
            FenceSettings::default()
        );
    }

    #[test]
    fn without_a_cgroup_only_root_gets_a_pid_namespace() {
        let settings = |is_root| {
            HostCapabilities { is_root, ..HostCapabilities::default() }.fence_settings(
                "k",
                &RunnerStart::default(),
                FencePreference::Auto,
            )
        };
        assert!(settings(true).pid_namespace && !settings(true).user_namespace);
        assert!(!settings(false).pid_namespace);
    }
}
