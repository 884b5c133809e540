//! Entry points that run outside the agent's process: the start of a session's runner, and of an `exec`.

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
use super::session_dir::{self, Plan, SessionDir};
use crate::host_memory::{COMMAND_SCORE, set_score};

/// First arguments of `stratavore-agent`.
pub const SESSION: &str = "session";
pub const EXEC: &str = "session-exec";
pub const EXEC_ISOLATED: &str = "session-exec-isolated";
/// The binary that is running, even when an upgrade has replaced the file.
pub(crate) const OWN_PROGRAM: &str = "/proc/self/exe";
const LOOK: Duration = Duration::from_millis(25);
/// The exit code that `env` and shells use when they could not run the command.
pub(super) const NOT_STARTED: u8 = 125;
const NOT_FOUND: u8 = 127;

/// The command of a session run's runner.
pub(super) fn command(session_dir: &SessionDir, epoch: u64) -> Vec<String> {
    vec![OWN_PROGRAM.into(), SESSION.into(), session_dir.published(epoch).to_string_lossy().into()]
}

/// Waits for the session run's files, and execs its program.
#[must_use]
pub fn session() -> ExitCode {
    let path = PathBuf::from(std::env::args_os().nth(2).unwrap_or_default());
    let plan = match std::env::args_os().nth(3) {
        None => awaited(&path).and_then(|plan| routed(plan, &path)),
        Some(_) => session_dir::read(&path).ok_or_else(|| format!("{} cannot be read", path.display())),
    };
    plan.and_then(run).unwrap_or_else(|why| {
        tell(&format!("error: the session cannot start\ncause: {}\n", why.replace("; next: ", "\nnext: ")));
        NOT_STARTED.into()
    })
}

/// Restarts with another environment if the program cannot use the model proxy.
fn routed(plan: Plan, path: &Path) -> Result<Plan, String> {
    let Some(env) = super::proxy::bypass(&plan) else { return Ok(plan) };
    tell(
        "stratavore: the program's settings name their own endpoint or network, so it gets no API key and its usage is \
         estimated; for a key, set those variables with `stratavore secrets set`, too\n",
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

fn awaited(path: &Path) -> Result<Plan, String> {
    let mut shown = 0;
    loop {
        let plan = session_dir::read(path).ok_or_else(|| format!("{} cannot be read", path.display()))?;
        stratavore_adapter::accept_long_lines(&plan.start);
        let said = fs::read_to_string(path.with_extension("said")).unwrap_or_default();
        tell(said.get(shown..).unwrap_or_default());
        shown = shown.max(said.len());
        match plan.failed {
            Some(why) => return Err(why),
            None if plan.ready => return Ok(plan),
            None => std::thread::sleep(LOOK),
        }
    }
}

fn run(Plan { mut start, setup, .. }: Plan) -> Result<ExitCode, String> {
    std::env::set_current_dir(&start.tree).map_err(|error| format!("{}: {error}", start.tree.display()))?;
    if let Some(setup) = setup {
        tell(&format!("stratavore: setting up: {setup}\n"));
        let status = Command::new("/bin/sh")
            .args(["-c", &setup])
            .stdin(Stdio::null())
            .stdout(std::io::stderr())
            .status();
        if !status.is_ok_and(|status| status.success()) {
            tell("stratavore: workspace.setup of .stratavore.yaml has failed; the session goes on\n");
        }
    }
    if start.command.is_empty() {
        start.command.push(shell().to_string_lossy().into());
    }
    start.hook = (start.kind != Kind::Command).then(hook_program).flatten();
    stratavore_adapter::run(&start).map_err(|error| error.to_string())
}

/// A path by which the agent program can start this binary. An isolated runner may be unable to reach the binary's directory, and then
/// gets it as an open file.
fn hook_program() -> Option<PathBuf> {
    let file = fs::read_link(OWN_PROGRAM).ok()?;
    let file = PathBuf::from(file.to_string_lossy().trim_end_matches(" (deleted)"));
    if rustix::fs::access(&file, Access::EXEC_OK).is_ok() {
        return Some(file);
    }
    let inherited = rustix::fs::open(OWN_PROGRAM, OFlags::PATH, Mode::empty()).ok()?.into_raw_fd();
    Some(format!("/proc/{}/fd/{inherited}", fs::read_link("/proc/self").ok()?.display()).into())
}

/// Execs the command in its arguments, in a new process session, with stdin as its terminal if that is one.
#[must_use]
pub fn exec(is_isolated: bool) -> ExitCode {
    if is_isolated {
        crate::account::keep_files_private();
    }
    // It has inherited the agent's protection.
    set_score(rustix::process::getpid().as_raw_pid(), COMMAND_SCORE);
    rustix::process::setsid().ok();
    rustix::process::ioctl_tiocsctty(rustix::stdio::stdin()).ok();
    let mut words = std::env::args_os().skip(2);
    let program = words.next().unwrap_or_else(shell);
    let error = Command::new(&program).args(words).exec();
    tell(&format!("{}: {error}\n", program.display()));
    NOT_FOUND.into()
}

fn shell() -> OsString {
    std::env::var_os("SHELL").unwrap_or_else(|| "/bin/sh".into())
}

fn tell(text: &str) {
    std::io::stderr().write_all(text.as_bytes()).ok();
}

/// Writes the agent's status to the terminal of a runner that waits for its files. The default writer discards it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StatusWriter {
    file: Option<PathBuf>,
    /// With the last reason of a wait.
    #[serde(skip)]
    meter: Mutex<(Meter, String)>,
}

impl StatusWriter {
    pub(super) fn of(session_dir: &SessionDir, epoch: u64) -> Self {
        Self { file: Some(session_dir.published(epoch).with_extension("said")), meter: Mutex::default() }
    }

    /// For one job, which may run in another process.
    pub(super) fn for_job(&self) -> Self {
        Self { file: self.file.clone(), meter: Mutex::default() }
    }

    pub(super) fn say(&self, text: &str) {
        if let Some(Ok(mut file)) =
            self.file.as_ref().map(|path| OpenOptions::new().create(true).append(true).open(path))
        {
            file.write_all(format!("stratavore: {}\n", text.replace(char::is_control, " ")).as_bytes()).ok();
        }
    }

    pub(super) fn waits(&self, why: &str) {
        let (meter, last) = &mut *locked(&self.meter);
        if last != why && meter.is_due(Instant::now()) {
            why.clone_into(last);
            self.say(&format!("waiting: {why}"));
        }
    }

    pub(super) fn progress(&self, what: &str, unit: Unit, done: u64, total: u64) {
        if let Some(line) = locked(&self.meter).0.line(Instant::now(), what, unit, done, total) {
            self.say(&line);
        }
    }

    pub(super) fn step(&self, step: Step) {
        self.progress(step.what, Unit::Files, step.done, step.total);
    }
}
