//! One command of a preview, with its output.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, PipeReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};

const LINES_KEPT: usize = 30;
const LINE_BYTES_MAX: u64 = 4096;
/// How long to wait for the rest of the output. A child can keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(300);

type Tail = Arc<Mutex<VecDeque<String>>>;

pub(super) struct Process {
    child: Child,
    /// Several development servers exit at the end of their input.
    _input: Option<ChildStdin>,
    /// The last lines, and a channel that closes at the end of the output.
    labelled: Option<(Tail, mpsc::Receiver<()>)>,
}

impl Process {
    /// With a `label`, each line of the output begins with it.
    pub(super) fn spawn(mut command: Command, label: Option<&str>) -> io::Result<Self> {
        let mut labelled = None;
        if let Some(label) = label.map(String::from) {
            let (reader, writer) = io::pipe()?;
            command.stdout(writer.try_clone()?).stderr(writer);
            let tail = Tail::default();
            let (open, closed) = mpsc::channel();
            labelled = Some((tail.clone(), closed));
            std::thread::Builder::new().spawn(move || {
                copy_lines(reader, &label, &tail);
                drop(open);
            })?;
        }
        let mut child = command.process_group(0).spawn()?;
        Ok(Self { _input: child.stdin.take(), child, labelled })
    }

    /// A shell command whose input stays open.
    pub(super) fn server(script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]).stdin(Stdio::piped());
        command
    }

    /// A shell script that stops at its first failure, and has no input.
    pub(super) fn step(script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-ec", script]).stdin(Stdio::null());
        command
    }

    pub(super) fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    /// Also ends what the command has started.
    pub(super) fn kill(&mut self) {
        kill_process_group(Pid::from_child(&self.child), Signal::KILL).ok();
        self.child.wait().ok();
    }

    /// The last lines of a labelled output, with their label.
    pub(super) fn last_lines(&self) -> String {
        let Some((tail, closed)) = &self.labelled else { return String::new() };
        closed.recv_timeout(DRAIN_TIMEOUT).ok();
        tail.lock().iter().map(String::as_str).collect()
    }
}

fn copy_lines(output: PipeReader, label: &str, tail: &Tail) {
    let mut reader = BufReader::new(output);
    let mut bytes = Vec::new();
    while reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes).is_ok_and(|count| count > 0) {
        let line = format!("{label} | {}\n", String::from_utf8_lossy(&bytes).trim_end());
        bytes.clear();
        io::stdout().write_all(line.as_bytes()).ok();
        let mut tail = tail.lock();
        tail.push_back(line);
        if tail.len() > LINES_KEPT {
            tail.pop_front();
        }
    }
}
