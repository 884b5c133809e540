//! The loop of a running shim: one thread, one `poll`, no allocation worth naming while nothing happens.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::process::Signal;
use stratavore_proto::typed::Taken;
use stratavore_screen::Screen;

use super::deadline::{self, Deadline};
use super::ended::{Ended, Waited};
use super::exit::Reserved;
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

/// How long after starting, or losing a viewer, a shim releases the code pages it needed for that: short commands have ended by then,
/// and a viewer may come back immediately.
pub(super) const SETTLE_MS: u64 = 500;

/// After the reaping, lagging viewers get this long to read the rest; the log has it for those that do not.
const LINGER_MS: u64 = 10_000;

/// A running shim.
pub(super) struct Shim {
    pub(super) program: Program,
    pub(super) fence: Fence,
    pub(super) screen: Option<Screen>,
    pub(super) queries: Queries,
    pub(super) log: LogWriter,
    pub(super) log_dir: PathBuf,
    pub(super) reserved: Reserved,
    pub(super) state: State,
    pub(super) stop_sequence: StopSequence,
    pub(super) deadline: Deadline,
    pub(super) clients: Vec<Client>,
    pub(super) driver: Option<u64>,
    /// How much of the counted inputs the program has been given.
    pub(super) taken: Taken,
    pub(super) next_client: u64,
    command_ended: Option<Ended>,
    tree_gone: bool,
    pub(super) finished: bool,
    pub(super) reaped: bool,
    /// The machine goes down.
    shutdown: bool,
    /// When a reaped shim stops waiting for its viewers.
    pub(super) linger_until: u64,
    /// When unneeded code pages are released, and the second listener is created.
    pub(super) settle_at: Option<u64>,
    buffer: Vec<u8>,
}

