//! Runs one check.

use std::io::{self, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process_group};
use stratavore_adapter::{Stopwatch, TranscriptEntry};
use stratavore_test_report::{Capture, Ending, Invocation, Report};

use crate::isolation::say;
use crate::sessions::core::verdict::Finding;
use crate::sessions::journal::redact;

const SHELL: &str = "/bin/sh";
pub(super) const TAIL_BYTES: usize = 32 << 10;
/// So much of a check's output is searched for failed tests.
const SEARCHED_BYTES: usize = 32 << 20;
const FAILURE_MARKS: [&str; 6] = ["not ok ", "--- FAIL", "FAIL ", "FAILED ", "✖ ", "✗ "];
/// The most that a pipe holds.
const PIPE_BYTES: u64 = 1 << 20;
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

/// Results carry these texts.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("cannot be run ({0})")]
    NotStarted(io::Error),
    #[error("did not end within {0}")]
    TimedOut(humantime::Duration),
    #[error("was ended by signal {0}")]
    Signaled(i32),
    #[error("exited with {0}, and seems to lack a program")]
    LacksProgram(i32),
    #[error("exited with {0}")]
    Exited(i32),
    #[error("exited with 0, but its report has failed tests")]
    FailedTests,
}

/// Is set when a message has made the running checks obsolete.
#[derive(Debug, Clone, Default)]
pub struct Obsolete(pub(super) Arc<AtomicBool>);

