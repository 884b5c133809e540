//! The checks of `stratavore doctor` that concern this machine: whether it has what a node (`stratavored`) or a host agent
//! (`stratavore-agent`) needs. The checks only read system files and limits.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

use super::record::LocalClusterRecord;
use super::{Layout, logout_check, programs};
use crate::check::Check;
use crate::remedy::Remedy;

/// The check warns if the limit on open files is below this number. A node keeps a few hundred database files open, and a host
/// agent keeps a few files open for each runner.
const OPEN_FILES_MIN: u64 = 4096;

/// Runs all checks of this machine. They need no cluster.
pub(crate) fn checks() -> Vec<Check> {
    // If `stratavore up` has started a local cluster, also check that it will survive the user's logout.
    let local_cluster =
        Layout::for_current_user().and_then(|layout| LocalClusterRecord::load(&layout)).ok().flatten();
    let logout_check = local_cluster.as_ref().and_then(logout_check::logout_warning);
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
        return Check::ok("programs", "stratavored and stratavore-agent were found");
    }
    let detail = format!("{} not found beside this program or on PATH", missing.join(" and "));
    Check::warn("programs", detail, Remedy::InstallDaemons)
}

/// Checks that the host agent could use cgroups to limit a runner's memory and CPU, and to kill all of the runner's processes.
fn check_cgroups() -> Check {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let Some(mount) = cgroup2_mount(&mounts) else {
        return Check::warn(
            "cgroup v2",
            "not mounted: a runner's processes are killed through a PID namespace or one by one",
            Remedy::BootWithCgroups,
        );
    };
    let own_cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    // The line that starts with "0::" names the v2 cgroup of this process.
    let path = own_cgroups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
    let dir = Path::new(mount).join(path.trim_start_matches('/'));
    let writable = rustix::fs::access(dir.join("cgroup.procs"), rustix::fs::Access::WRITE_OK).is_ok();
    let controllers = std::fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    let controllers = controllers.split_whitespace().collect::<Vec<_>>().join(" ");
    let controller_list = if controllers.is_empty() { "no controllers" } else { &controllers };
    if !writable {
        let detail =
            format!("{mount} is not writable: it cannot be used to limit runners or to kill their processes");
        return Check::warn("cgroup v2", detail, Remedy::RunAsService);
    }
    let has_controller =
        |controller: &str| controllers.contains(controller) || has_v1_controller(&mounts, controller);
    if !(has_controller("memory") && has_controller("cpu")) {
        let detail =
            format!("{mount}, writable, with {controller_list}: memory or CPU limits might not be enforced");
        return Check::warn("cgroup v2", detail, Remedy::BootWithControllers);
    }
    Check::ok("cgroup v2", format!("{mount}, writable, with {controller_list}"))
}

/// The mount point of cgroup v2. `mounts` is the text of `/proc/self/mounts`.
fn cgroup2_mount(mounts: &str) -> Option<&str> {
    mounts.lines().find_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let path = fields.next()?;
        (fields.next() == Some("cgroup2")).then_some(path)
    })
}

/// Whether `controller` is mounted as cgroup v1, and this user can write to the mount.
fn has_v1_controller(mounts: &str, controller: &str) -> bool {
    mounts.lines().any(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, path, "cgroup", options, ..] = fields.as_slice() else { return false };
        options.split(',').any(|option| option == controller)
            && rustix::fs::access(*path, rustix::fs::Access::WRITE_OK).is_ok()
    })
}

/// Checks that the host agent could put a runner in a PID namespace. A user other than root needs a user namespace for that.
///
/// A PID namespace, like a cgroup, lets the host agent kill all of a runner's processes. The warning calls such a mechanism a
/// *fence*, and `fence=weak` means that the host has neither a PID namespace nor a cgroup to use.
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
        return Check::ok("PID namespaces", "allowed for this user, whose sandboxes get them");
    }
    Check::warn(
        "PID namespaces",
        "not allowed for this user: without cgroup v2, some of a runner's processes might survive a kill (fence=weak)",
        Remedy::AllowPidNamespaces,
    )
}

fn check_open_files() -> Check {
    let limit = getrlimit(Resource::Nofile);
    match limit.maximum {
        Some(maximum) if maximum < OPEN_FILES_MIN => Check::warn(
            "open files",
            format!("at most {maximum} per process"),
            Remedy::RaiseOpenFiles.with("COUNT", OPEN_FILES_MIN),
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
