//! A runner that writes numbered lines, and attached clients that record them. Fault-injection tests use both to check
//! that no output is lost or duplicated.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Stdio};

use crate::eventually::{SOON, eventually, eventually_true};
use crate::numbered::{assert_whole, total};
use crate::survival;

use super::LocalFarm;

/// The runner's exit code, chosen so that no shell error or signal produces it by accident.
const EXIT_CODE: u8 = 42;

/// A runner that starts writing numbered lines when the file `go` appears, and exits when the file `stop` appears.
#[derive(Debug)]
pub struct Flood {
    /// The runner's id.
    pub runner: String,
    /// Process id of its command.
    pub pid: i32,
    go: PathBuf,
    stop: PathBuf,
}

impl Flood {
    /// Launches the runner in `project` (which must exist) with the given flags. It writes no lines until [`Self::go`].
    #[must_use]
    #[track_caller]
    pub fn start(farm: &LocalFarm, project: &str, flags: &[&str], lines_per_second: u32) -> Self {
        let tag = uuid::Uuid::new_v4().simple().to_string();
        let (go, stop) = (farm.path(&format!("go-{tag}")), farm.path(&format!("stop-{tag}")));
        // Long test runs (see [`survival`]) write more slowly, so that all output fits in the runner's log.
        let rate = survival::either(lines_per_second, lines_per_second.div_ceil(10)).to_string();
        let code = EXIT_CODE.to_string();
        let command = farm.probe(&["lines", &go.to_string_lossy(), &stop.to_string_lossy(), &rate, &code]);
        let command: Vec<&str> = command.iter().map(String::as_str).collect();
        let runner = farm.running(project, flags, &command);
        let pid = farm.pid_of(&runner);
        Self { runner, pid, go, stop }
    }

    /// Tells the runner to start writing.
    ///
    /// # Panics
    /// When the file cannot be created.
    pub fn go(&self) {
        fs::write(&self.go, "").expect("let the runner start");
    }

    /// Tells the runner to exit, and checks that it was never restarted, has the expected exit code and has every line
    /// in its log.
    ///
    /// # Panics
    /// When it ended in another way, or a line is lost or duplicated.
    #[track_caller]
    pub fn end(&self, farm: &LocalFarm) {
        assert!(crate::processes::is_alive(self.pid), "the runner's process has died");
        fs::write(&self.stop, "").expect("let the runner end");
        let ended = farm.await_runner(&self.runner, "terminated");
        assert_eq!(ended["exit"]["code"], EXIT_CODE, "{ended}");
        assert_eq!(ended["pid"], self.pid, "{ended}");
        assert_whole(farm.cli_until_ok(&["logs", &self.runner]).stdout.as_bytes());
    }
}

/// An `attach --from-start` process whose output goes to a file.
#[derive(Debug)]
pub struct Viewer {
    child: Child,
    seen: PathBuf,
    stderr_log: PathBuf,
}

impl Viewer {
    /// Attaches to `runner`, trying the comma-separated `endpoints` in order.
    ///
    /// # Panics
    /// When the program cannot be started.
    #[must_use]
    pub fn start(farm: &LocalFarm, runner: &str, endpoints: &str) -> Self {
        let tag = uuid::Uuid::new_v4().simple().to_string();
        let (seen, stderr_log) =
            (farm.path(&format!("seen-{tag}")), farm.path(&format!("logs/viewer-{tag}.log")));
        let arguments = ["--cluster", endpoints, "attach", runner, "--observe", "--from-start"];
        let child = farm
            .cli_command_as(&farm.admin_context(), &arguments)
            .stdin(Stdio::null())
            .stdout(File::create(&seen).expect("create the stdout file"))
            .stderr(File::create(&stderr_log).expect("create the stderr file"))
            .spawn()
            .expect("start a viewer");
        Self { child, seen, stderr_log }
    }

    /// Returns the output received so far.
    #[must_use]
    pub fn seen(&self) -> Vec<u8> {
        fs::read(&self.seen).unwrap_or_default()
    }

    /// Waits until `bytes` more bytes have arrived.
    ///
    /// # Panics
    /// When they do not arrive within a minute.
    #[track_caller]
    pub fn sees_more(&self, bytes: usize) {
        let wanted = self.seen().len() + bytes;
        eventually(&format!("{bytes} more bytes at the viewer"), SOON, || {
            let seen = self.seen().len();
            if seen >= wanted { Ok(()) } else { Err(format!("{seen} of {wanted}; {}", self.stderr_log())) }
        });
    }

    fn stderr_log(&self) -> String {
        fs::read_to_string(&self.stderr_log).unwrap_or_default()
    }

    /// After the runner has ended: waits until the viewer exits, and checks that it saw every line once.
    ///
    /// # Panics
    /// When a line is lost or duplicated, or the viewer does not exit.
    #[track_caller]
    pub fn saw_everything(mut self) {
        eventually("the viewer to see the total", SOON, || {
            let seen = self.seen();
            total(&seen).ok_or_else(|| format!("{} bytes; {}", seen.len(), self.stderr_log()))
        });
        eventually_true("the viewer to exit", SOON, || {
            self.child.try_wait().is_ok_and(|ended| ended.is_some())
        });
        assert_whole(&self.seen());
    }
}

impl Drop for Viewer {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
