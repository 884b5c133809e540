//! Runs one check.

use std::io::{self, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process_group};
use stratavore_adapter::TranscriptEntry;

use super::git::Git;
use crate::sessions::core::verdict::Finding;
use crate::sessions::journal::redact;

const TAIL_BYTES: usize = 32 << 10;
/// The most that a pipe holds.
const PIPE_BYTES: u64 = 1 << 20;
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

pub fn run(command: &str, dir: &Path, timeout: Duration, secrets: &[String]) -> Finding {
    let mut tail = Vec::new();
    let failure =
        wait_for(command, dir, timeout, &mut tail).unwrap_or_else(|error| format!("cannot be run ({error})"));
    // The cut can have gone through a secret.
    let is_cut = tail.len() == TAIL_BYTES;
    let rests = secrets.iter().flat_map(|secret| (0..secret.len()).map(|at| &secret.as_bytes()[at..]));
    let from = rests.filter(|rest| is_cut && tail.starts_with(rest)).map(<[u8]>::len).max().unwrap_or(0);
    let output =
        TranscriptEntry::person(&redact(secrets, String::from_utf8_lossy(&tail[from..]).into())).text;
    Finding::new(&redact(secrets, command.into()), failure, Some(redact(secrets, output)))
}

/// Returns how the command has failed, or nothing.
fn wait_for(command: &str, dir: &Path, timeout: Duration, tail: &mut Vec<u8>) -> io::Result<String> {
    // The writer stays open here, so only the command's exit ends the wait, and no process that it has left behind prolongs it.
    let (output, writer) = io::pipe()?;
    rustix::io::ioctl_fionbio(&output, true)?;
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).current_dir(dir).process_group(0).stdin(Stdio::null());
    let (mut child, began) = (shell.stdout(writer.try_clone()?).stderr(writer).spawn()?, Instant::now());
    let exit = loop {
        let exit = child.try_wait()?;
        (&output).take(PIPE_BYTES).read_to_end(tail).ok();
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        if exit.is_some() || began.elapsed() > timeout {
            break exit;
        }
        poll(&mut [PollFd::new(&output, PollFlags::IN)], Some(&POLL_INTERVAL)).ok();
    };
    kill_process_group(Pid::from_child(&child), Signal::KILL).ok();
    child.kill().and_then(|()| child.wait())?;
    Ok(match exit.map(|exit| (exit.code(), exit.signal())) {
        None => format!("did not end within {}", humantime::format_duration(timeout)),
        Some((Some(0), _)) => String::new(),
        Some((Some(code), _)) => format!("exited with {code}"),
        Some((None, signal)) => format!("was ended by signal {}", signal.unwrap_or(0)),
    })
}

/// Makes `copy` the tree at `commit`, with the ignored files that checks need. In the tree itself a checkpoint could store that
/// state, and through links a build would leave its products for the wrong sources.
pub(super) fn copy_at(tree: &Path, commit: &str, copy: &Path) -> io::Result<()> {
    let copied = Command::new("cp").args(["-aT", "--reflink=auto"]).args([tree, copy]).output()?;
    if !copied.status.success() {
        return Err(io::Error::other(format!("{:.200}", String::from_utf8_lossy(&copied.stderr))));
    }
    let git = Git(copy);
    super::guard::unmask(git)?;
    git.run("clean -qfd", &[])?;
    git.run("update-index -q --unmerged --refresh", &[]).ok();
    git.run("reset -q --hard", &[commit]).map(drop)
}
