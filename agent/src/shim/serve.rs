//! The event loop of a shim. The loop has one thread and one `poll` call, and allocates almost nothing while idle. After its
//! runner has ended, the shim stays until the host agent *dismisses* it (tells it to exit).
//!
//! A *client* is a connection to the shim's socket. A client that is attached to the terminal is a *viewer*, and a client that
//! has subscribed to the runner's status is a *watcher*.
//!
//! The fence is either a cgroup, called the *leaf*, or a PID namespace. Pid 1 of such a namespace is the *init process*, which
//! the shim starts. The *stop sequence* sends SIGINT, SIGTERM and SIGKILL in turn.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::process::Signal;
use stratavore_proto::typed::AcceptedInput;
use stratavore_screen::Screen;
use stratavore_settings::clock::unix_ms;

use super::deadline::{self, Deadline};
use super::ended::{ProcessExit, WaitResult};
use super::exit::ExitFile;
use super::fence::{Fence, Kind, descendants};
use super::footprint::release_code_pages;
use super::fork;
use super::listeners::Listeners;
use super::log::kind as log_kind;
use super::log::writer::LogWriter;
use super::program::Program;
use super::queries::Queries;
use super::signals::next_signal;
use super::state::{Outcome, RunnerReport};
use super::stop_sequence::{StopAction, StopSequence};
use super::viewer::Client;
use super::wire::{CHUNK_BYTES_MAX, Stream};
use crate::machine::clock::boottime_ms;
use crate::machine::disk::Disk;

/// How long a shim waits, after it starts or a viewer leaves, before it releases the memory pages that hold its own code. The
/// delay avoids that work when the command is short, or when the viewer comes back immediately.
pub(super) const IDLE_CLEANUP_MS: u64 = 500;

/// After the shim is dismissed, lagging viewers get this long to read the remaining output. Slower viewers can get it from the
/// output log on disk.
const LINGER_MS: u64 = 10_000;

