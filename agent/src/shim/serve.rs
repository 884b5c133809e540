//! The event loop of a running *shim*, the process that owns one runner's terminal and outlives the agent. It is one thread around one
//! `poll`, and allocates almost nothing while idle.
//!
//! A *viewer* is a client that is attached to the runner's terminal, and the *driver* is the one viewer that may type. The *stop
//! sequence* sends SIGINT, SIGTERM and SIGKILL in turn. The *fence* keeps the runner's processes together. It is a cgroup, called the
//! *leaf*, or a PID namespace whose pid 1 is our own *init* process. After the runner has ended, the shim stays until the agent
//! *dismisses* it.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::process::Signal;
use stratavore_proto::typed::Taken;
use stratavore_screen::Screen;

use super::deadline::{self, Deadline};
use super::ended::{ProcessExit, WaitResult};
use super::exit::ExitFile;
use super::fence::{Fence, Kind, descendants};
use super::footprint::release_code_pages;
use super::fork;
use super::listeners::Listeners;
use super::log::writer::LogWriter;
use super::log::{kind as log_kind, wall_ms};
use super::program::Program;
use super::queries::Queries;
use super::signals::next_signal;
use super::state::{Outcome, State};
use super::stop_sequence::{StopAction, StopSequence};
use super::viewer::Client;
use super::wire::{CHUNK_BYTES_MAX, Stream};
use crate::clock::boottime_ms;

/// The delay between a shim's start, or a viewer's departure, and the release of unneeded code pages. Short commands have ended by
/// then, and a viewer may come back immediately.
pub(super) const IDLE_CLEANUP_MS: u64 = 500;

/// After the shim is dismissed, lagging viewers get this long to read the remaining output. Slower ones get it from the log.
const LINGER_MS: u64 = 10_000;

/// A running shim.
pub(super) struct Shim {
    pub(super) program: Program,
    pub(super) fence: Fence,
    /// A terminal emulator that keeps a copy of the program's screen.
    pub(super) screen: Option<Screen>,
    /// Orders the answers to the program's terminal queries, such as the one for the cursor position.
    pub(super) queries: Queries,
    pub(super) log: LogWriter,
    pub(super) log_dir: PathBuf,
    pub(super) exit_file: ExitFile,
    pub(super) state: State,
    pub(super) stop_sequence: StopSequence,
    /// When the runner must be stopped if its host has no more contact with the cluster.
    pub(super) deadline: Deadline,
    pub(super) clients: Vec<Client>,
    /// The client id of the driver.
    pub(super) driver: Option<u64>,
    /// For each input id, how many bytes the program has been given, so that resent input is not typed twice.
    pub(super) taken: Taken,
    /// The id for the next client.
    pub(super) next_client: u64,
    command_ended: Option<ProcessExit>,
    /// Whether all of the runner's processes have exited.
    tree_gone: bool,
    /// Whether the runner has ended and its exit has been recorded.
    pub(super) finished: bool,
    pub(super) dismissed: bool,
    /// Whether the machine is shutting down.
    shutdown: bool,
    /// When a dismissed shim stops waiting for its viewers.
    pub(super) linger_until: u64,
    /// When the unneeded code pages are released, and the shim's fallback socket is created.
    pub(super) idle_cleanup_at: Option<u64>,
    buffer: Vec<u8>,
}

/// The arguments of [`Shim::new`].
pub(super) struct ShimParts {
    pub(super) program: Program,
    pub(super) fence: Fence,
    pub(super) screen: Option<Screen>,
    pub(super) queries: Queries,
    pub(super) log: LogWriter,
    pub(super) log_dir: PathBuf,
    pub(super) exit_file: ExitFile,
    pub(super) state: State,
    pub(super) kill_grace_ms: u64,
    pub(super) deadline: Deadline,
}

