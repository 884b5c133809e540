//! Detects what this host can fence and limit, once at agent startup.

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

/// Controllers by which a launch can be limited.
const LIMITED: [&str; 3] = ["memory", "cpu", "pids"];

/// Tells the probes of one process apart.
static PROBES: AtomicU64 = AtomicU64::new(0);

/// Limit on the processes and threads of one limited runner: it stops a fork bomb, but no build reaches it.
const PIDS_MAX: u64 = 4096;

/// Which fence a start should use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FencePreference {
    /// A cgroup leaf, else (as root) a PID namespace, else the subreaper alone.
    ///
    /// The leaf comes first because it costs 0.1 ms against 1 ms and changes nothing that the command sees. A user namespace is never
    /// chosen automatically: in it `sudo` and other set-uid programs do not work.
    #[default]
    Auto,
    Cgroup,
    /// A PID namespace; without root inside a user namespace.
    PidNamespace,
    Weak,
}

/// The host's capabilities; see the module.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// Directory of the v2 hierarchy below which leaves can be made and killed.
    v2: Option<PathBuf>,
    /// Controllers that leaves below `v2` have.
    v2_controllers: Vec<String>,
    /// (controller, directory) of the v1 hierarchies that we may use.
    v1: Vec<(String, PathBuf)>,
    /// The control group that counts the memory of runners.
    memory_group: Option<PathBuf>,
    /// Counts the OOM kills of runners that have no count of their own, among others.
    shared_oom_counter: String,
    root: bool,
    user_namespaces: bool,
}

impl Host {
    /// Probes the host, and creates the directories this agent will use. `scope` tells the agents of one host apart.
    ///
    /// When the agent's own v2 cgroup is delegated and holds no other process, the agent moves into a leaf of it, so that controllers
    /// can be enabled for its siblings. Not under systemd: it starts a service's process in the service's own cgroup, and the kernel
    /// refuses that where children have controllers.
    #[must_use]
    pub fn prepare(scope: &str) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let may_limit = unit_of(&own).is_none();
        Self::below(scope, &own, may_limit.then_some((std::process::id(), &LIMITED)))
    }

    /// In the cgroup of `keeper`, which systemd has created just for runners: they get every available controller.
    pub(super) fn delegated(scope: &str, keeper: u32) -> Self {
        let own = fs::read_to_string(format!("/proc/{keeper}/cgroup")).unwrap_or_default();
        Self::below(scope, &own, Some((keeper, &[])))
    }

    /// `limits`: the process that must leave the cgroup so that its children can have controllers, and which controllers; none = all.
    fn below(scope: &str, own: &str, limits: Option<(u32, &[&str])>) -> Self {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let root = effective_capabilities() & SYS_ADMIN != 0;
        let mut host = Self { root, user_namespaces: user_namespaces_allowed(), ..Self::default() };
        host.memory_group = memory_dir(&mounts, own);
        host.shared_oom_counter = text(&oom_counter(host.memory_group()));
        let name = format!("stratavore-{scope}");
        if let Some(here) = v2_dir(&mounts, own) {
            if let Some((inhabitant, wanted)) = limits {
                delegate(&here, &name, inhabitant, wanted);
            }
            host.use_v2(&here.join(&name).join("runners"));
        }
        for controller in LIMITED {
            let dir = v1_dir(&mounts, own, controller).map(|dir| dir.join(&name));
            if let Some(dir) = dir.filter(|dir| fs::create_dir_all(dir).is_ok() && is_ours(dir)) {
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
        self.v2_controllers.retain(|controller| switch_on(base, controller));
        self.v2 = Some(base.to_owned());
    }

    /// The control group that counts the memory of this process.
    pub(crate) fn own_memory_group() -> Option<PathBuf> {
        let read = |name| fs::read_to_string(Path::new("/proc/self").join(name)).unwrap_or_default();
        memory_dir(&read("mountinfo"), &read("cgroup"))
    }

    /// The control group that counts the runners' memory: a different one where systemd starts services for them.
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
        for controller in LIMITED {
            features.extend(self.limits(controller).then(|| format!("limit-{controller}")));
        }
        features
    }

    fn limits(&self, controller: &str) -> bool {
        self.v2_controllers.iter().any(|name| name == controller) || self.v1_of(controller).is_some()
    }

    fn v1_of(&self, controller: &str) -> Option<&Path> {
        self.v1.iter().find(|(name, _)| name == controller).map(|(_, dir)| dir.as_path())
    }

    /// The control group of one epoch, where there are any.
    pub(super) fn leaf(&self, key: &str) -> Option<PathBuf> {
        self.v2.as_ref().map(|base| base.join(key))
    }

    /// The fence settings sent to a shim for one epoch. Limits this host cannot set are left out: `features` reports that beforehand.
    pub(super) fn order(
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
            cgroup: leaf.as_deref().filter(|_| wants_leaf).map(text).unwrap_or_default(),
            pid_namespace: wants_namespace,
            user_namespace: wants_namespace && !self.root,
            ..Default::default()
        };
        match leaf
            .as_deref()
            .filter(|_| wants_leaf && self.v2_controllers.iter().any(|name| name == "memory"))
        {
            Some(leaf) => order.oom_counter = text(&leaf.join("memory.events")),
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

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

fn control(dir: &Path, file: &str, value: String) -> ControlFile {
    ControlFile { path: text(&dir.join(file)), value }
}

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
    order.join.push(text(dir));
    match controller {
        "memory" => {
            order.limits.push(control(dir, "memory.limit_in_bytes", value.to_string()));
            order.oom_counter = text(&dir.join("memory.oom_control"));
        }
        "cpu" => {
            order.limits.push(control(dir, "cpu.cfs_period_us", CPU_PERIOD_US.to_string()));
            order.limits.push(control(dir, "cpu.cfs_quota_us", quota(value).to_string()));
        }
        _ => order.limits.push(control(dir, "pids.max", value.to_string())),
    }
}

/// Moves the only process of a delegated cgroup into a leaf of it, and enables the controllers for the other leaves. Does nothing if
/// there are other processes: then there are no limits, but the kill works.
fn delegate(here: &Path, name: &str, inhabitant: u32, wanted: &[&str]) {
    let mut controllers = controllers(here);
    controllers.retain(|name| wanted.is_empty() || wanted.contains(&name.as_str()));
    if controllers.is_empty() {
        return;
    }
    // The root of the hierarchy may have processes beside leaves.
    if here.join("cgroup.type").exists() {
        let inhabitant = inhabitant.to_string();
        let inhabitants = fs::read_to_string(here.join("cgroup.procs")).unwrap_or_default();
        let agent = here.join(name).join("agent");
        let alone = inhabitants.lines().all(|pid| pid == inhabitant);
        if !alone
            || fs::create_dir_all(&agent).is_err()
            || fs::write(agent.join("cgroup.procs"), inhabitant).is_err()
        {
            return;
        }
    } else if fs::create_dir_all(here.join(name)).is_err() {
        return;
    }
    for controller in controllers {
        let _on = switch_on(here, &controller) && switch_on(&here.join(name), &controller);
    }
}

/// The controllers that a cgroup could enable for its children.
fn controllers(dir: &Path) -> Vec<String> {
    let text = fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    text.split_whitespace().map(str::to_owned).collect()
}

/// One at a time: a controller that another cgroup holds (cpu with real-time tasks) must not block the others.
fn switch_on(dir: &Path, controller: &str) -> bool {
    fs::write(dir.join("cgroup.subtree_control"), format!("+{controller}")).is_ok()
}

/// Whether a leaf below `base` can be made and has `cgroup.kill`.
fn can_kill(base: &Path) -> bool {
    with_probe(base, |probe| fs::OpenOptions::new().write(true).open(probe.join("cgroup.kill")).is_ok())
}

/// Whether directories can be made below `base`: it may have been there before, made by another user.
fn is_ours(base: &Path) -> bool {
    with_probe(base, |_| true)
}

fn with_probe(base: &Path, check: impl FnOnce(&Path) -> bool) -> bool {
    let number = PROBES.fetch_add(1, Ordering::Relaxed);
    let probe = base.join(format!("probe-{}-{number}", std::process::id()));
    let able = fs::create_dir(&probe).is_ok() && check(&probe);
    drop(fs::remove_dir(&probe));
    able
}

fn memory_dir(mounts: &str, own: &str) -> Option<PathBuf> {
    v1_dir(mounts, own, "memory").or_else(|| v2_dir(mounts, own))
}

/// Our own cgroup in the v2 hierarchy, if one is mounted.
fn v2_dir(mounts: &str, own: &str) -> Option<PathBuf> {
    let path = own.lines().find_map(|line| line.strip_prefix("0::"))?;
    mounts.lines().find_map(|line| mounted(line, path, |kind, _| kind == "cgroup2"))
}

/// Our own cgroup in the v1 hierarchy of a controller.
fn v1_dir(mounts: &str, own: &str, controller: &str) -> Option<PathBuf> {
    let path = own.lines().find_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let controllers = fields.next()?;
        controllers.split(',').any(|name| name == controller).then(|| fields.next()).flatten()
    })?;
    let is_it =
        |kind: &str, options: &str| kind == "cgroup" && options.split(',').any(|option| option == controller);
    mounts.lines().find_map(|line| mounted(line, path, is_it))
}

