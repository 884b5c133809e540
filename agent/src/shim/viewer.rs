//! One connection to the socket of a *shim*, the process that owns one runner's terminal. A connection that is attached to the terminal
//! is a *viewer*.
//!
//! A viewer never stalls the program, because its queue is bounded. One that falls behind continues from a *snapshot*, a redraw of the
//! whole screen. If the runner has pipes instead of a terminal, or the viewer is *raw* (it wants every byte), it continues from the
//! output log instead.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::log::reader::LogReader;
use super::wire::{self, FRAME_BYTES_MAX, Stream, kind};

/// Bytes queued for one connection before it counts as behind.
pub(super) const QUEUE_MAX: usize = 256 * 1024;

/// A viewer that is catching up from the log gets more when its queue is below this size.
const REFILL_BELOW: usize = 128 * 1024;

/// The size of one read from a connection.
const READ_BYTES: usize = 16 * 1024;

/// One connection.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) id: u64,
    stream: UnixStream,
    inbox: Vec<u8>,
    outbox: VecDeque<Vec<u8>>,
    /// Bytes of the first queued frame that are sent already.
    sent: usize,
    queued: usize,
    /// The queued bytes up to the end of the last snapshot. They do not count towards [`QUEUE_MAX`], since a snapshot may be larger
    /// than that.
    snapshot_backlog: usize,
    /// Whether the protocol version has been agreed.
    pub(super) greeted: bool,
    /// Whether the client has subscribed to the runner's status.
    pub(super) watching: bool,
    pub(super) viewer: Option<Viewer>,
    pub(super) input: Option<CountedInput>,
    /// Whether the client relays the program's terminal queries to a real terminal.
    pub(super) answers_queries: bool,
    /// Whether the next snapshot must include the scrollback.
    pub(super) wants_scrollback: bool,
    pub(super) dead: bool,
}

/// The id under which the shim counts a viewer's input. The viewer keeps what it typed until the count shows that the program got it.
#[derive(Debug)]
pub(super) struct CountedInput {
    pub(super) id: String,
    /// Whether the count must be sent to the viewer again.
    pub(super) count_changed: bool,
}

/// The state of a connection that is attached.
#[derive(Debug)]
pub(super) struct Viewer {
    pub(super) name: String,
    /// Whether the viewer wants every byte, and so never gets a snapshot.
    pub(super) raw: bool,
    feed: Feed,
    exit_sent: bool,
}

/// Where a viewer's next bytes come from.
#[derive(Debug)]
enum Feed {
    Live,
    /// From the log, until it has caught up.
    Log(Box<LogReader>),
    /// From a snapshot, as soon as its queue is empty.
    Snapshot,
}

/// What a viewer with queue capacity needs now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ViewerNeed {
    Nothing,
    Snapshot,
    /// The viewer has all output so far, so the runner's exit may be sent once there is one.
    Exit,
}

impl Viewer {
    /// A viewer that wants the current state first.
    pub(super) const fn from_snapshot(name: String) -> Self {
        Self { name, raw: false, feed: Feed::Snapshot, exit_sent: false }
    }

    /// A viewer who wants bytes from an offset on; `raw` ones never accept a snapshot instead.
    pub(super) fn from_log(name: String, raw: bool, log: &Path, from: u64) -> Self {
        let feed = Feed::Log(Box::new(LogReader::new(log, from)));
        Self { name, raw, feed, exit_sent: false }
    }
}