impl Shim {
    pub(super) fn new(parts: ShimParts) -> Self {
        let ShimParts {
            program,
            fence,
            screen,
            queries,
            log,
            log_dir,
            exit_file,
            state,
            kill_grace_ms,
            deadline,
        } = parts;
        Self {
            program,
            fence,
            screen,
            queries,
            log,
            log_dir,
            exit_file,
            state,
            stop_sequence: StopSequence::new(kill_grace_ms),
            deadline,
            clients: Vec::new(),
            driver: None,
            taken: Taken::default(),
            next_client: 1,
            command_ended: None,
            tree_gone: false,
            finished: false,
            dismissed: false,
            shutdown: false,
            linger_until: 0,
            idle_cleanup_at: Some(boottime_ms() + IDLE_CLEANUP_MS),
            buffer: vec![0; CHUNK_BYTES_MAX],
        }
    }

    /// Runs the loop until the shim may exit.
    ///
    /// # Errors
    /// Only when `poll` itself fails.
    pub(super) fn run(&mut self, signals: &OwnedFd, mut listeners: Listeners) -> io::Result<()> {
        // A command that ended before the first poll has left its SIGCHLD in `signals` already.
        while !self.is_over() {
            let ready = self.wait(signals, &listeners)?;
            for stream in &ready.outputs {
                self.read_output(*stream);
            }
            if ready.input {
                self.program.flush_input();
            }
            if ready.signals {
                self.handle_signals(signals);
            }
            if ready.init {
                self.read_init_report();
            }
            for (at, readable, writable) in ready.clients {
                self.serve_client(at, readable, writable);
            }
            if ready.accept {
                self.accept(&listeners);
            }
            if let Some(step) = self.stop_sequence.tick(boottime_ms()) {
                self.step(step);
            }
            if let Some(force) = self.deadline.due() {
                self.stop(force, deadline::REASON);
            }
            self.serve_viewers();
            self.drop_closed_clients();
            self.answer_queries();
            if self.idle_cleanup_at.is_some_and(|at| boottime_ms() >= at) {
                self.idle_cleanup_at = None;
                // The fallback socket, in case a logout deletes the first one.
                listeners.open_second();
                release_code_pages();
            }
        }
        self.flush_all();
        Ok(())
    }

    /// Whether the shim may exit: it was dismissed, and no viewer is still waiting for output. When the machine shuts down it does not
    /// wait to be dismissed; the agent finds the exit record after the next boot.
    fn is_over(&self) -> bool {
        let may_exit = self.dismissed || (self.shutdown && self.finished);
        may_exit
            && (boottime_ms() >= self.linger_until || !self.clients.iter().any(Client::has_unsent_output))
    }

    /// Begins the wait for viewers that are behind.
    pub(super) fn linger(&mut self) {
        self.linger_until = boottime_ms() + LINGER_MS;
    }

    /// Reads the program's output once and publishes it. Returns the number of bytes.
    fn read_output(&mut self, stream: Stream) -> usize {
        let mut buffer = std::mem::take(&mut self.buffer);
        let read = self.program.read(stream, &mut buffer);
        if read > 0 {
            self.publish(stream, &buffer[..read]);
        }
        self.buffer = buffer;
        read
    }

    /// Passes output to the viewers, the log and the emulated screen. The viewers come first, so that they wait for neither of the
    /// others.
    fn publish(&mut self, stream: Stream, data: &[u8]) {
        let offset = self.log.end();
        let has_screen = self.screen.is_some();
        for client in &mut self.clients {
            client.output(offset, stream, data, &self.log_dir, has_screen);
            client.flush();
        }
        self.log.output(if stream == Stream::Err { log_kind::ERR } else { log_kind::OUT }, data);
        if let Some(screen) = &mut self.screen {
            screen.feed(data);
            self.queries.push(screen.take_replies());
        }
    }

    fn handle_signals(&mut self, signals: &OwnedFd) {
        while let Some(number) = next_signal(signals) {
            if number == Signal::TERM.as_raw() {
                // The host is shutting down and signals every process: neither the command nor a user requested this end.
                self.shutdown = true;
                let force = false;
                self.stop(force, "host_shutdown");
            }
        }
        self.reap();
    }

    /// Reaps every child that has ended: the command, and any orphaned descendants.
    fn reap(&mut self) {
        loop {
            match fork::wait() {
                WaitResult::Ended(pid, ended) if pid == self.program.child_pid => {
                    // An init reports the command's exit itself. If there is no report, the init was killed, and the command with it.
                    self.read_init_report();
                    self.command_ended = self.command_ended.or(Some(ended));
                }
                WaitResult::Ended(..) => {}
                WaitResult::Nothing => break,
                WaitResult::NoChildren => {
                    self.tree_gone = true;
                    break;
                }
            }
        }
        self.after_reaping();
    }