/// A running shim.
pub(super) struct Shim {
    /// The runner's command as a running process, with its terminal or pipes.
    pub(super) program: Program,
    pub(super) fence: Fence,
    /// A terminal emulator that keeps a copy of the program's screen.
    pub(super) screen: Option<Screen>,
    /// The program's queries to the terminal, such as "where is the cursor?". They must be answered in the order they were asked.
    pub(super) queries: Queries,
    /// Writes the program's output to disk.
    pub(super) log: LogWriter,
    pub(super) log_dir: PathBuf,
    /// The file that records how the runner ended, for the host agent to read.
    pub(super) exit_file: ExitFile,
    /// The runner's status, which is sent to the watchers.
    pub(super) state: RunnerReport,
    pub(super) stop_sequence: StopSequence,
    /// The processes that a pause has stopped with a signal, parents first.
    pub(super) suspended: Vec<i32>,
    /// The time at which the runner must be stopped if its host loses contact with the cluster.
    pub(super) deadline: Deadline,
    pub(super) clients: Vec<Client>,
    /// The client id of the one viewer that is allowed to type.
    pub(super) driver: Option<u64>,
    /// How many bytes of input have been accepted from each sender, so that resent input is not typed twice.
    pub(super) accepted_input: AcceptedInput,
    pub(super) next_client_id: u64,
    command_exit: Option<ProcessExit>,
    all_processes_exited: bool,
    /// Whether the runner has ended and its exit has been recorded.
    pub(super) has_runner_ended: bool,
    pub(super) dismissed: bool,
    is_host_shutting_down: bool,
    /// The time at which a dismissed shim stops waiting for its viewers.
    pub(super) linger_until: u64,
    /// The time at which the shim releases the memory pages that hold its code (see [`IDLE_CLEANUP_MS`]). At that time the shim
    /// also opens a fallback socket, in case its main socket is deleted.
    pub(super) idle_cleanup_at: Option<u64>,
    output_buffer: Vec<u8>,
    restarts_after_full_disk: bool,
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
    pub(super) state: RunnerReport,
    pub(super) kill_grace_ms: u64,
    pub(super) deadline: Deadline,
    pub(super) restarts_after_full_disk: bool,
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
            restarts_after_full_disk,
        } = parts;
        Self {
            restarts_after_full_disk,
            program,
            fence,
            screen,
            queries,
            log,
            log_dir,
            exit_file,
            state,
            stop_sequence: StopSequence::new(kill_grace_ms),
            suspended: Vec::new(),
            deadline,
            clients: Vec::new(),
            driver: None,
            accepted_input: AcceptedInput::default(),
            next_client_id: 1,
            command_exit: None,
            all_processes_exited: false,
            has_runner_ended: false,
            dismissed: false,
            is_host_shutting_down: false,
            linger_until: 0,
            idle_cleanup_at: Some(boottime_ms() + IDLE_CLEANUP_MS),
            output_buffer: vec![0; CHUNK_BYTES_MAX],
        }
    }

    /// Runs the loop until the shim can exit.
    ///
    /// # Errors
    /// Only when `poll` itself fails.
    pub(super) fn run(&mut self, signals: &OwnedFd, mut listeners: Listeners) -> io::Result<()> {
        // The command might have ended already. Its SIGCHLD then waits in the signalfd `signals`, so the first poll sees it.
        while !self.can_exit() {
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
            if ready.exit_report {
                // The init process has reported the command's exit status.
                self.read_init_report();
            }
            for (index, readable, writable) in ready.clients {
                self.serve_client(index, readable, writable);
            }
            if ready.new_client {
                self.accept(&listeners);
            }
            if let Some(step) = self.stop_sequence.tick(boottime_ms()) {
                self.run_stop_step(step);
            }
            self.enforce_deadline();
            self.serve_viewers();
            self.drop_closed_clients();
            self.answer_queries();
            if self.idle_cleanup_at.is_some_and(|at| boottime_ms() >= at) {
                self.idle_cleanup_at = None;
                // A user's logout might delete the directory of the shim's main socket, so listen on a fallback socket too.
                listeners.open_fallback();
                release_code_pages();
            }
        }
        self.flush_all();
        Ok(())
    }

    /// Whether the shim was dismissed, and its viewers have received all output or have run out of time. During a shutdown of the
    /// machine, the shim does not wait to be dismissed, because the host agent reads the exit file after the next boot.
    fn can_exit(&self) -> bool {
        let is_done = self.dismissed || (self.is_host_shutting_down && self.has_runner_ended);
        is_done && (boottime_ms() >= self.linger_until || !self.clients.iter().any(Client::has_unsent_output))
    }

    /// Starts the period of [`LINGER_MS`] in which lagging viewers can read the remaining output.
    pub(super) fn start_lingering(&mut self) {
        self.linger_until = boottime_ms() + LINGER_MS;
    }

    /// Reads the program's output once and publishes it. Returns the number of bytes.
    fn read_output(&mut self, stream: Stream) -> usize {
        let mut buffer = std::mem::take(&mut self.output_buffer);
        let read = self.program.read(stream, &mut buffer);
        if read > 0 {
            self.publish(stream, &buffer[..read]);
        }
        self.output_buffer = buffer;
        read
    }

    /// Passes output to the viewers, the log and the emulated screen. The viewers come first, so that the log and the screen do
    /// not delay them.
    fn publish(&mut self, stream: Stream, data: &[u8]) {
        let offset = self.log.end_offset();
        let has_screen = self.screen.is_some();
        for client in &mut self.clients {
            client.push_output(offset, stream, data, &self.log_dir, has_screen);
            client.flush();
        }
        self.log.record_output(if stream == Stream::Err { log_kind::ERR } else { log_kind::OUT }, data);
        if let Some(screen) = &mut self.screen {
            screen.feed(data);
            self.queries.push(screen.take_replies());
        }
    }

    fn handle_signals(&mut self, signals: &OwnedFd) {
        while let Some(number) = next_signal(signals) {
            if number == Signal::TERM.as_raw() {
                // SIGTERM means that the host is shutting down, since a shutdown sends it to every process.
                self.is_host_shutting_down = true;
                let force = false;
                self.stop(force, "host_shutdown");
            }
        }
        self.reap();
    }

    /// Reaps every child that has ended: the command, and any orphaned descendants.
    fn reap(&mut self) {
        loop {
            match fork::try_reap_child() {
                WaitResult::Ended(pid, exit) if pid == self.program.child_pid => {
                    // Without a PID namespace, this child is the command. With one, it is the init process, which reports the
                    // command's exit status. An init process that was killed together with the command sends no report, so the
                    // init process's own exit status is used.
                    self.read_init_report();
                    self.command_exit = self.command_exit.or(Some(exit));
                }
                WaitResult::Ended(..) => {}
                WaitResult::NoneExited => break,
                WaitResult::NoChildren => {
                    self.all_processes_exited = true;
                    break;
                }
            }
        }
        self.after_reaping();
    }

    /// Does nothing until the command has ended. Then it finishes the runner if no process is left, and otherwise begins to stop
    /// the remaining processes.
    fn after_reaping(&mut self) {
        if self.has_runner_ended || self.command_exit.is_none() {
            return;
        }
        if self.all_processes_exited {
            self.finish(Vec::new());
        } else if let Some(step) = self.stop_sequence.stop_leftover_processes(boottime_ms()) {
            self.run_stop_step(step);
        }
    }

    /// Reads the init process's report of the command's exit status. Does nothing if there is no init process, or on later calls.
    fn read_init_report(&mut self) {
        let Some(report) = &self.program.init_report else { return };
        let mut bytes = [0; 64];
        let read = rustix::io::read(report, &mut bytes).unwrap_or(0);
        self.program.init_report = None;
        self.command_exit = self.command_exit.or_else(|| ProcessExit::decode(&bytes[..read]));
        self.after_reaping();
    }

    /// Starts or escalates the stop sequence. With `force`, it goes straight to SIGKILL.
    pub(super) fn stop(&mut self, force: bool, reason: &str) {
        if self.has_runner_ended {
            return;
        }
        // A runner that is frozen at its deadline must not run again, not even to react to a signal (rule P31).
        let (force, reason) =
            if self.deadline.is_frozen() { (true, deadline::REASON) } else { (force, reason) };
        let step = self.stop_sequence.stop(boottime_ms(), force);
        self.state.mark_stopping(reason);
        self.notify_watchers();
        if let Some(step) = step {
            self.run_stop_step(step);
        }
    }

    /// Executes one step of the stop sequence.
    pub(super) fn run_stop_step(&mut self, step: StopAction) {
        // The processes of a paused runner react only to SIGKILL (rule P11 in docs/internals/protocol.md).
        self.continue_processes();
        match step {
            StopAction::Interrupt => self.program.interrupt(),
            StopAction::Terminate => {
                let all = self.processes();
                descendants::signal_all(&all, Signal::TERM);
                if self.program.is_tty() {
                    // Interactive shells ignore SIGTERM, but exit on SIGHUP.
                    descendants::signal_all(&all, Signal::HUP);
                }
                // A suspended process handles these signals only after it is continued.
                descendants::signal_all(&all, Signal::CONT);
            }
            StopAction::Kill => {
                if let Some(leaf) = &self.fence.leaf {
                    leaf.kill();
                }
                if self.program.fence_kind == Kind::PidNamespace {
                    descendants::signal_all(&[self.program.child_pid.as_raw_pid()], Signal::KILL);
                }
                descendants::signal_all(&self.processes(), Signal::KILL);
            }
            StopAction::GiveUp => self.finish(descendants::describe_living(&self.processes())),
        }
    }

    /// The pids of the runner's current processes. The init process is left out, because it exits by itself once the others have
    /// exited.
    fn processes(&self) -> Vec<i32> {
        let mut all = descendants::descendants(rustix::process::getpid().as_raw_pid());
        all.extend(self.fence.leaf.iter().flat_map(|leaf| leaf.process_ids()));
        all.sort_unstable();
        all.dedup();
        if self.program.fence_kind == Kind::PidNamespace {
            all.retain(|pid| *pid != self.program.child_pid.as_raw_pid());
        }
        all
    }

    /// Ends the runner: drains the last output, writes the exit file, and notifies the clients. All of the runner's processes
    /// must have exited, except those that could not be killed, which `leftovers` describes.
    fn finish(&mut self, leftovers: Vec<String>) {
        self.stop_sequence.mark_done();
        self.deadline.disarm();
        // Close the shim's handle to the terminal's slave side, so that the reads below reach end of file after the last output.
        self.program.close_slave();
        for stream in [Stream::Out, Stream::Err] {
            while self.read_output(stream) > 0 {}
        }
        self.log.record_end();
        self.has_runner_ended = true;
        // A SIGKILL that no stop request explains is a sign of the kernel's OOM killer.
        let got_unexpected_sigkill =
            self.command_exit.is_some_and(|exit| exit.was_killed()) && !self.state.is_stop_requested();
        let outcome = Outcome {
            process_exit: self.command_exit,
            oom_killed: self.fence.oom_killed(got_unexpected_sigkill),
            leftovers,
            dropped_bytes: self.log.dropped_bytes(),
            is_disk_full: self.restarts_after_full_disk && Disk::new(&self.log_dir).is_nearly_full(),
        };
        self.state.mark_ended(outcome, self.log.end_offset(), unix_ms());
        // The file's disk block was allocated in advance, so this write fails only on a device error. The exit is then recorded
        // only in memory.
        drop(self.exit_file.write(self.state.record()));
        self.notify_watchers();
        self.flush_all();
        self.fence.remove();
        // Sync last, so that the notifications do not wait for the disk. The shim cannot exit before the file is durable,
        // because the loop handles a dismissal only after this function returns.
        drop(self.exit_file.sync());
    }
}
