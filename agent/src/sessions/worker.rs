//! A *worker* is a process through which the host agent accesses the files of an isolated runner. The worker runs under the
//! runner's account, or in a sandbox like the runner's. A runner therefore gains no access by planting symlinks, git configuration or hooks for the worker to
//! follow.
//!
//! The agent sends the worker a *job* (the name of a file operation, and its arguments) as one line of JSON on a socket. The
//! outcome comes back as one line too, optionally with an open file.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, ExitCode, Stdio};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use rustix::process::DumpableBehavior;
use serde_json::Value;

use super::{Error, owner};
use crate::isolation::account::Account;
use crate::isolation::sandbox::BubblewrapSettings;
use crate::machine::memory::{COMMAND_SCORE, set_oom_score};

/// The size limit for one outcome. It is needed because a runner controls the content of its files, and could make an outcome
/// huge.
const OUTCOME_BYTES_MAX: u64 = 256 << 20;

/// The result of a job, and the open file that came with it.
pub(super) type Outcome = (Value, Option<File>);

/// What keeps a worker from the rest of the host.
#[derive(Debug)]
pub(super) enum Confinement {
    Account(Account),
    /// A sandbox that can write only to the directory `files`.
    Sandbox {
        bubblewrap: BubblewrapSettings,
        files: PathBuf,
        project: String,
    },
}

/// The workers of one account or sandbox. Each concurrent job gets its own worker. At most one idle worker is kept for the next job.
#[derive(Debug)]
pub(super) struct Workers {
    pub(super) confinement: Confinement,
    idle: Mutex<Option<Worker>>,
}

impl Workers {
    pub(super) fn new(confinement: Confinement) -> Self {
        Self { confinement, idle: Mutex::default() }
    }

    /// Runs a job and blocks until it is done. A runner has the same Unix account as the worker, so it could suspend the worker
    /// with a signal. `timeout` limits the wait in that case.
    pub(super) fn call(&self, job: &str, arguments: Value, timeout: Duration) -> Result<Outcome, Error> {
        let to_error = |error| {
            let whose = match &self.confinement {
                Confinement::Account(account) => format!("account {}", account.name()),
                Confinement::Sandbox { .. } => "the sandbox".into(),
            };
            Error::Failed(format!("the files of {whose} cannot be reached: {error}"))
        };
        let mut idle = self.idle.lock().take();
        // Discard the idle worker if its process has ended.
        idle.take_if(|worker| !matches!(worker.process.try_wait(), Ok(None)));
        let mut worker = idle.map_or_else(|| Worker::start(&self.confinement), Ok).map_err(to_error)?;
        let outcome = worker.call(job, arguments, timeout).map_err(to_error)?;
        // If another job has left an idle worker meanwhile, that worker is dropped on return, after the lock is released.
        let _replaced_worker = self.idle.lock().replace(worker);
        outcome.map_err(Error::Failed)
    }
}

#[derive(Debug)]
struct Worker {
    process: Child,
    socket: BufReader<Socket>,
}

impl Worker {
    fn start(confinement: &Confinement) -> io::Result<Self> {
        let (stream, worker_end) = UnixStream::pair()?;
        let mut command = match confinement {
            Confinement::Account(account) => crate::isolation::worker_command(account),
            Confinement::Sandbox { bubblewrap, files, project } => {
                bubblewrap.worker_command(files, project)?
            }
        };
        let process =
            command.stdin(OwnedFd::from(worker_end)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { process, socket: BufReader::new(Socket { stream, file: None }) })
    }

    /// The outer error means that communication with the worker has failed. The inner error is that of the job.
    fn call(
        &mut self,
        job: &str,
        arguments: Value,
        timeout: Duration,
    ) -> io::Result<Result<Outcome, String>> {
        let stream = &mut self.socket.get_mut().stream;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.write_all(&json_line(&(job, arguments))?)?;
        let mut answer = Vec::new();
        match (&mut self.socket).take(OUTCOME_BYTES_MAX).read_until(b'\n', &mut answer) {
            Ok(_) if answer.ends_with(b"\n") => {}
            Ok(_) => return Err(io::Error::other("the worker process has ended")),
            Err(_) => return Err(io::Error::other("the worker process does not answer")),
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

/// A socket that keeps the last file descriptor that arrived with the data.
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

fn json_line(value: &impl serde::Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

/// The entry point of `stratavore-agent session-files [UID]`.
pub fn main() -> ExitCode {
    ExitCode::from(u8::from(serve().is_err()))
}

fn serve() -> io::Result<()> {
    let uid = std::env::args()
        .nth(2)
        .map(|uid| uid.parse())
        .transpose()
        .map_err(|_| io::ErrorKind::InvalidInput)?;
    // A runner could create huge files to make this worker use a lot of memory. So the worker gives up the protection from the
    // OOM killer that it has inherited from the agent, and takes the OOM score of an ordinary runner.
    set_oom_score(rustix::process::getpid().as_raw_pid(), COMMAND_SCORE);
    uid.map_or(Ok(()), crate::machine::user::switch_user)?;
    // Some jobs carry the values of secrets, so that the worker can leave those values out when it saves a copy of a runner's
    // files. Other processes of the account must therefore not be able to read this process's memory.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    // A restarted agent repeats an unfinished job, and expects that no old worker is still running that job. So the worker exits
    // as soon as the agent's end of the socket closes, even in the middle of a job.
    std::thread::Builder::new().spawn(|| {
        while poll(&mut [PollFd::new(&io::stdin(), PollFlags::RDHUP)], None).is_err() {}
        std::process::exit(0)
    })?;
    for request in BufReader::new(&socket).split(b'\n') {
        let (job, arguments): (String, Value) = serde_json::from_slice(&request?)?;
        if std::env::current_dir().is_ok_and(|dir| dir.parent().is_some()) {
            crate::isolation::workspace_dir::link_entries();
        }
        // The module `owner` implements the jobs.
        let (outcome, file) = match owner::perform(&job, arguments) {
            Ok((value, file)) => (Ok(value), file),
            Err(error) => (Err(error.to_string()), None),
        };
        let (answer, files) = (json_line(&outcome)?, Vec::from_iter(file.as_ref().map(File::as_fd)));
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