impl Obsolete {
    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// How a command's environment differs from the session's, and what ends it early.
#[derive(Debug, Clone, Default)]
pub struct Variables {
    pub set: Vec<(String, String)>,
    pub removed: Vec<String>,
    pub obsolete: Obsolete,
}

/// Runs a command that has no tests, such as a hook.
pub fn run(command: &str, dir: &Path, timeout: Duration, secrets: &[String]) -> Finding {
    run_with(command, dir, None, Variables::default(), timeout, secrets).0
}

/// Also reads the check's test report, and returns all of its output.
pub fn run_tests(
    invocation: Invocation<'_>,
    variables: &Variables,
    timeout: Duration,
    secrets: &[String],
) -> (Finding, String) {
    let capture =
        Capture::begin(invocation).inspect_err(|error| say(&format!("no test report can be read: {error}")));
    let (mut found, output) =
        run_with(invocation.command, invocation.dir, capture.ok(), variables.clone(), timeout, secrets);
    let has_failures = found.report.as_ref().is_some_and(|report| report.counts.failed > 0);
    if has_failures && !found.has_failed() {
        found.result.failure = Failure::FailedTests.to_string();
        found.is_conclusive = true;
    }
    (found, output)
}

fn without_secrets(mut report: Report, secrets: &[String]) -> Report {
    for test in &mut report.tests {
        test.name = redact(secrets, std::mem::take(&mut test.name));
        test.message = test
            .message
            .take()
            .map(|text| redact(secrets, TranscriptEntry::person(&redact(secrets, text)).text));
    }
    report
}

fn run_with(
    command: &str,
    dir: &Path,
    capture: Option<Capture<'_>>,
    mut variables: Variables,
    timeout: Duration,
    secrets: &[String],
) -> (Finding, String) {
    let mut searched = Vec::new();
    variables.set.extend_from_slice(capture.as_ref().map(Capture::variables).unwrap_or_default());
    let exit =
        wait_for(&stop_at_first_failure(command), dir, &variables, timeout, &mut searched, SEARCHED_BYTES);
    let whole = redact(secrets, String::from_utf8_lossy(&searched).into());
    let code = exit.as_ref().ok().and_then(|exit| exit.as_ref()?.code());
    let ending = Ending { output: &whole, is_cut: searched.len() >= SEARCHED_BYTES, code };
    let report =
        capture.and_then(|capture| capture.finish(ending)).map(|report| without_secrets(report, secrets));
    let is_explained =
        report.as_ref().is_some_and(|report| report.doubt.is_none() && report.counts.failed > 0);
    let tail = &searched[searched.len().saturating_sub(TAIL_BYTES)..];
    // The cut can have gone through a secret.
    let is_cut = tail.len() == TAIL_BYTES;
    let rests = secrets.iter().flat_map(|secret| (0..secret.len()).map(|at| &secret.as_bytes()[at..]));
    let from = rests.filter(|rest| is_cut && tail.starts_with(rest)).map(<[u8]>::len).max().unwrap_or(0);
    let mut output =
        TranscriptEntry::person(&redact(secrets, String::from_utf8_lossy(&tail[from..]).into())).text;
    let failure = match exit.map(|exit| exit.map(|exit| (exit.code(), exit.signal()))) {
        Err(error) => Some(Failure::NotStarted(error)),
        Ok(None) => Some(Failure::TimedOut(timeout.into())),
        Ok(Some((None, signal))) => Some(Failure::Signaled(signal.unwrap_or(0))),
        Ok(Some((Some(0), _))) => None,
        Ok(Some((Some(code), _))) if !is_explained && lacks_program(code, &output) => {
            Some(Failure::LacksProgram(code))
        }
        Ok(Some((Some(code), _))) => Some(Failure::Exited(code)),
    };
    if failure.is_some() && !is_explained {
        output.extend(earlier_failures(&whole, secrets));
    }
    let is_conclusive = matches!(failure, Some(Failure::Exited(_)));
    let failure = failure.map(|failure| failure.to_string()).unwrap_or_default();
    let found = Finding {
        is_conclusive,
        report,
        ..Finding::new(&redact(secrets, command.into()), failure, Some(redact(secrets, output)))
    };
    (found, whole)
}

/// Repeats the first failed tests if the last lines name none. TAP and `go test -v` print each failure only where it happens.
fn earlier_failures(output: &str, secrets: &[String]) -> Option<String> {
    const LAST_LINES: usize = 20;
    const FAILURES_MAX: usize = 3;
    const DETAIL_LINES_MAX: usize = 6;
    const FAILURE_CHARS_MAX: usize = 500;
    let is_failure = |line: &str| {
        FAILURE_MARKS.iter().any(|mark| line.trim_start().starts_with(mark)) && !line.contains("# TODO")
    };
    if output.lines().rev().take(LAST_LINES).any(is_failure) {
        return None;
    }
    let mut lines = output.lines();
    let next_failure = || {
        let first = lines.find(|line| is_failure(line))?;
        let details = lines
            .clone()
            .take(DETAIL_LINES_MAX)
            .take_while(|line| line.starts_with([' ', '\t']) && !is_failure(line));
        let text =
            TranscriptEntry::person(&Vec::from_iter([first].into_iter().chain(details)).join("\n")).text;
        Some(format!("\n{:.FAILURE_CHARS_MAX$}", redact(secrets, text)))
    };
    let failures = String::from_iter(std::iter::from_fn(next_failure).take(FAILURES_MAX));
    (!failures.is_empty()).then(|| format!("\n[The first failures, from further up:]{failures}\n"))
}

/// Returns `None` if the time has run out. `tail` gets at least the last `kept_bytes` of the output.
pub(super) fn wait_for(
    command: &str,
    dir: &Path,
    variables: &Variables,
    timeout: Duration,
    tail: &mut Vec<u8>,
    kept_bytes: usize,
) -> io::Result<Option<ExitStatus>> {
    // The writer stays open here, so only the command's exit ends the wait, and no process that it has left behind prolongs it.
    let (output, writer) = io::pipe()?;
    rustix::io::ioctl_fionbio(&output, true)?;
    let mut shell = Command::new(SHELL);
    shell.args(["-c", command]).current_dir(dir).process_group(0).stdin(Stdio::null());
    shell.envs(variables.set.iter().cloned());
    for name in &variables.removed {
        shell.env_remove(name);
    }
    let mut child = shell.stdout(writer.try_clone()?).stderr(writer).spawn()?;
    let mut began = Stopwatch::start();
    let exit = loop {
        let exit = child.try_wait()?;
        (&output).take(PIPE_BYTES).read_to_end(tail).ok();
        if tail.len() > 2 * kept_bytes {
            tail.drain(..tail.len() - kept_bytes);
        }
        if exit.is_some() || began.elapsed() > timeout || variables.obsolete.is_set() {
            break exit;
        }
        poll(&mut [PollFd::new(&output, PollFlags::IN)], Some(&POLL_INTERVAL)).ok();
    };
    kill_process_group(Pid::from_child(&child), Signal::KILL).ok();
    child.kill().and_then(|()| child.wait())?;
    Ok(exit)
}

/// Makes a command of several lines end at the first that fails, unless it says `set +e`. `set -e` alone would
/// go on after `! a` and `a && b`.
fn stop_at_first_failure(command: &str) -> String {
    const LINE_END: &str = "stratavore_line_end";
    if !command.trim().contains('\n') {
        return command.into();
    }
    // The shell knows best whether a line goes on in the next.
    let is_complete = |lines: &str| {
        let mut shell = Command::new(SHELL);
        shell.args(["-nc", &format!("{{ :\n{lines}}}")]).stdin(Stdio::null()).stderr(Stdio::null());
        shell.status().is_ok_and(|exit| exit.success())
    };
    // On the command's own lines, so that the shell's messages have the right numbers.
    let mut script = format!("{LINE_END}() {{ return $?; }}; set -e; ");
    let mut open = String::new();
    for line in command.lines() {
        open += &format!("{line}\n");
        if is_complete(&open) {
            script += &format!("{}{LINE_END}; ", std::mem::take(&mut open));
        }
    }
    script + &open
}

/// Whether the check has failed for lack of a program, which may have been called through make, npm or Python.
fn lacks_program(code: i32, output: &str) -> bool {
    let says_so = |line: &str| {
        [
            "command not found",
            "Error 127",
            "executable file not found",
            "no such command",
            "Missing script:",
            "Failed to spawn",
        ]
        .iter()
        .any(|words| line.contains(words))
            || line.ends_with(": not found")
            || line.split_once(": No module named ").is_some_and(|(program, _)| program.contains("python"))
    };
    [126, 127].contains(&code) || output.lines().any(says_so)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_test_is_named_however_much_follows_it() {
        for (printed, following, end) in [
            (r"not ok 1 sum\n  expected: 3\nok 2", 99_999, "up:]\nnot ok 1 sum\n  expected: 3"),
            ("--- FAIL: TestSum", 50, "up:]\n--- FAIL: TestSum"),
            (r"not ok 1\nnot ok 2\nnot ok 3\nnot ok 4", 50, "not ok 2\nnot ok 3"),
            ("not ok 1 sum # TODO", 50, "49\n50"),
            ("not ok 1 sum", 2, "sum\n1\n2"),
        ] {
            let command = format!(r"printf -- '{printed}\n'; seq {following}; false");
            let output = run(&command, Path::new("/"), Duration::from_mins(1), &[]).output.unwrap();
            assert!(output.trim_end().ends_with(end), "{printed}: {output}");
        }
    }
}