    /// If the command has ended, finishes the runner, or begins to stop the processes that the command has left behind.
    fn after_reaping(&mut self) {
        if self.finished || self.command_ended.is_none() {
            return;
        }
        if self.tree_gone {
            self.finish(Vec::new());
        } else if let Some(step) = self.stop_sequence.sweep(boottime_ms()) {
            self.step(step);
        }
    }

    /// Reads the command's exit status from the init process, if there is one. The report is read only once.
    fn read_init_report(&mut self) {
        let Some(report) = &self.program.init_report else { return };
        let mut bytes = [0; 64];
        let read = rustix::io::read(report, &mut bytes).unwrap_or(0);
        self.program.init_report = None;
        self.command_ended = self.command_ended.or_else(|| ProcessExit::from_report(&bytes[..read]));
        self.after_reaping();
    }

    /// Starts or escalates the stop sequence.
    pub(super) fn stop(&mut self, force: bool, reason: &str) {
        if self.finished {
            return;
        }
        let step = self.stop_sequence.stop(boottime_ms(), force);
        self.state.stopping(reason);
        self.notify_watchers();
        if let Some(step) = step {
            self.step(step);
        }
    }

    /// Executes one step of the stop sequence.
    pub(super) fn step(&mut self, step: StopAction) {
        if let Some(leaf) = &self.fence.leaf {
            // Frozen processes see no signal but KILL (rule P11 in docs/protocol.md).
            leaf.thaw();
        }
        match step {
            StopAction::Interrupt => self.program.interrupt(),
            StopAction::Terminate => {
                let all = self.processes();
                descendants::signal_all(&all, Signal::TERM);
                if self.program.is_tty() {
                    // Interactive shells ignore TERM; their terminal going away is what ends them.
                    descendants::signal_all(&all, Signal::HUP);
                }
                // A suspended process would handle neither signal.
                descendants::signal_all(&all, Signal::CONT);
            }
            StopAction::Kill => {
                if let Some(leaf) = &self.fence.leaf {
                    leaf.kill();
                }
                if self.program.kind == Kind::PidNamespace {
                    descendants::signal_all(&[self.program.child_pid.as_raw_pid()], Signal::KILL);
                }
                descendants::signal_all(&self.processes(), Signal::KILL);
            }
            StopAction::GiveUp => self.finish(descendants::describe_living(&self.processes())),
        }
    }

    /// All current processes of the runner. An init is not signalled: it ends with its last process.
    fn processes(&self) -> Vec<i32> {
        let mut all = descendants::descendants(rustix::process::getpid().as_raw_pid());
        all.extend(self.fence.leaf.iter().flat_map(|leaf| leaf.processes()));
        all.sort_unstable();
        all.dedup();
        if self.program.kind == Kind::PidNamespace {
            all.retain(|pid| *pid != self.program.child_pid.as_raw_pid());
        }
        all
    }

    /// Ends the runner once its processes have exited, except for the unkillable `leftovers`: drains the last output, writes the exit
    /// record, and notifies the clients.
    fn finish(&mut self, leftovers: Vec<String>) {
        self.stop_sequence.done();
        self.deadline.disarm();
        self.program.close_slave();
        for stream in [Stream::Out, Stream::Err] {
            while self.read_output(stream) > 0 {}
        }
        self.log.end_of_output();
        self.finished = true;
        let outcome = Outcome {
            ended: self.command_ended,
            oom_killed: self.fence.oom_killed(
                self.command_ended.is_some_and(|ended| ended.was_killed()) && !self.state.was_stopped(),
            ),
            leftovers,
            dropped_bytes: self.log.dropped(),
        };
        self.state.ended(outcome, self.log.end(), wall_ms());
        // The file's disk block was allocated in advance, so only a device error can fail this. The record then exists only in memory.
        drop(self.exit_file.write(self.state.record()));
        self.notify_watchers();
        self.flush_all();
        self.fence.remove();
        // The sync comes after the notifications, to keep them fast. It still completes before this process can be dismissed.
        drop(self.exit_file.sync());
    }
}