/// What a shim is made of.
pub(super) struct ShimParts {
    pub(super) program: Program,
    pub(super) fence: Fence,
    pub(super) screen: Option<Screen>,
    pub(super) queries: Queries,
    pub(super) log: LogWriter,
    pub(super) log_dir: PathBuf,
    pub(super) reserved: Reserved,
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
            reserved,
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
            reserved,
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
            reaped: false,
            shutdown: false,
            linger_until: 0,
            settle_at: Some(boottime_ms() + SETTLE_MS),
            buffer: vec![0; CHUNK_BYTES_MAX],
        }
    }

    /// Serves until the exit has been acknowledged.
    ///
    /// # Errors
    /// Only when `poll` itself fails.
    pub(super) fn run(&mut self, signals: &OwnedFd, mut listeners: Listeners) -> io::Result<()> {
        // A command that ended before the first poll has left its SIGCHLD in the descriptor already.
        while !self.is_over() {
            let ready = self.wait(signals, &listeners)?;
            for stream in &ready.outputs {
                self.pump(*stream);
            }
            if ready.input {
                self.program.flush_input();
            }
            if ready.signals {
                self.signals(signals);
            }
            if ready.init {
                self.init_report();
            }
            for (at, readable, writable) in ready.clients {
                self.client(at, readable, writable);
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
            if self.settle_at.is_some_and(|at| boottime_ms() >= at) {
                self.settle_at = None;
                listeners.open_second();
                release_code_pages();
            }
        }
        self.flush_all();
        Ok(())
    }

    /// Reaped, and no viewer is still waiting for the end of the output. During machine shutdown no agent reaps it: the next boot finds
    /// the record.
    fn is_over(&self) -> bool {
        let is_let_go = self.reaped || (self.shutdown && self.finished);
        is_let_go
            && (boottime_ms() >= self.linger_until || !self.clients.iter().any(Client::has_unsent_output))
    }

    /// Begins the wait for viewers that are behind.
    pub(super) fn linger(&mut self) {
        self.linger_until = boottime_ms() + LINGER_MS;
    }

    /// One read of the program's output, to the log, the screen and the viewers. Returns the bytes moved.
    fn pump(&mut self, stream: Stream) -> usize {
        let mut buffer = std::mem::take(&mut self.buffer);
        let read = self.program.read(stream, &mut buffer);
        if read > 0 {
            self.publish(stream, &buffer[..read]);
        }
        self.buffer = buffer;
        read
    }

    /// The viewers come first: they wait for neither the disk nor the screen.
    fn publish(&mut self, stream: Stream, data: &[u8]) {
        let offset = self.log.end();
        let snapshots = self.screen.is_some();
        for client in &mut self.clients {
            client.output(offset, stream, data, &self.log_dir, snapshots);
            client.flush();
        }
        self.log.output(if stream == Stream::Err { log_kind::ERR } else { log_kind::OUT }, data);
        if let Some(screen) = &mut self.screen {
            screen.feed(data);
            self.queries.push(screen.take_replies());
        }
    }

    fn signals(&mut self, signals: &OwnedFd) {
        while let Some(number) = next_signal(signals) {
            if number == Signal::TERM.as_raw() {
                // The host is shutting down and signals every process: neither the command nor a user requested this end.
                self.shutdown = true;
                self.stop(false, "host_shutdown");
            }
        }
        self.reap();
    }

    /// Reaps every child that has ended: the command, and any orphaned descendants.
    fn reap(&mut self) {
        loop {
            match fork::wait() {
                Waited::Ended(pid, ended) if pid == self.program.waited => {
                    // An init reports the command's end itself; without a report it was killed, and all with it.
                    self.init_report();
                    self.command_ended = self.command_ended.or(Some(ended));
                }
                Waited::Ended(..) => {}
                Waited::Nothing => break,
                Waited::NoChildren => {
                    self.tree_gone = true;
                    break;
                }
            }
        }
        self.after_reaping();
    }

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

    fn init_report(&mut self) {
        let Some(report) = &self.program.init_report else { return };
        let mut bytes = [0; 64];
        let read = rustix::io::read(report, &mut bytes).unwrap_or(0);
        self.program.init_report = None;
        self.command_ended = self.command_ended.or_else(|| Ended::from_report(&bytes[..read]));
        self.after_reaping();
    }

    /// Starts or escalates the stop sequence.
    pub(super) fn stop(&mut self, force: bool, reason: &str) {
        if self.finished {
            return;
        }
        let step = self.stop_sequence.stop(boottime_ms(), force);
        self.state.stopping(reason);
        self.tell_watchers();
        if let Some(step) = step {
            self.step(step);
        }
    }

    pub(super) fn step(&mut self, step: StopAction) {
        if let Some(leaf) = &self.fence.leaf {
            // Frozen processes see no signal but KILL (P11).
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
                // A stopped process would see neither.
                descendants::signal_all(&all, Signal::CONT);
            }
            StopAction::Kill => {
                if let Some(leaf) = &self.fence.leaf {
                    leaf.kill();
                }
                if self.program.kind == Kind::PidNamespace {
                    descendants::signal_all(&[self.program.waited.as_raw_pid()], Signal::KILL);
                }
                descendants::signal_all(&self.processes(), Signal::KILL);
            }
            StopAction::GiveUp => self.finish(descendants::named(&self.processes())),
        }
    }

    /// All current processes of the runner. An init is not signalled: it ends with its last process.
    fn processes(&self) -> Vec<i32> {
        let mut all = descendants::descendants(rustix::process::getpid().as_raw_pid());
        all.extend(self.fence.leaf.iter().flat_map(|leaf| leaf.processes()));
        all.sort_unstable();
        all.dedup();
        if self.program.kind == Kind::PidNamespace {
            all.retain(|pid| *pid != self.program.waited.as_raw_pid());
        }
        all
    }

    /// The tree has exited, or the rest cannot be killed: drains the last output, writes the record, and sends the exit to the viewers.
    fn finish(&mut self, leftovers: Vec<String>) {
        self.stop_sequence.done();
        self.deadline.disarm();
        self.program.release();
        for stream in [Stream::Out, Stream::Err] {
            while self.pump(stream) > 0 {}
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
        // The block is reserved: only the device itself can still fail here, and then the record exists only in memory.
        drop(self.reserved.write(self.state.record()));
        self.tell_watchers();
        self.flush_all();
        self.fence.remove();
        // Those who were notified make it durable, too; the block is on disk before this process can be dismissed.
        drop(self.reserved.sync());
    }
}
