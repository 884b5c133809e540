//! The `poll` call in a shim's event loop: which descriptors it waits for, and for how long.
//!
//! The shim's *clients* are the processes that connect to the shim's sockets.

use std::io;
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::listeners::Listeners;
use super::program::INPUT_MAX;
use super::serve::Shim;
use super::wire::Stream;
use crate::machine::clock::boottime_ms;

/// Which of the polled descriptors are ready. The results are copied out of the poll set, which borrows the shim.
#[derive(Default)]
pub(super) struct Ready {
    pub(super) signals: bool,
    /// A new client is connecting.
    pub(super) new_client: bool,
    /// The init process of the runner's PID namespace has reported the program's exit.
    pub(super) exit_report: bool,
    /// The program's output streams that can be read.
    pub(super) outputs: Vec<Stream>,
    /// The program can take more input.
    pub(super) input: bool,
    /// For each ready client: its index, whether it is readable, and whether it is writable.
    pub(super) clients: Vec<(usize, bool, bool)>,
}

impl Shim {
    /// Waits for something to do.
    ///
    /// # Errors
    /// Only when `poll` itself fails.
    pub(super) fn wait(&self, signals: &OwnedFd, listeners: &Listeners) -> io::Result<Ready> {
        let mut fds = vec![PollFd::new(signals, PollFlags::IN), PollFd::new(listeners, PollFlags::IN)];
        let mut streams = Vec::with_capacity(2);
        if let Some(report) = &self.program.init_report {
            fds.push(PollFd::new(report, PollFlags::IN));
        }
        if !self.has_runner_ended {
            for (stream, fd) in self.program.outputs() {
                streams.push((fds.len(), stream));
                fds.push(PollFd::from_borrowed_fd(fd, PollFlags::IN));
            }
        }
        let input_index = self.program.fd_to_write().map(|fd| {
            fds.push(PollFd::from_borrowed_fd(fd, PollFlags::OUT));
            fds.len() - 1
        });
        let first_client = fds.len();
        for client in &self.clients {
            // Backpressure: while the program does not read its input, the shim does not read from the client that types (the
            // driver).
            let throttled = self.driver == Some(client.id) && self.program.pending_input_len() > INPUT_MAX;
            let mut events = if throttled { PollFlags::empty() } else { PollFlags::IN };
            events.set(PollFlags::OUT, client.wants_to_write());
            fds.push(PollFd::from_borrowed_fd(client.fd(), events));
        }
        let timeout = self.timeout();
        match poll(&mut fds, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let is_ready = |index: usize| !fds[index].revents().is_empty();
        let mut ready = Ready { signals: is_ready(0), new_client: is_ready(1), ..Default::default() };
        ready.exit_report = self.program.init_report.is_some() && is_ready(2);
        ready.outputs.extend(streams.iter().filter(|(index, _)| is_ready(*index)).map(|(_, stream)| *stream));
        ready.input = input_index.is_some_and(is_ready);
        for (index, fd) in fds[first_client..].iter().enumerate() {
            let events = fd.revents();
            let readable = events.intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR);
            if !events.is_empty() {
                ready.clients.push((index, readable, events.contains(PollFlags::OUT)));
            }
        }
        Ok(ready)
    }

    /// How long `poll` may wait.
    fn timeout(&self) -> Option<Timespec> {
        // After the runner has ended, the host agent *dismisses* the shim: it tells the shim to exit. The shim then waits only
        // a limited time for clients to read the remaining output.
        let linger_deadline = self.dismissed.then_some(self.linger_until);
        // The times, in ms since boot, at which the event loop has something to do.
        let wake_times = [
            // If the runner is being stopped, the next step of that. Otherwise, the end of the wait for clients.
            self.stop_sequence.deadline().or(linger_deadline),
            // A runner can have a deadline by which it must be dead, so that the cluster may start it elsewhere. The host agent
            // keeps extending that deadline while it has contact with the cluster. This is the next step in enforcing it.
            self.deadline.wake_ms(),
            // The shim releases memory that it no longer needs.
            self.idle_cleanup_at,
            // The shim stops waiting for a client's terminal to answer a query from the program, such as "where is the cursor?".
            self.queries.next_timeout_ms(),
        ];
        let earliest = wake_times.into_iter().flatten().min();
        earliest.map(|at| padded_timespec(at.saturating_sub(boottime_ms())))
    }
}

fn padded_timespec(ms: u64) -> Timespec {
    // Add 1 ms, since a rounded-down timeout would wake before the deadline and spin.
    let ms = ms.saturating_add(1);
    Timespec {
        tv_sec: i64::try_from(ms / 1000).unwrap_or(i64::MAX),
        tv_nsec: i64::try_from(ms % 1000 * 1_000_000).unwrap_or(0),
    }
}
