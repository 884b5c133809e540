//! The entry points of `stratavore-agent` that run in a process of their own: as the command of a session's runner, and as the
//! wrapper around a command that a user runs with `stratavore exec`.
//!
//! A session's runner starts before the session's files are on the host. The host's agent fetches them, and writes a *plan* file that
//! says how to start the *agent program*, such as Claude Code. The runner polls that file, and starts the program when the plan is
//! marked ready. Meanwhile it prints the progress messages that the host's agent appends to a `.said` file next to the plan.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::fd::IntoRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use rustix::fs::{Access, Mode, OFlags};
use serde::{Deserialize, Serialize};
use stratavore_adapter::Kind;
use stratavore_checkpoint::Step;
use stratavore_journal::progress::{Meter, Unit};

use super::locked;
use super::session_dir::{self, RunPlan, SessionDir};
use crate::host_memory::{COMMAND_SCORE, set_score};

/// The first argument of `stratavore-agent` selects one of these entry points.
pub const SESSION: &str = "session";
pub const EXEC: &str = "session-exec";
pub const EXEC_ISOLATED: &str = "session-exec-isolated";
/// The binary that is running, even when an upgrade has replaced the file.
pub(crate) const OWN_PROGRAM: &str = "/proc/self/exe";
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The exit code that `env` and shells use when they could not run the command.
pub(super) const NOT_STARTED: u8 = 125;
/// The exit code that shells use for a command that does not exist.
const NOT_FOUND: u8 = 127;

/// The command line for the runner of a session. `epoch` identifies this start of the session.
pub(super) fn command(session_dir: &SessionDir, epoch: u64) -> Vec<String> {
    let plan_path = session_dir.published(epoch);
    vec![OWN_PROGRAM.into(), SESSION.into(), plan_path.to_string_lossy().into()]
}

/// The entry point of a session's runner. Its first argument is the plan's path. A second one, `direct`, is there only if
/// `bypass_proxy_if_needed` has restarted the process.
#[must_use]
pub fn session() -> ExitCode {
    let path = PathBuf::from(std::env::args_os().nth(2).unwrap_or_default());
    let plan = match std::env::args_os().nth(3) {
        None => wait_until_ready(&path).and_then(|plan| bypass_proxy_if_needed(plan, &path)),
        Some(_) => session_dir::read(&path).ok_or_else(|| format!("{} cannot be read", path.display())),
    };
    plan.and_then(run).unwrap_or_else(|why| {
        print_to_stderr(&format!(
            "error: the session cannot start\ncause: {}\n",
            why.replace("; next: ", "\nnext: ")
        ));
        NOT_STARTED.into()
    })
}

/// The program's model requests normally go through a proxy on the host. If the program's settings bypass that proxy, this replaces
/// the process with one whose environment does not point at the proxy. Otherwise it returns the plan.
fn bypass_proxy_if_needed(plan: RunPlan, path: &Path) -> Result<RunPlan, String> {
    let Some(env) = super::proxy::bypass(&plan) else { return Ok(plan) };
    print_to_stderr(
        "stratavore: the program's settings name their own endpoint or network, so it gets no API key and its usage is \
         estimated; for a key, also set the URL or proxy variables with `stratavore secrets set`\n",
    );
    Err(Command::new(OWN_PROGRAM)
        .arg(SESSION)
        .arg(path)
        .arg("direct")
        .env_clear()
        .envs(env)
        .exec()
        .to_string())
}

