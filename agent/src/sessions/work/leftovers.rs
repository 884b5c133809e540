//! Stops what a coding agent has left running, so that it changes no file during or after the checks. What the setup has started,
//! such as a database, stays.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use rustix::process::{Signal, pidfd_send_signal};
use stratavore_adapter::PROGRAM_MARK_VARIABLE;

use crate::shim::fence::descendants::{Stat, all_pids};

/// For each step. The first is for the coding agent's own helpers, which end a moment after it.
const GRACE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Process {
    pid: i32,
    /// Signals go through this, since `/proc` may have the numbers of another namespace.
    directory: File,
}

/// Returns the command lines of those that had to be stopped, without their children.
pub(super) fn stop(mark: &str) -> Vec<String> {
    let found = await_end(mark);
    let is_child = |process: &&Process| {
        Stat::read(process.pid).is_some_and(|stat| found.iter().any(|other| other.pid == stat.parent))
    };
    let command_line = |process: &Process| {
        let words = fs::read(format!("/proc/{}/cmdline", process.pid)).ok()?;
        Some(String::from_utf8_lossy(&words).replace('\0', " ").trim().to_owned())
    };
    let names = found.iter().filter(|process| !is_child(process)).filter_map(command_line).collect();
    let mut left = found;
    for signal in [Signal::TERM, Signal::KILL, Signal::KILL] {
        if left.is_empty() {
            break;
        }
        for process in &left {
            pidfd_send_signal(&process.directory, signal).ok();
        }
        left = await_end(mark);
    }
    names
}

fn await_end(mark: &str) -> Vec<Process> {
    let entry = format!("{PROGRAM_MARK_VARIABLE}={mark}");
    let marked = |pid: i32| {
        let directory = File::open(format!("/proc/{pid}")).ok()?;
        let variables = fs::read(format!("/proc/{pid}/environ")).ok()?;
        variables
            .split(|byte| *byte == 0)
            .any(|variable| variable == entry.as_bytes())
            .then_some(Process { pid, directory })
    };
    let began = Instant::now();
    loop {
        let found = Vec::from_iter(all_pids().into_iter().filter_map(marked));
        if found.is_empty() || began.elapsed() > GRACE {
            return found;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
