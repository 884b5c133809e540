//! Whether the local cluster outlives its owner's logout. Leaving the terminal is not enough where systemd-logind runs.

use std::path::Path;
use std::process::Command;

use super::record::Record;
use crate::check::Check;

/// A warning when it does not.
pub(crate) fn check(record: &Record) -> Option<Check> {
    let groups = std::fs::read_to_string(format!("/proc/{}/cgroup", record.live_supervisor()?.pid)).ok()?;
    let is_in = |prefix, suffix| {
        groups.split(['/', '\n']).any(|unit| unit.starts_with(prefix) && unit.ends_with(suffix))
    };
    let next = if is_in("user@", ".service") && !lingers()? {
        "loginctl enable-linger"
    } else if is_in("session-", ".scope") && kills_sessions() {
        "loginctl enable-linger, and start it next time with systemd-run --user --scope stratavore up"
    } else {
        return None;
    };
    Some(Check::warn("logout", "systemd ends the local cluster and its runners when you log out", next))
}

fn lingers() -> Option<bool> {
    Some(Path::new("/var/lib/systemd/linger").join(output("id", &["-un"])?).exists())
}

/// Root is excepted unless the administrator says otherwise.
fn kills_sessions() -> bool {
    !rustix::process::geteuid().is_root()
        && output("loginctl", &["show-session", "--property=KillUserProcesses", "--value"])
            .is_some_and(|said| said == "yes")
}

fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let output =
        Command::new(program).args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
