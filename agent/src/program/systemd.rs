//! Checks the host agent's systemd unit. By default systemd kills every process of a unit when it stops the unit. That would kill
//! the runners whenever the agent is restarted.

use std::process::Command;

use tracing::{debug, warn};

/// Logs a warning if stopping or restarting the agent's unit would kill the runners. This function blocks while `systemctl` runs.
pub(crate) fn warn_about_kill_mode() {
    // systemd sets this variable for the processes of a unit.
    if std::env::var_os("INVOCATION_ID").is_none() {
        return;
    }
    let cgroup = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let Some(unit) = service_of_cgroup(&cgroup) else { return };
    let mode = query_kill_mode(unit);
    match mode.as_deref() {
        Some("process" | "none") => debug!(unit, "KillMode leaves runners alive"),
        Some(mode) => warn!(
            unit,
            kill_mode = mode,
            "stopping or restarting this unit would kill every runner; set KillMode=process and Delegate=yes in the unit file"
        ),
        None => debug!(unit, "systemd does not report the unit's KillMode"),
    }
}

fn query_kill_mode(unit: &str) -> Option<String> {
    let output =
        Command::new("systemctl").args(["show", "--property=KillMode", "--value", unit]).output().ok()?;
    let mode = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !mode.is_empty()).then_some(mode)
}

/// The innermost systemd service in `cgroup`, which is the text of a `/proc/PID/cgroup` file.
pub(crate) fn service_of_cgroup(cgroup: &str) -> Option<&str> {
    cgroup.lines().filter_map(|line| line.rsplit('/').find(|part| part.ends_with(".service"))).next_back()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_is_the_innermost_service() {
        let cgroup_v2 = "0::/system.slice/stratavore-agent.service/agent\n";
        assert_eq!(service_of_cgroup(cgroup_v2), Some("stratavore-agent.service"));
        assert_eq!(service_of_cgroup("0::/user.slice/session-1.scope\n"), None);
    }
}
