//! Starts the *members* of the local cluster that `stratavore up` runs on this machine. A member is a Raft node or a host
//! agent. Each member gets its own process group, so that Ctrl-C in a terminal does not reach it.

use std::io;
use std::path::Path;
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

/// Linux can share the processor equally among Unix sessions ("autogroup" in sched(7)), and each runner is one. In a common session the
/// nodes would have to split one share with all that the host agents start.
fn in_own_session(program: &Path) -> Command {
    let setsid = super::programs::find("setsid").ok();
    let mut command = Command::new(setsid.as_deref().unwrap_or(program));
    // `setsid` keeps its process id, unless it leads a group.
    match setsid {
        Some(_) => command.arg(program),
        None => command.process_group(0),
    };
    command
}

/// Builds the command that runs a member. A member with ports is a node, and a member without ports is a host agent.
pub(crate) fn member_command(programs: &Programs, member: &Member) -> Command {
    let program = if member.ports.is_some() { &programs.node } else { &programs.host_agent };
    let mut command = in_own_session(program);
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
    } else {
        command.envs(super::docker::environment(layout));
    }
    let log = open_log(&member.log)?;
    command.stdout(log.try_clone()?).stderr(log);
    command.stdin(Stdio::null()).current_dir(layout.root()).spawn()
}
