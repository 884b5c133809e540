//! The process that works on an account's files for the agent, under that account, so that links, git configuration or hooks planted by
//! a runner give no access that the runner does not have itself.
//!
//! A job is one line of JSON on a socket, and so is its outcome. An open file can be passed along with it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use rustix::process::DumpableBehavior;
use serde_json::Value;

use super::entrypoint::OWN_PROGRAM;
use super::{Error, locked, owner};
use crate::account::{self, Account};
use crate::host_memory::{COMMAND_SCORE, set_score};
use crate::runner::search_path;

/// First argument of `stratavore-agent`.
pub const ARGUMENT: &str = "session-files";
/// Differs from the agent's name: a user who searches for that name means the agent.
const NAME: &str = "stratavore-files";
/// Size limit for one outcome. A runner controls its files' content, and therefore that size.
const OUTCOME_BYTES_MAX: u64 = 256 << 20;

/// What a job gives.
pub(super) type Outcome = (Value, Option<File>);

/// The workers of one account, as many as there are jobs at a time. One stays between jobs.
#[derive(Debug)]
pub(super) struct Workers {
    pub(super) account: Account,
    idle: Mutex<Option<Worker>>,
}

impl Workers {
    pub(super) fn new(account: Account) -> Self {
        Self { account, idle: Mutex::default() }
    }

    /// Blocks, for `limit` at most: the account's runners can stop a worker.
    pub(super) fn call(&self, job: &str, arguments: Value, limit: Duration) -> Result<Outcome, Error> {
        let failed = |error| {
            Error::Failed(format!("the files of account {} cannot be reached: {error}", self.account.name()))
        };
        let mut idle = locked(&self.idle).take();
        idle.take_if(|worker| !matches!(worker.process.try_wait(), Ok(None)));
        let mut worker = idle.map_or_else(|| Worker::start(&self.account), Ok).map_err(failed)?;
        let outcome = worker.call(job, arguments, limit).map_err(failed)?;
        let _surplus = locked(&self.idle).replace(worker);
        outcome.map_err(Error::Failed)
    }
}

#[derive(Debug)]
struct Worker {
    process: Child,
    socket: BufReader<Socket>,
}

impl Worker {
    fn start(account: &Account) -> io::Result<Self> {
        let (stream, theirs) = UnixStream::pair()?;
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0(NAME).args([ARGUMENT, &account.uid.to_string()]).current_dir("/").process_group(0);
        command.env_clear().env("PATH", search_path()).env("HOME", account.home());
        let process =
            command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { process, socket: BufReader::new(Socket { stream, file: None }) })
    }

    fn call(&mut self, job: &str, arguments: Value, limit: Duration) -> io::Result<Result<Outcome, String>> {
        let stream = &mut self.socket.get_mut().stream;
        stream.set_read_timeout(Some(limit))?;
        stream.set_write_timeout(Some(limit))?;
        stream.write_all(&line(&(job, arguments))?)?;
        let mut answer = Vec::new();
        match (&mut self.socket).take(OUTCOME_BYTES_MAX).read_until(b'\n', &mut answer) {
            Ok(_) if answer.ends_with(b"\n") => {}
            Ok(_) => return Err(io::Error::other("the process that works on them has ended")),
            Err(_) => return Err(io::Error::other("the process that works on them does not answer")),
        }
        let outcome: Result<Value, String> = serde_json::from_slice(&answer)?;
        Ok(outcome.map(|value| (value, self.socket.get_mut().file.take())))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// Keeps the last file that has come along with what was read.
#[derive(Debug)]
struct Socket {
    stream: UnixStream,
    file: Option<File>,
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let read = rustix::net::recvmsg(
            &self.stream,
            &mut [IoSliceMut::new(buffer)],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )?;
        if let Some(RecvAncillaryMessage::ScmRights(mut files)) = control.drain().next() {
            self.file = files.next().map(File::from);
        }
        Ok(read.bytes)
    }
}

fn line(value: &impl serde::Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

/// Entry of `stratavore-agent session-files UID`.
#[must_use]
pub fn main() -> ExitCode {
    ExitCode::from(u8::from(serve().is_err()))
}

fn serve() -> io::Result<()> {
    let uid = std::env::args().nth(2).and_then(|uid| uid.parse().ok()).ok_or(io::ErrorKind::InvalidInput)?;
    // It has inherited the agent's protection, and the account decides what it reads.
    set_score(rustix::process::getpid().as_raw_pid(), COMMAND_SCORE);
    account::enter(uid)?;
    // Jobs name the secrets that checkpoints leave out, so the account must not read this process's memory.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // The next agent restarts a job, and expects no other process to be working on it.
    std::thread::Builder::new().spawn(|| {
        while poll(&mut [PollFd::new(&io::stdin(), PollFlags::RDHUP)], None).is_err() {}
        std::process::exit(0)
    })?;
    for request in BufReader::new(&socket).split(b'\n') {
        let (job, arguments): (String, Value) = serde_json::from_slice(&request?)?;
        let (outcome, file) = match owner::perform(&job, arguments) {
            Ok((value, file)) => (Ok(value), file),
            Err(error) => (Err(error.to_string()), None),
        };
        let (answer, files) = (line(&outcome)?, Vec::from_iter(file.as_ref().map(File::as_fd)));
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !files.is_empty() {
            control.push(SendAncillaryMessage::ScmRights(&files));
        }
        let sent =
            rustix::net::sendmsg(&socket, &[IoSlice::new(&answer)], &mut control, SendFlags::NOSIGNAL)?;
        (&socket).write_all(&answer[sent..])?;
    }
    Ok(())
}