/// Waits until the plan is ready or has failed, and prints the agent's progress messages meanwhile.
fn wait_until_ready(path: &Path) -> Result<RunPlan, String> {
    let mut printed_bytes = 0;
    loop {
        let plan = session_dir::read(path).ok_or_else(|| format!("{} cannot be read", path.display()))?;
        // A session that is driven by lines of text may get the user's first line before the program starts. Turn the terminal's line
        // editing off now, because it would cut that line at 4,095 bytes.
        stratavore_adapter::accept_long_lines(&plan.start);
        let messages = fs::read_to_string(path.with_extension("said")).unwrap_or_default();
        print_to_stderr(messages.get(printed_bytes..).unwrap_or_default());
        printed_bytes = printed_bytes.max(messages.len());
        match plan.failed {
            Some(why) => return Err(why),
            None if plan.ready => return Ok(plan),
            None => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Runs the setup command, if there is one, and then the program, both in the session's work tree.
fn run(RunPlan { mut start, setup, .. }: RunPlan) -> Result<ExitCode, String> {
    std::env::set_current_dir(&start.tree).map_err(|error| format!("{}: {error}", start.tree.display()))?;
    if let Some(setup) = setup {
        print_to_stderr(&format!("stratavore: setting up: {setup}\n"));
        let status = Command::new("/bin/sh")
            .args(["-c", &setup])
            .stdin(Stdio::null())
            .stdout(std::io::stderr())
            .status();
        if !status.is_ok_and(|status| status.success()) {
            print_to_stderr(
                "stratavore: workspace.setup of .stratavore.yaml has failed; the session goes on\n",
            );
        }
    }
    if start.command.is_empty() {
        start.command.push(shell().to_string_lossy().into());
    }
    start.hook = (start.kind != Kind::Command).then(hook_program).flatten();
    stratavore_adapter::run(&start).map_err(|error| error.to_string())
}

/// A path by which the agent program can run this binary to report its questions. A runner under another Unix account may be unable
/// to reach the binary's directory, and then uses an inherited file descriptor.
fn hook_program() -> Option<PathBuf> {
    let file = fs::read_link(OWN_PROGRAM).ok()?;
    let file = PathBuf::from(file.to_string_lossy().trim_end_matches(" (deleted)"));
    if rustix::fs::access(&file, Access::EXEC_OK).is_ok() {
        return Some(file);
    }
    let inherited = rustix::fs::open(OWN_PROGRAM, OFlags::PATH, Mode::empty()).ok()?.into_raw_fd();
    Some(format!("/proc/{}/fd/{inherited}", fs::read_link("/proc/self").ok()?.display()).into())
}

/// The entry point of `stratavore exec`. It executes the command in its arguments in a new Unix session, with stdin as the
/// controlling terminal if stdin is a terminal. `is_isolated` says that the command runs under a separate Unix account.
#[must_use]
pub fn exec(is_isolated: bool) -> ExitCode {
    if is_isolated {
        crate::account::keep_files_private();
    }
    // This process has inherited the agent's protection from the OOM killer, which a user's command must not have.
    set_score(rustix::process::getpid().as_raw_pid(), COMMAND_SCORE);
    rustix::process::setsid().ok();
    rustix::process::ioctl_tiocsctty(rustix::stdio::stdin()).ok();
    let mut words = std::env::args_os().skip(2);
    let program = words.next().unwrap_or_else(shell);
    let error = Command::new(&program).args(words).exec();
    print_to_stderr(&format!("{}: {error}\n", program.display()));
    NOT_FOUND.into()
}

fn shell() -> OsString {
    std::env::var_os("SHELL").unwrap_or_else(|| "/bin/sh".into())
}

fn print_to_stderr(text: &str) {
    std::io::stderr().write_all(text.as_bytes()).ok();
}

/// Appends the agent's progress messages to the file that a waiting runner prints. The default writer discards them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StatusWriter {
    file: Option<PathBuf>,
    /// The `Meter` limits how often progress is written. The string is the last reason for waiting that was written.
    #[serde(skip)]
    meter: Mutex<(Meter, String)>,
}

impl StatusWriter {
    pub(super) fn of(session_dir: &SessionDir, epoch: u64) -> Self {
        Self { file: Some(session_dir.published(epoch).with_extension("said")), meter: Mutex::default() }
    }

    /// A copy for one file operation, which may run in another process.
    pub(super) fn for_job(&self) -> Self {
        Self { file: self.file.clone(), meter: Mutex::default() }
    }

    pub(super) fn write_line(&self, text: &str) {
        if let Some(Ok(mut file)) =
            self.file.as_ref().map(|path| OpenOptions::new().create(true).append(true).open(path))
        {
            file.write_all(format!("stratavore: {}\n", text.replace(char::is_control, " ")).as_bytes()).ok();
        }
    }

    /// Writes why the start is waiting, unless the reason is unchanged or it is too early for another message.
    pub(super) fn report_wait(&self, why: &str) {
        let (meter, last_reason) = &mut *locked(&self.meter);
        if last_reason != why && meter.is_due(Instant::now()) {
            why.clone_into(last_reason);
            self.write_line(&format!("waiting: {why}"));
        }
    }

    pub(super) fn progress(&self, what: &str, unit: Unit, done: u64, total: u64) {
        if let Some(line) = locked(&self.meter).0.line(Instant::now(), what, unit, done, total) {
            self.write_line(&line);
        }
    }

    /// Reports the progress of a checkpoint operation, counted in files.
    pub(super) fn step(&self, step: Step) {
        self.progress(step.what, Unit::Files, step.done, step.total);
    }
}
