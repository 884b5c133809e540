//! Checks whether the local cluster that `stratavore up` starts will survive its owner's logout. Detaching from the terminal is
//! not enough, because systemd-logind can be configured to kill all processes of a user who logs out.

use std::path::Path;
use std::process::Command;

use super::record::LocalClusterRecord;
use crate::check::Check;
use crate::remedy::Remedy;

/// Returns a warning if systemd will kill the cluster at logout. The *supervisor* is the process that runs the cluster's
/// programs, and its cgroup path shows which systemd unit they belong to.
pub(crate) fn logout_warning(record: &LocalClusterRecord) -> Option<Check> {
    let cgroups = std::fs::read_to_string(format!("/proc/{}/cgroup", record.live_supervisor()?.pid)).ok()?;
    let is_in_unit = |prefix, suffix| {
        cgroups.split(['/', '\n']).any(|unit| unit.starts_with(prefix) && unit.ends_with(suffix))
    };
    // Processes under `user@<uid>.service` end at logout unless the user has "linger" enabled. Processes in a login session
    // (`session-<id>.scope`) end if logind is configured to kill them.
    let advice = if is_in_unit("user@", ".service") && !linger_is_enabled()? {
        Remedy::Linger
    } else if is_in_unit("session-", ".scope") && logind_kills_user_processes() {
        Remedy::LingerInScope
    } else {
        return None;
    };
    Some(Check::warn("logout", "systemd ends the local cluster and its runners when you log out", advice))
}

/// Whether systemd's "linger" setting is on for this user, which keeps the user's services running after logout. Returns `None`
/// if the user's name cannot be determined.
fn linger_is_enabled() -> Option<bool> {
    Some(Path::new("/var/lib/systemd/linger").join(run_for_stdout("id", &["-un"])?).exists())
}

/// Whether logind kills a login session's processes at logout. Root is assumed to be exempt, which is logind's default.
fn logind_kills_user_processes() -> bool {
    !rustix::process::geteuid().is_root()
        && run_for_stdout("loginctl", &["show-session", "--property=KillUserProcesses", "--value"])
            .is_some_and(|value| value == "yes")
}

/// Runs a program and returns its trimmed stdout, or `None` if it fails.
fn run_for_stdout(program: &str, arguments: &[&str]) -> Option<String> {
    let output =
        Command::new(program).args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
