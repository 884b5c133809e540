//! Decides as whom the processes of a session run, and what they see.
//!
//! The host agent starts three kinds of process for a session, and all three are composed here: its runner, a command of
//! `stratavore exec`, and a worker for its files. Each begins as this program. Whatever they start in turn, such as the setup command
//! and the coding agent, inherits their isolation.

//!
//! ```text
//!  outside                                   inside a sandbox or container
//!  shim - warden - bubblewrap or podman ---- init - the session's entry point - the coding agent
//!           |  the egress proxy and bridges <-- its listening sockets
//!           exec socket <- exec, forward
//! ```

pub(crate) mod account;
mod bridges;
pub(crate) mod bubblewrap;
mod build;
pub(crate) mod container;
mod context;
mod description;
pub(crate) mod devcontainer;
pub mod docker;
pub(crate) mod environment;
mod error;
mod etc;
pub(crate) mod exec_socket;
pub(crate) mod fresh;
mod host_login;
pub(crate) mod images;
pub mod init;
mod mounts;
mod name_files;
pub(crate) mod offer;
pub(crate) mod project_dir;
pub mod purge;
pub mod redirection;
mod refused_builds;
pub(crate) mod runtime;
pub(crate) mod sandbox;
pub mod setup;
mod skeleton;
pub(crate) mod start_log;
mod started;
mod time_limit;
mod toolchains;
pub(crate) mod warden;
pub(crate) mod wire;
pub(crate) mod workspace_dir;
mod worktrees;

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use stratavore_settings::dirs::CURRENT_EXE;

use self::account::Account;
pub(crate) use self::context::{FileWorker, SandboxContext};
pub use self::error::Error;
use crate::runner::search_path;

/// As the first argument of `stratavore-agent`, this selects the runner of a session.
pub const SESSION: &str = "session";
/// As the first argument, this selects a command of `stratavore exec`.
pub const EXEC: &str = "session-exec";
/// Like [`EXEC`], for a command that runs under a different Unix account than the host agent.
pub const EXEC_ISOLATED: &str = "session-exec-isolated";
/// Like [`EXEC`], for a command that must run in a session's sandbox.
pub const EXEC_SANDBOXED: &str = "session-exec-sandboxed";
/// Like [`EXEC`], for every program that a sandbox's first process starts.
pub const EXEC_INSIDE: &str = "sandbox-exec";
/// As the first argument, this selects the first process of a sandbox.
pub const INIT: &str = "sandbox-init";
/// As the first argument, this selects the process that sets up a sandbox's network.
pub const REDIRECT: &str = "sandbox-network";
/// As the first argument, this selects the first process of a sandbox's Docker engine.
pub const DOCKER_INIT: &str = "docker-init";
/// As the first argument, this selects the process that starts dockerd.
pub const DOCKER_ACTIVATOR: &str = "docker-activator";
/// As the first argument, this selects the program that builds an environment, inside its sandbox.
pub const BUILD: &str = "environment-build";
/// As the first argument, this selects the program that gives a new tree its environment, inside its sandbox.
pub const DELIVER: &str = "environment-deliver";
/// As the first argument, this selects a warden that only builds an environment.
pub const WARM: &str = "environment-warm";
/// As the first argument, this selects the program that commits beside a session's own.
pub const COMMIT: &str = "session-commit";
/// Runs the checks beside a session's program.
pub const CHECK: &str = "session-check";
/// Tries the `.stratavore.yaml` of the sandbox in which it runs.
pub const TRY: &str = "try";
/// As the first argument, this selects the program that tidies up for `stratavore down --purge`.
pub const PURGE: &str = "containers-purge";
/// As the first argument, this selects a worker.
pub const WORKER: &str = "session-files";
/// It differs from the agent's, so that a user who searches for the agent's process does not find workers.
const WORKER_PROCESS_NAME: &str = "stratavore-files";

/// The command line of a session's runner. Its shim changes to the runner's account.
pub(crate) fn runner_command_line(plan: &Path) -> Vec<String> {
    vec![CURRENT_EXE.into(), SESSION.into(), plan.to_string_lossy().into()]
}

/// The command line that commits a session's work. It is run like one of `stratavore exec`.
pub(crate) fn commit_command_line(is_sandboxed: bool, order: String) -> Vec<String> {
    vec![if is_sandboxed { sandbox::OWN_PROGRAM } else { CURRENT_EXE }.into(), COMMIT.into(), order]
}

pub(crate) fn check_command_line(is_sandboxed: bool) -> Vec<String> {
    vec![if is_sandboxed { sandbox::OWN_PROGRAM } else { CURRENT_EXE }.into(), CHECK.into()]
}

/// The process that runs `command_line` for `stratavore exec`. Its environment is empty.
pub(crate) fn exec_command(account: Option<&Account>, command_line: Vec<String>) -> Command {
    let mut command = Command::new(CURRENT_EXE);
    // The uid must change before the binary is loaded, because the caller's environment can make the dynamic loader run any code.
    match account {
        Some(account) => command.uid(account.uid).gid(account.uid).arg(EXEC_ISOLATED),
        None => command.arg(EXEC),
    };
    command.args(command_line).env_clear();
    command
}

/// Like [`exec_command`], in the sandbox of the run with this plan.
pub(crate) fn sandboxed_exec_command(plan: &Path, command_line: Vec<String>) -> Command {
    let mut command = Command::new(CURRENT_EXE);
    command.arg(EXEC_SANDBOXED).arg(plan).args(command_line).env_clear().current_dir("/");
    command
}

/// This program's file, or the one that has replaced it. A file without a name cannot be mounted.
fn own_executable() -> PathBuf {
    std::fs::read_link(CURRENT_EXE)
        .unwrap_or_default()
        .to_string_lossy()
        .trim_end_matches(" (deleted)")
        .into()
}

/// Searches the runners' `PATH`, unless `name` is an absolute path.
fn find_program(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&search_path()).map(|dir| dir.join(name)).find(|file| is_executable(file))
}

/// For a program that is not on the `PATH` of an ordinary user.
fn find_system_program(name: &str) -> Option<PathBuf> {
    ["/usr/sbin/", "/sbin/", ""].iter().find_map(|dir| find_program(&format!("{dir}{name}")))
}

fn is_executable(file: &Path) -> bool {
    file.is_file() && rustix::fs::access(file, rustix::fs::Access::EXEC_OK).is_ok()
}

/// Tells the person at the runner's terminal.
pub(crate) fn say(text: &str) {
    use std::io::Write;
    writeln!(std::io::stderr(), "stratavore: {}", text.replace(char::is_control, " ")).ok();
}

/// The process of a worker, which changes to the account itself.
pub(crate) fn worker_command(account: &Account) -> Command {
    let mut command = Command::new(CURRENT_EXE);
    command
        .arg0(WORKER_PROCESS_NAME)
        .args([WORKER, &account.uid.to_string()])
        .current_dir("/")
        .process_group(0);
    command.env_clear().env("PATH", search_path()).env("HOME", account.home());
    command
}
