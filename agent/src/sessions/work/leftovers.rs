//! Stops what a coding agent has left running, so that it changes no file during or after the checks. What the setup has started,
//! such as a database, stays.
//!
//! The agent's processes inherit two marks, and either is enough: a variable, and a value of `RLIMIT_LOCKS`. Linux does not enforce
//! that limit, and it outlasts `env -i` and a server that overwrites its environment with a title.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, Signal, getrlimit, getuid, pidfd_send_signal, setrlimit};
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

/// Far beyond any real limit, and different for each mark.
fn limit_for(mark: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    mark.hash(&mut hasher);
    (1 << 61) | (hasher.finish() >> 3)
}

/// Marks the processes that start during `program`.
pub(super) fn run_marked<T>(mark: Option<&str>, program: impl FnOnce() -> T) -> T {
    let Some(mark) = mark else { return program() };
    let before = getrlimit(Resource::Locks);
    // Under a hard limit, only the variable marks them.
    setrlimit(Resource::Locks, Rlimit { current: Some(limit_for(mark)), maximum: before.maximum }).ok();
    let result = program();
    setrlimit(Resource::Locks, before).ok();
    result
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

fn has_variable(pid: i32, mark: &str) -> bool {
    let entry = format!("{PROGRAM_MARK_VARIABLE}={mark}");
    let variables = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    variables.split(|byte| *byte == 0).any(|variable| variable == entry.as_bytes())
}

fn has_limit(pid: i32, mark: &str) -> bool {
    let first_number = |file: &str, label: &str| {
        let text = fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
        text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse::<u64>().ok()
    };
    // Zombies have limits too, and the process of another user could not be stopped.
    first_number("limits", "Max file locks") == Some(limit_for(mark))
        && first_number("status", "Uid:") == Some(getuid().as_raw().into())
        && Stat::read(pid).is_some_and(|stat| stat.is_alive())
}

fn await_end(mark: &str) -> Vec<Process> {
    // This process has the limit too while the program runs.
    let own = fs::read_link("/proc/self").ok().and_then(|link| link.to_str()?.parse().ok());
    let marked = |pid: i32| {
        let directory = File::open(format!("/proc/{pid}")).ok()?;
        (has_variable(pid, mark) || has_limit(pid, mark)).then_some(Process { pid, directory })
    };
    let began = Instant::now();
    loop {
        let found = Vec::from_iter(all_pids().into_iter().filter(|pid| Some(*pid) != own).filter_map(marked));
        if found.is_empty() || began.elapsed() > GRACE {
            return found;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
