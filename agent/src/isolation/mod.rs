//! Decides as whom the processes of a session run.
//!
//! The host agent starts three kinds of process for a session, and all three are composed here: its runner, a command of
//! `stratavore exec`, and a worker for its files. Each begins as this program. Whatever they start in turn, such as the setup command
//! and the coding agent, inherits their isolation.

pub(crate) mod account;

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use stratavore_settings::dirs::CURRENT_EXE;

use self::account::Account;
use crate::runner::search_path;

/// As the first argument of `stratavore-agent`, this selects the runner of a session.
pub const SESSION: &str = "session";
/// As the first argument, this selects a command of `stratavore exec`.
pub const EXEC: &str = "session-exec";
/// Like [`EXEC`], for a command that runs under a different Unix account than the host agent.
pub const EXEC_ISOLATED: &str = "session-exec-isolated";
/// As the first argument, this selects a worker.
pub const WORKER: &str = "session-files";
/// It differs from the agent's, so that a user who searches for the agent's process does not find workers.
const WORKER_PROCESS_NAME: &str = "stratavore-files";

/// The command line of a session's runner. Its shim changes to the runner's account.
pub(crate) fn runner_command_line(plan: &Path) -> Vec<String> {
    vec![CURRENT_EXE.into(), SESSION.into(), plan.to_string_lossy().into()]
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