/// Where `path` of a hierarchy lies in the file system, if this line of mountinfo mounts it.
fn mounted(line: &str, path: &str, wanted: impl Fn(&str, &str) -> bool) -> Option<PathBuf> {
    let (place, kind) = line.split_once(" - ")?;
    let mut kind = kind.split(' ');
    let (name, _, options) = (kind.next()?, kind.next()?, kind.next()?);
    if !wanted(name, options) {
        return None;
    }
    let mut place = place.split(' ').skip(3);
    let (root, point) = (place.next()?, place.next()?);
    let below = path.strip_prefix(root.trim_end_matches('/'))?.trim_start_matches('/');
    Some(Path::new(point).join(below))
}

fn effective_capabilities() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let hex = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap_or_default();
    u64::from_str_radix(hex.trim(), 16).unwrap_or(0)
}

fn user_namespaces_allowed() -> bool {
    let number = |path: &str| fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<u64>().ok());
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
        let order = host.order("r-1.2", &start, FencePreference::Auto);
        assert_eq!(order.cgroup, "/cg/runners/r-1.2");
        assert_eq!(order.join, ["/v1cpu/s/r-1.2"]);
        let set: Vec<(&str, &str)> =
            order.limits.iter().map(|f| (f.path.as_str(), f.value.as_str())).collect();
        assert!(set.contains(&("/cg/runners/r-1.2/memory.max", "1048576")));
        assert!(set.contains(&("/v1cpu/s/r-1.2/cpu.cfs_quota_us", "50000")));
        assert_eq!(host.fence(), "cgroup");
        assert_eq!(
            host.order("r-1.2", &v1::RunnerStart::default(), FencePreference::Weak),
            FenceOrder::default()
        );
    }

    #[test]
    fn without_a_leaf_root_takes_a_namespace_and_others_do_not() {
        let order = |root| {
            Host { root, ..Host::default() }.order("k", &v1::RunnerStart::default(), FencePreference::Auto)
        };
        assert!(order(true).pid_namespace && !order(true).user_namespace);
        assert!(!order(false).pid_namespace);
    }
}
