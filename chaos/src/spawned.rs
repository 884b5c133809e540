//! Runs a background process for a test, with its output in a log file.

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::process::Signal;
use stratavore_needs as needs;

use crate::eventually::{SOON, eventually};
use crate::processes;

/// Held while a program is started.
static STARTING: Mutex<()> = Mutex::new(());

/// No program is started while the returned guard is held, so a caller that kills all programs misses none that is just starting.
pub fn lock_spawning() -> MutexGuard<'static, ()> {
    STARTING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A long-running process. Dropping this does not kill it, because the test cluster finds and kills all its processes
/// itself.
#[derive(Debug)]
pub struct Spawned {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Spawned {
    /// Starts `command` with stdout and stderr appended to `log`.
    ///
    /// # Panics
    /// When it cannot be started.
    #[must_use]
    pub fn start(name: &str, command: &mut Command, log: &Path) -> Self {
        needs::require_program_of(command);
        let out = OpenOptions::new().create(true).append(true).open(log).expect("open a log file");
        let err: File = out.try_clone().expect("duplicate a log file");
        let _starting = lock_spawning();
        let child = command
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(err)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {name}: {error}"));
        Self { name: name.to_owned(), child, log: log.to_path_buf() }
    }

    /// Process id.
    #[must_use]
    pub fn pid(&self) -> i32 {
        i32::try_from(self.child.id()).unwrap_or(0)
    }

    /// Returns the exit status if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill9(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        processes::signal(self.pid(), signal);
    }

    /// Waits for the process to exit on its own.
    ///
    /// # Panics
    /// When it is still running after a minute.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        self.wait_for(SOON)
    }

    /// Waits at most `timeout` for the process to exit.
    ///
    /// # Panics
    /// When it is still running after that time.
    #[track_caller]
    pub fn wait_for(&mut self, timeout: Duration) -> ExitStatus {
        let what = format!("{} to exit", self.name);
        eventually(&what, timeout, || self.ended().ok_or("it still runs"))
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Panics
    /// When it does not exit.
    #[track_caller]
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait()
    }

    /// Returns the contents of its log file.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}
