//! Runs one test, and records its output and the processor time of all that it starts.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::{Pid, WaitOptions, WaitStatus, getpid, set_child_subreaper, wait};

use crate::nextest::Test;
use crate::record::{self, End, Outcome, Record};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The unit of times in `/proc`, whatever the kernel's own tick is.
const TICKS_PER_SECOND: f64 = 100.0;

pub(crate) fn run(program: &OsStr, arguments: &[OsString]) -> Result<ExitCode> {
    let mut command = Command::new(program);
    command.args(arguments);
    let variables = ["NEXTEST_BINARY_ID", "NEXTEST_TEST_NAME", record::DIRECTORY_VARIABLE];
    let [Ok(binary), Ok(name), Ok(directory)] = variables.map(std::env::var) else {
        // cargo-nextest is only asking the binary for its tests.
        return Err(command.exec()).context("cannot start the test binary");
    };
    let test = Test { binary, name };
    let directory = Path::new(&directory);
    let mut log = File::options().create(true).append(true).open(record::log_path(directory, &test))?;
    command.stdout(log.try_clone()?).stderr(log.try_clone()?);

    let began = Instant::now();
    let (status, ticks) = run_and_count(&mut command)?;
    if let Some(signal) = status.terminating_signal() {
        writeln!(log, "the test was killed by signal {signal}")?;
    }
    let end = End {
        succeeded: status.exit_status() == Some(0),
        wall_seconds: began.elapsed().as_secs_f64(),
        processor_seconds: ticks as f64 / TICKS_PER_SECOND,
    };
    fs::write(record::end_path(directory, &test), serde_json::to_vec(&end)?)?;
    let record = Record::read(directory, &test);
    print!("{}", record.output);
    Ok(if record.outcome() == Outcome::Failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The kernel adds a process's time to whoever reaps it, but forgets those that die with their PID namespace, as the tests'
/// hosts do. So the tree of processes is sampled, and only its growth is counted.
fn run_and_count(command: &mut Command) -> Result<(WaitStatus, u64)> {
    // Keeps daemons in the tree.
    set_child_subreaper(Some(getpid()))?;
    let child = Pid::from_child(&command.spawn().context("cannot start the test")?);
    let (sender, ended) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        while let Ok(Some((pid, status))) = wait(WaitOptions::empty()) {
            if pid == child {
                sender.send(status).ok();
            }
        }
    });
    let mut total = 0;
    let mut previous = 0;
    loop {
        let status = ended.recv_timeout(SAMPLE_INTERVAL);
        // Most tests end before the first sample, and take less time than a pass over /proc.
        let seen = if status.is_ok() && previous == 0 {
            Vec::from_iter(read(std::process::id()))
        } else {
            processes()
        };
        let current = ticks_below(std::process::id(), &seen);
        total += current.saturating_sub(previous);
        previous = current;
        if !matches!(status, Err(RecvTimeoutError::Timeout)) {
            return Ok((status.context("cannot wait for the test")?, total));
        }
    }
}

#[derive(Debug)]
struct Process {
    pid: u32,
    parent: u32,
    own_ticks: u64,
    reaped_ticks: u64,
}

fn processes() -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| read(entry.file_name().to_str()?.parse().ok()?)).collect()
}

fn read(pid: u32) -> Option<Process> {
    parse(pid, &fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

fn parse(pid: u32, stat: &str) -> Option<Process> {
    let fields: Vec<&str> = stat[stat.rfind(')')?..].split(' ').take(16).collect();
    let ticks = |at: usize| fields.get(at)?.parse::<u64>().ok();
    Some(Process {
        pid,
        parent: fields.get(2)?.parse().ok()?,
        own_ticks: ticks(12)? + ticks(13)?,
        reaped_ticks: ticks(14)? + ticks(15)?,
    })
}

/// The time of a process's descendants, living or reaped.
fn ticks_below(pid: u32, all: &[Process]) -> u64 {
    let reaped = all.iter().find(|process| process.pid == pid).map_or(0, |process| process.reaped_ticks);
    let children = all.iter().filter(|process| process.parent == pid);
    reaped + children.map(|child| child.own_ticks + ticks_below(child.pid, all)).sum::<u64>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_count_and_neighbours_do_not() {
        let rows = [(2, 1, "900 900 1 2"), (3, 2, "4 8 16 32"), (4, 3, "64 0 0 0"), (5, 1, "900 0 0 0")];
        let all = rows.map(|(pid, parent, times)| {
            parse(pid, &format!("{pid} (a) b) S {parent} 9 9 0 -1 4194304 80 0 7 7 {times} 20 0 1")).unwrap()
        });
        assert_eq!(ticks_below(2, &all), 127);
        let parent = std::os::unix::process::parent_id();
        assert!(processes().iter().any(|it| it.pid == std::process::id() && it.parent == parent));
    }
}