impl Client {
    pub(super) const fn new(id: u64, stream: UnixStream) -> Self {
        Self {
            id,
            stream,
            inbox: Vec::new(),
            outbox: VecDeque::new(),
            sent: 0,
            queued: 0,
            snapshot_backlog: 0,
            greeted: false,
            watching: false,
            viewer: None,
            input: None,
            answers_queries: false,
            wants_scrollback: false,
            dead: false,
        }
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// Whether it needs to be written to: for queued frames, or for frames that will be queued once there is capacity.
    pub(super) fn wants_to_write(&self) -> bool {
        let behind = self.viewer.as_ref().is_some_and(|viewer| !matches!(viewer.feed, Feed::Live));
        behind || !self.outbox.is_empty()
    }

    /// Queues a frame that must arrive. A client that lets these pile up is disconnected. A viewer's limit is higher, so that output,
    /// a snapshot and offered frames alone never reach it.
    pub(super) fn push(&mut self, frame: Vec<u8>) {
        let limit = if self.viewer.is_some() { 4 * QUEUE_MAX + self.snapshot_backlog } else { 2 * QUEUE_MAX };
        if self.queued > limit {
            self.dead = true;
            return;
        }
        self.queued += frame.len();
        self.outbox.push_back(frame);
    }

    /// Queues a frame, unless the peer is far behind.
    pub(super) fn offer(&mut self, frame: Vec<u8>) {
        if self.queued <= 2 * QUEUE_MAX {
            self.push(frame);
        }
    }

    /// Queues new output, or switches a viewer whose queue is full to a snapshot or to the log. `snapshots` says whether the runner has
    /// a screen.
    pub(super) fn output(&mut self, offset: u64, stream: Stream, data: &[u8], log: &Path, snapshots: bool) {
        let Some(viewer) = &mut self.viewer else { return };
        if !matches!(viewer.feed, Feed::Live) {
            return;
        }
        if self.queued + data.len() <= QUEUE_MAX + self.snapshot_backlog {
            return self.push(wire::output_frame(offset, stream, data));
        }
        if snapshots && !viewer.raw {
            viewer.feed = Feed::Snapshot;
            self.drop_queue();
        } else {
            viewer.feed = Feed::Log(Box::new(LogReader::new(log, offset)));
        }
    }

    /// Makes a terminal's viewer start over from a snapshot (after a resize, for instance), after the queued frames.
    pub(super) fn refresh(&mut self) {
        if let Some(viewer) = self.viewer.as_mut().filter(|viewer| !viewer.raw) {
            viewer.feed = Feed::Snapshot;
        }
    }

    /// Forgets what is queued, except a frame that is half sent.
    fn drop_queue(&mut self) {
        self.outbox.truncate(usize::from(self.sent > 0));
        self.queued = self.outbox.front().map_or(0, |frame| frame.len() - self.sent);
        if let Some(input) = &mut self.input {
            input.count_changed = true;
        }
    }

    /// Queues more output from the log if the viewer is catching up, and returns what else it needs. `end` is the offset at which the
    /// log ends now.
    pub(super) fn refill(&mut self, end: u64, snapshots: bool) -> ViewerNeed {
        loop {
            let has_capacity = self.queued < REFILL_BELOW;
            let idle = self.outbox.is_empty();
            let Some(viewer) = &mut self.viewer else { return ViewerNeed::Nothing };
            match &mut viewer.feed {
                Feed::Live if viewer.exit_sent => return ViewerNeed::Nothing,
                Feed::Live => return ViewerNeed::Exit,
                Feed::Snapshot => return if idle { ViewerNeed::Snapshot } else { ViewerNeed::Nothing },
                Feed::Log(_) if !has_capacity => return ViewerNeed::Nothing,
                Feed::Log(reader) => match reader.read(wire::CHUNK_BYTES_MAX) {
                    // Bytes are missing: a screen can be redrawn in full, a raw stream continues after the gap.
                    Ok(_) if reader.missing() > 0 && snapshots && !viewer.raw => viewer.feed = Feed::Snapshot,
                    Ok(Some(piece)) => self.push(wire::output_frame(piece.offset, piece.stream, &piece.data)),
                    // Everything recorded has been sent; the output missing after it was lost to a full disk.
                    Ok(None) if reader.next_offset() < end && snapshots && !viewer.raw => {
                        viewer.feed = Feed::Snapshot
                    }
                    Ok(None) | Err(_) => viewer.feed = Feed::Live,
                },
            }
        }
    }

    /// Queues a snapshot; live output follows it.
    pub(super) fn snapshot(&mut self, frame: Vec<u8>) {
        if let Some(viewer) = &mut self.viewer {
            viewer.feed = Feed::Live;
        }
        self.push(frame);
        self.snapshot_backlog = self.queued;
    }

    /// Queues the runner's exit, after the last output.
    pub(super) fn exit(&mut self, frame: Vec<u8>) {
        if let Some(viewer) = &mut self.viewer {
            viewer.exit_sent = true;
        }
        self.push(frame);
    }

    /// Whether it is a viewer that has not been given everything up to the exit yet.
    pub(super) fn has_unsent_output(&self) -> bool {
        self.viewer.as_ref().is_some_and(|viewer| !viewer.exit_sent || !self.outbox.is_empty())
    }

    /// Writes as much as the peer accepts.
    pub(super) fn flush(&mut self) {
        while let Some(frame) = self.outbox.front() {
            match (&self.stream).write(&frame[self.sent..]) {
                Ok(written) => {
                    self.sent += written;
                    self.queued -= written;
                    self.snapshot_backlog = self.snapshot_backlog.saturating_sub(written);
                    if self.sent == frame.len() {
                        self.outbox.pop_front();
                        self.sent = 0;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.dead = true;
                    return;
                }
            }
        }
        self.outbox.shrink_to(8);
    }

    /// Reads once; whole frames come out of [`Client::next_frame`].
    pub(super) fn receive(&mut self) {
        let mut buffer = [0; READ_BYTES];
        match (&self.stream).read(&mut buffer) {
            Ok(0) => self.dead = true,
            Ok(read) => self.inbox.extend_from_slice(&buffer[..read]),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(_) => self.dead = true,
        }
    }

    /// The next complete frame: kind and body. An invalid length ends the connection.
    pub(super) fn next_frame(&mut self) -> Option<(u8, Vec<u8>)> {
        match wire::peek(&self.inbox, FRAME_BYTES_MAX) {
            Ok(Some(length)) if self.inbox.len() >= length => {
                let frame: Vec<u8> = self.inbox.drain(..length).collect();
                self.inbox.shrink_to(READ_BYTES);
                Some((frame[4], frame[wire::HEADER_BYTES..].to_vec()))
            }
            Ok(_) => None,
            Err(_) => {
                self.dead = true;
                None
            }
        }
    }

    /// Queues a refusal of the client's request.
    pub(super) fn refuse(&mut self, code: &str, message: &str) {
        let refused = wire::Refused { code: code.into(), message: message.into() };
        self.push(wire::frame(kind::REFUSED, &refused));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_viewer_that_never_reads_its_replies_is_disconnected_but_not_for_a_large_snapshot() {
        let (stream, _peer) = UnixStream::pair().unwrap();
        let mut client = Client::new(1, stream);
        client.viewer = Some(Viewer::from_snapshot("observer".into()));
        client.snapshot(vec![0; 8 * QUEUE_MAX]);
        client.push(vec![0; QUEUE_MAX]);
        assert!(!client.dead);
        for _ in 0..16 {
            client.push(vec![0; QUEUE_MAX]);
        }
        assert!(client.dead && client.queued <= 13 * QUEUE_MAX, "{} bytes are queued", client.queued);
    }
}
