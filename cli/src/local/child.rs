//! Starting nodes, agents and the supervisor, each in a process group of its own, so that Ctrl-C in a terminal
//! reaches none of them.

use std::io;
use std::process::Stdio;

use tokio::process::{Child, Command};

use super::Layout;
use super::log::open_log;
use super::programs::Programs;
use super::record::Member;
use super::servers::Servers;

/// For whom the logs are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readers {
    /// Programs, later.
    Programs,
    /// A person, now.
    Person,
}

/// The command that runs a member.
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

/// Starts a member, its log in its file.
///
/// # Errors
/// When the program or its log cannot be used.
pub(crate) fn start(
    layout: &Layout,
    programs: &Programs,
    member: &Member,
    readers: Readers,
) -> io::Result<Child> {
    let mut command = member_command(programs, member);
    if readers == Readers::Person {
        command.args(["--log-format", "human"]);
    }
    if member.ports.is_some() {
        // What `up` has checked; an unreadable file stops no node.
        command.envs(Servers::load(layout).unwrap_or_default().environment());
    }
    let log = open_log(&member.log)?;
    command.stdout(log.try_clone()?).stderr(log);
    command.stdin(Stdio::null()).current_dir(layout.root()).process_group(0).spawn()
}
