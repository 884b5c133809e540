//! Starts the nodes and agents (the members) of the local cluster that `stratavore up` runs on this machine. Each gets its own
//! process group, so that Ctrl-C in a terminal does not reach it.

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

/// Builds the command that runs a member. A member with ports is a node, and any other is an agent.
pub(crate) fn member_command(programs: &Programs, member: &Member) -> Command {
    let program = if member.ports.is_some() { &programs.node } else { &programs.agent };
    let mut command = Command::new(program);
    command.arg("run").arg("--data-dir").arg(&member.data_dir);
    if let Some(ports) = member.ports {
        // The chosen ports take precedence over any configuration file of this user.
        command.args(ports.flags());
    }
    command
}

/// Starts a member, with its output appended to its log file.
///
/// # Errors
/// Fails when the program or its log cannot be used.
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
        // Point the node at the local Postgres and RabbitMQ, if any. `up` has already checked the file that describes these
        // servers, so an error in reading it here does not stop the node.
        command.envs(Servers::load(layout).unwrap_or_default().environment());
    }
    let log = open_log(&member.log)?;
    command.stdout(log.try_clone()?).stderr(log);
    command.stdin(Stdio::null()).current_dir(layout.root()).process_group(0).spawn()
}
