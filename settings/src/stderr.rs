//! Writes log lines to standard error through a queue and a thread. A stalled reader, like a full pipe or a terminal held with Ctrl-S,
//! causes dropped lines but never blocks the code that logs.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// Maximum bytes queued for the reader: about what a node logs in an hour of failures.
const WAITING_BYTES_MAX: usize = 1024 * 1024;

/// How long process exit waits for the last lines to be written.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long logging an error waits for the line to be written: the failure that it reports may end the process immediately.
const ERROR_TIMEOUT: Duration = Duration::from_millis(200);

/// One entry of the queue.
#[derive(Debug, PartialEq, Eq)]
enum Piece {
    Line(Vec<u8>),
    /// This many lines were dropped here for lack of space.
    Dropped(u64),
}

#[derive(Debug)]
struct QueueState {
    pieces: VecDeque<Piece>,
    bytes: usize,
    /// A piece has been taken and is not written yet.
    is_writing: bool,
    has_writer: bool,
    /// The last error was not written in time, and nothing has been written since.
    is_stuck: bool,
}

impl QueueState {
    fn add(&mut self, line: &[u8]) {
        self.bytes += line.len();
        self.pieces.push_back(Piece::Line(line.to_vec()));
    }
}

/// Lines queued for one writer.
#[derive(Debug)]
pub(crate) struct Queue {
    waiting: Mutex<QueueState>,
    changed: Condvar,
}

impl Queue {
    /// An empty queue without a writer.
    pub(crate) const fn new() -> Self {
        let waiting = QueueState {
            pieces: VecDeque::new(),
            bytes: 0,
            is_writing: false,
            has_writer: false,
            is_stuck: false,
        };
        Self { waiting: Mutex::new(waiting), changed: Condvar::new() }
    }

    /// Starts the thread that writes to `out`, unless it is already running. That thread calls `notice` with the number of
    /// dropped lines.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub(crate) fn start(
        &'static self,
        mut out: impl Write + Send + 'static,
        notice: impl Fn(u64) + Send + 'static,
    ) -> io::Result<()> {
        if std::mem::replace(&mut self.waiting().has_writer, true) {
            return Ok(());
        }
        let write = move || {
            loop {
                match self.next() {
                    // There is nowhere to report that standard error is closed.
                    Piece::Line(line) => drop(out.write_all(&line)),
                    Piece::Dropped(lines) => notice(lines),
                }
                self.mark_written();
            }
        };
        thread::Builder::new().name("log".to_owned()).spawn(write).map(drop)
    }

    fn waiting(&self) -> MutexGuard<'_, QueueState> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a line, or counts it as dropped when the queue is full.
    pub(crate) fn push(&self, line: &[u8]) {
        let mut waiting = self.waiting();
        if waiting.bytes + line.len() <= WAITING_BYTES_MAX {
            waiting.add(line);
        } else if let Some(Piece::Dropped(lines)) = waiting.pieces.back_mut() {
            *lines += 1;
        } else {
            waiting.pieces.push_back(Piece::Dropped(1));
        }
        self.changed.notify_all();
    }

    fn next(&self) -> Piece {
        let mut waiting = self.waiting();
        loop {
            if let Some(piece) = waiting.pieces.pop_front() {
                if let Piece::Line(line) = &piece {
                    waiting.bytes -= line.len();
                }
                waiting.is_writing = true;
                return piece;
            }
            waiting = self.changed.wait(waiting).unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn mark_written(&self) {
        let mut waiting = self.waiting();
        (waiting.is_writing, waiting.is_stuck) = (false, false);
        self.changed.notify_all();
    }

    /// Waits briefly for the queue to drain. After a timeout, later calls do not wait until the reader makes progress.
    fn wait_for_error_line(&self) {
        let is_stuck = self.waiting().is_stuck;
        if !is_stuck && !self.drain(ERROR_TIMEOUT) {
            self.waiting().is_stuck = true;
        }
    }

    /// Waits until everything is written. False when the reader did not take it in time.
    fn drain(&self, timeout: Duration) -> bool {
        let busy = |waiting: &mut QueueState| waiting.is_writing || !waiting.pieces.is_empty();
        let waited = self.changed.wait_timeout_while(self.waiting(), timeout, busy);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }

    /// Adds the final message, however full the queue is, and waits briefly for it to drain.
    pub(crate) fn finish(&self, last: &[u8]) {
        if !last.is_empty() {
            self.waiting().add(last);
            self.changed.notify_all();
        }
        self.drain(EXIT_TIMEOUT);
    }
}

/// One line of the log: `tracing` creates a writer for each and fills it with one call.
pub(crate) struct LineWriter {
    pub(crate) queue: &'static Queue,
    pub(crate) is_error: bool,
}

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queue.push(line);
        if self.is_error {
            self.queue.wait_for_error_line();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    const MOMENT: Duration = Duration::from_millis(10);

    fn queue() -> &'static Queue {
        Box::leak(Box::new(Queue::new()))
    }

    /// Makes the queue write to a new pipe, and returns the read end.
    fn piped(queue: &'static Queue) -> BufReader<io::PipeReader> {
        let (reader, out) = io::pipe().unwrap();
        let notices = out.try_clone().unwrap();
        queue.start(out, move |lines| writeln!(&notices, "missing {lines}").unwrap()).unwrap();
        BufReader::new(reader)
    }

    #[test]
    fn a_stalled_reader_loses_lines_and_gets_their_count() {
        let queue = queue();
        let reader = piped(queue);
        let pushed = 40_000;
        for n in 0..pushed {
            queue.push(format!("line {n} {:60}\n", "").as_bytes());
        }
        assert!(!queue.drain(MOMENT), "the queue cannot drain, because the pipe is full");
        // When the reader resumes, it gets the queued lines, and a count in place of the dropped ones.
        let mut lines = reader.lines().map(Result::unwrap);
        let (mut next, mut notice_count) = (0, 0);
        while next < pushed {
            let line = lines.next().unwrap();
            if let Some(missing) = line.strip_prefix("missing ") {
                next += missing.parse::<u32>().unwrap();
                notice_count += 1;
            } else {
                assert!(line.starts_with(&format!("line {next} ")), "expected line {next}, got {line:?}");
                next += 1;
            }
        }
        assert!(next == pushed && notice_count > 0);
        queue.push(b"later\n");
        assert_eq!(lines.next().unwrap(), "later");
    }

    #[test]
    fn an_error_is_written_before_the_logging_call_returns() {
        let queue = queue();
        let reader = piped(queue);
        LineWriter { queue, is_error: true }.write_all(b"fatal\n").unwrap();
        assert_eq!(reader.lines().next().unwrap().unwrap(), "fatal");
        assert!(queue.drain(ERROR_TIMEOUT) && !queue.waiting().is_stuck);
    }

    #[test]
    fn the_final_message_follows_the_logged_lines() {
        let queue = queue();
        queue.push(b"one\n");
        let reader = piped(queue);
        queue.finish(b"error: two\n");
        let lines: Vec<_> = reader.lines().take(2).map(Result::unwrap).collect();
        assert_eq!(lines, ["one", "error: two"]);
    }
}
