//! The `poll` call in the event loop of a *shim*, the process that owns one runner's terminal: which descriptors it waits for, and for
//! how long.

use std::io;
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::listeners::Listeners;
use super::program::INPUT_MAX;
use super::serve::Shim;
use super::wire::Stream;
use crate::clock::boottime_ms;

/// Which of the polled descriptors are ready. The results are copied out of the poll set, which borrows the shim.
#[derive(Default)]
pub(super) struct Ready {
    pub(super) signals: bool,
    /// A new client is connecting.
    pub(super) accept: bool,
    /// The init process of the runner's PID namespace has reported the command's exit.
    pub(super) init: bool,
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
        if !self.finished {
            for (stream, fd) in self.program.outputs() {
                streams.push((fds.len(), stream));
                fds.push(PollFd::from_borrowed_fd(fd, PollFlags::IN));
            }
        }
        let input_index = self.program.wants_to_write().map(|fd| {
            fds.push(PollFd::from_borrowed_fd(fd, PollFlags::OUT));
            fds.len() - 1
        });
        let first_client = fds.len();
        for client in &self.clients {
            // Backpressure: while the program does not read its input, the shim does not read from the client that types (the driver).
            let throttled = self.driver == Some(client.id) && self.program.pending_input() > INPUT_MAX;
            let mut events = if throttled { PollFlags::empty() } else { PollFlags::IN };
            events.set(PollFlags::OUT, client.wants_to_write());
            fds.push(PollFd::from_borrowed_fd(client.fd(), events));
        }
        let timeout = self.timeout();
        match poll(&mut fds, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let is_ready = |at: usize| !fds[at].revents().is_empty();
        let mut ready = Ready { signals: is_ready(0), accept: is_ready(1), ..Default::default() };
        ready.init = self.program.init_report.is_some() && is_ready(2);
        ready.outputs.extend(streams.iter().filter(|(at, _)| is_ready(*at)).map(|(_, stream)| *stream));
        ready.input = input_index.is_some_and(is_ready);
        for (at, fd) in fds[first_client..].iter().enumerate() {
            let events = fd.revents();
            let readable = events.intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR);
            if !events.is_empty() {
                ready.clients.push((at, readable, events.contains(PollFlags::OUT)));
            }
        }
        Ok(ready)
    }

    /// How long `poll` may wait.
    fn timeout(&self) -> Option<Timespec> {
        // A shim that the agent has dismissed waits only a limited time for clients to read the remaining output.
        let linger = self.dismissed.then_some(self.linger_until);
        // The times, in ms since boot, at which the event loop has something to do.
        let wakes = [
            self.stop_sequence.deadline().or(linger),
            self.deadline.wake_ms(),
            self.idle_cleanup_at,
            self.queries.wake_ms(),
        ];
        let wake = wakes.into_iter().flatten().min();
        wake.map(|at| timespec(at.saturating_sub(boottime_ms())))
    }
}

fn timespec(ms: u64) -> Timespec {
    // Add 1 ms, since a rounded-down timeout would wake before the deadline and spin.
    let ms = ms.saturating_add(1);
    Timespec {
        tv_sec: i64::try_from(ms / 1000).unwrap_or(i64::MAX),
        tv_nsec: i64::try_from(ms % 1000 * 1_000_000).unwrap_or(0),
    }
}
