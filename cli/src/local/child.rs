//! Starts the *members* of the local cluster that `stratavore up` runs on this machine. A member is a Raft node or a host
//! agent. Each member gets its own process group, so that Ctrl-C in a terminal does not reach it.

use std::io;
use std::process::Stdio;

use tokio::process::{Child, Command};

use super::Layout;
use super::log::open_log;
use super::programs::Programs;
use super::record::Member;
use super::servers::Servers;

/// The format in which the members write their logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogFormat {
    /// JSON, which a member writes by default when its output goes to a file.
    Json,
    /// Readable text, for `up --foreground`.
    Human,
}

/// Builds the command that runs a member. A member with ports is a node, and a member without ports is a host agent.
pub(crate) fn member_command(programs: &Programs, member: &Member) -> Command {
    let program = if member.ports.is_some() { &programs.node } else { &programs.host_agent };
    let mut command = Command::new(program);
    command.arg("run").arg("--data-dir").arg(&member.data_dir);
    if let Some(ports) = member.ports {
        // The ports are passed as flags, so that they override the ports in the user's configuration files.
        command.args(ports.to_flags());
    }
    command
}

/// Starts a member, with its output appended to its log file.
///
/// # Errors
/// Fails when the log file cannot be opened or the process cannot be spawned.
pub(crate) fn start(
    layout: &Layout,
    programs: &Programs,
    member: &Member,
    log_format: LogFormat,
) -> io::Result<Child> {
    let mut command = member_command(programs, member);
    if log_format == LogFormat::Human {
        command.args(["--log-format", "human"]);
    }
    if member.ports.is_some() {
        // Point the node at the local Postgres and RabbitMQ, if any. `Servers::load` reads their settings from `servers.json`.
        // Its error is ignored here, because `up` has already loaded that file and would have failed on a bad one.
        command.envs(Servers::load(layout).unwrap_or_default().environment());
    }
    let log = open_log(&member.log)?;
    command.stdout(log.try_clone()?).stderr(log);
    command.stdin(Stdio::null()).current_dir(layout.root()).process_group(0).spawn()
}
