//! The checks of `stratavore doctor` that concern this machine: whether it has what a node or an agent needs. They only read
//! system files and limits, and start no runner.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

use super::record::Record;
use super::{Layout, logout, programs};
use crate::check::Check;

/// A node keeps a few hundred database files open, and an agent keeps a few files open for each runner.
const OPEN_FILES_MIN: u64 = 4096;

/// Runs all checks of this machine. They need no cluster.
pub(crate) fn checks() -> Vec<Check> {
    // If `stratavore up` has started a local cluster, also check that it will survive the user's logout.
    let local_cluster = Layout::of_user().and_then(|layout| Record::load(&layout)).ok().flatten();
    let logout_check = local_cluster.as_ref().and_then(logout::check);
    [check_programs(), check_cgroups(), check_namespaces(), check_open_files()]
        .into_iter()
        .chain(logout_check)
        .collect()
}

fn check_programs() -> Check {
    let missing: Vec<&str> = ["stratavored", "stratavore-agent"]
        .into_iter()
        .filter(|name| programs::find(name).is_err())
        .collect();
    if missing.is_empty() {
        return Check::ok("programs", "stratavored and stratavore-agent are here");
    }
    let detail = format!("{} not found beside this program or on PATH", missing.join(" and "));
    Check::warn("programs", detail, "make build; only needed to run nodes or agents on this machine")
}

fn check_cgroups() -> Check {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let Some(mount) = cgroup2_mount(&mounts) else {
        return Check::warn(
            "cgroup v2",
            "not mounted: process trees are stopped by other means",
            "mount -t cgroup2 none /sys/fs/cgroup/unified, or boot with systemd.unified_cgroup_hierarchy=1",
        );
    };
    let own_cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    // The line that starts with "0::" names the v2 cgroup of this process.
    let path = own_cgroups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
    let dir = Path::new(mount).join(path.trim_start_matches('/'));
    let writable = rustix::fs::access(dir.join("cgroup.procs"), rustix::fs::Access::WRITE_OK).is_ok();
    let controllers = std::fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    let controllers = controllers.split_whitespace().collect::<Vec<_>>().join(" ");
    let shown = if controllers.is_empty() { "no controllers" } else { &controllers };
    if !writable {
        let detail = format!("{mount} is not writable: no limits; process trees are stopped by other means");
        return Check::warn("cgroup v2", detail, "run the agent via the `make install` units, or as root");
    }
    let has_controller =
        |controller: &str| controllers.contains(controller) || has_v1_controller(&mounts, controller);
    if !(has_controller("memory") && has_controller("cpu")) {
        let detail = format!("{mount}, writable, with {shown}: limits of memory or CPU may not be enforced");
        return Check::warn("cgroup v2", detail, "leave these controllers to cgroup v2 (cgroup_no_v1=all)");
    }
    Check::ok("cgroup v2", format!("{mount}, writable, with {shown}"))
}

/// The mount point of cgroup v2. `mounts` is the text of `/proc/self/mounts`.
fn cgroup2_mount(mounts: &str) -> Option<&str> {
    mounts.lines().find_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let path = fields.next()?;
        (fields.next() == Some("cgroup2")).then_some(path)
    })
}

/// Whether a controller is mounted as cgroup v1, and we may use it.
fn has_v1_controller(mounts: &str, controller: &str) -> bool {
    mounts.lines().any(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, path, "cgroup", options, ..] = fields.as_slice() else { return false };
        options.split(',').any(|option| option == controller)
            && rustix::fs::access(*path, rustix::fs::Access::WRITE_OK).is_ok()
    })
}

/// Checks that the agent could put a runner in a PID namespace. A user other than root needs a user namespace for that.
fn check_namespaces() -> Check {
    if rustix::process::geteuid().is_root() {
        return Check::ok("PID namespaces", "running as root");
    }
    let read_number =
        |path: &str| std::fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<u64>().ok());
    let allowed = read_number("/proc/sys/user/max_user_namespaces").is_some_and(|max| max > 0)
        && read_number("/proc/sys/kernel/unprivileged_userns_clone").is_none_or(|on| on > 0)
        && read_number("/proc/sys/kernel/apparmor_restrict_unprivileged_userns").is_none_or(|on| on == 0);
    if allowed {
        return Check::ok("PID namespaces", "allowed for this user");
    }
    Check::warn(
        "PID namespaces",
        "not allowed for this user: runners are fenced by cgroup or not at all (fence=weak)",
        "run the agent as root, or allow unprivileged user namespaces",
    )
}

fn check_open_files() -> Check {
    let limit = getrlimit(Resource::Nofile);
    match limit.maximum {
        Some(maximum) if maximum < OPEN_FILES_MIN => Check::warn(
            "open files",
            format!("at most {maximum} per process"),
            format!("raise the limit to {OPEN_FILES_MIN} or more (ulimit -Hn, LimitNOFILE=)"),
        ),
        maximum => {
            Check::ok("open files", maximum.map_or_else(|| "no limit".to_owned(), |n| format!("up to {n}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_v2_mount_is_found_among_v1_ones() {
        let mounts =
            "cgroup /sys/fs/cgroup/memory cgroup rw 0 0\nnone /sys/fs/cgroup/unified cgroup2 rw 0 0\n";
        assert_eq!(cgroup2_mount(mounts), Some("/sys/fs/cgroup/unified"));
        assert_eq!(cgroup2_mount("tmpfs /tmp tmpfs rw 0 0\n"), None);
    }
}
