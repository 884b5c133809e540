//! One client's connection to the socket of a shim. A client that is attached to the runner's terminal is a *viewer*.
//!
//! A slow viewer never stalls the runner: when the viewer's queue is full, new output is not queued for it. The viewer later
//! continues from a *snapshot*, a redraw of the whole screen. If the runner has pipes instead of a terminal, or the viewer is
//! *raw* (it wants every byte), the viewer continues from the runner's output log instead.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::log::reader::LogReader;
use super::wire::{self, REQUEST_BYTES_MAX, Stream, kind};

/// A viewer gets live output only while its queue stays within this many bytes.
pub(super) const QUEUE_MAX: usize = 256 * 1024;

/// A viewer that is catching up from the log gets more output when its queue is below this size.
const REFILL_BELOW: usize = 128 * 1024;

/// The size of one read from a connection.
const READ_BYTES: usize = 16 * 1024;

/// One client's connection.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) id: u64,
    stream: UnixStream,
    read_buffer: Vec<u8>,
    /// The frames that wait to be written to the client.
    queue: VecDeque<Vec<u8>>,
    /// How many bytes of the first frame in `queue` have been sent.
    front_frame_sent_bytes: usize,
    /// How many bytes in `queue` have not been sent.
    queued_bytes: usize,
    /// How many unsent bytes in `queue` belong to the last snapshot or precede it. They do not count towards [`QUEUE_MAX`], since
    /// a snapshot alone can exceed that limit.
    snapshot_backlog: usize,
    /// Whether the client and the shim have agreed on a protocol version.
    pub(super) is_version_agreed: bool,
    /// Whether the client has subscribed to the runner's status.
    pub(super) is_subscribed: bool,
    pub(super) viewer: Option<Viewer>,
    pub(super) counted_input: Option<CountedInput>,
    /// Whether the client relays the runner's queries (escape sequences that ask the terminal for information) to a real
    /// terminal.
    pub(super) answers_queries: bool,
    /// Whether the next snapshot must include the scrollback.
    pub(super) wants_scrollback: bool,
    /// Whether the connection has ended or failed, so that the shim must drop the client.
    pub(super) is_closed: bool,
}

/// Tracks how many bytes of a viewer's input have reached the runner. The shim sends this count to the viewer as an
/// acknowledgement. The viewer keeps the input that is not acknowledged yet, so that it can send that input again.
#[derive(Debug)]
pub(super) struct CountedInput {
    /// The id under which the shim keeps the count. The viewer sends the same id when it reconnects, so that the count continues.
    pub(super) id: String,
    /// Whether the count must be sent to the viewer again, because it has changed or because the queued frames were dropped.
    pub(super) must_send_count: bool,
}

/// The state of a client that is attached to the terminal.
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
    /// From the runner, as it produces them.
    Live,
    /// From the output log, until the viewer has caught up.
    Log(Box<LogReader>),
    /// From a snapshot, as soon as the viewer's queue is empty.
    Snapshot,
}

/// What the shim must queue next for a viewer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ViewerNeed {
    Nothing,
    Snapshot,
    /// All output so far is queued or sent. If the runner has ended, the shim can now queue the exit frame, which says how it
    /// ended.
    Exit,
}

impl Viewer {
    /// Creates a viewer that starts with a snapshot.
    pub(super) const fn from_snapshot(name: String) -> Self {
        Self { name, raw: false, feed: Feed::Snapshot, exit_sent: false }
    }

    /// Creates a viewer that starts by reading the output log at `offset`.
    pub(super) fn from_log(name: String, raw: bool, log_dir: &Path, offset: u64) -> Self {
        let feed = Feed::Log(Box::new(LogReader::new(log_dir, offset)));
        Self { name, raw, feed, exit_sent: false }
    }
}

impl Client {
    pub(super) const fn new(id: u64, stream: UnixStream) -> Self {
        Self {
            id,
            stream,
            read_buffer: Vec::new(),
            queue: VecDeque::new(),
            front_frame_sent_bytes: 0,
            queued_bytes: 0,
            snapshot_backlog: 0,
            is_version_agreed: false,
            is_subscribed: false,
            viewer: None,
            counted_input: None,
            answers_queries: false,
            wants_scrollback: false,
            is_closed: false,
        }
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// Whether the shim should wait for the socket to become writable: frames are queued, or the viewer is catching up.
    pub(super) fn wants_to_write(&self) -> bool {
        let is_catching_up = self.viewer.as_ref().is_some_and(|viewer| !matches!(viewer.feed, Feed::Live));
        is_catching_up || !self.queue.is_empty()
    }

    /// Queues a frame that must not be skipped. If too much is queued already, this disconnects the client instead.
    ///
    /// A viewer has a higher limit than other clients. Output, a snapshot and the optional frames of
    /// [`Self::push_unless_backlogged`] together stay below that limit, so they alone never disconnect a viewer.
    pub(super) fn push(&mut self, frame: Vec<u8>) {
        let limit = if self.viewer.is_some() { 4 * QUEUE_MAX + self.snapshot_backlog } else { 2 * QUEUE_MAX };
        if self.queued_bytes > limit {
            self.is_closed = true;
            return;
        }
        self.queued_bytes += frame.len();
        self.queue.push_back(frame);
    }

    /// Queues an optional frame, unless the client is far behind.
    pub(super) fn push_unless_backlogged(&mut self, frame: Vec<u8>) {
        if self.queued_bytes <= 2 * QUEUE_MAX {
            self.push(frame);
        }
    }

    /// Queues new output. If the viewer's queue is full, this instead makes the viewer continue from a snapshot or from the log.
    /// `has_screen` is false if the runner has pipes instead of a terminal.
    pub(super) fn push_output(
        &mut self,
        offset: u64,
        stream: Stream,
        data: &[u8],
        log_dir: &Path,
        has_screen: bool,
    ) {
        let Some(viewer) = &mut self.viewer else { return };
        if !matches!(viewer.feed, Feed::Live) {
            return;
        }
        if self.queued_bytes + data.len() <= QUEUE_MAX + self.snapshot_backlog {
            return self.push(wire::output_frame(offset, stream, data));
        }
        if has_screen && !viewer.raw {
            viewer.feed = Feed::Snapshot;
            self.drop_queue();
        } else {
            viewer.feed = Feed::Log(Box::new(LogReader::new(log_dir, offset)));
        }
    }

    /// Makes the viewer get a snapshot once its queued frames have been sent, for instance after a resize. Raw viewers are not
    /// affected.
    pub(super) fn schedule_snapshot(&mut self) {
        if let Some(viewer) = self.viewer.as_mut().filter(|viewer| !viewer.raw) {
            viewer.feed = Feed::Snapshot;
        }
    }

    /// Drops the queued frames, except a frame that is partly sent.
    fn drop_queue(&mut self) {
        self.queue.truncate(usize::from(self.front_frame_sent_bytes > 0));
        self.queued_bytes = self.queue.front().map_or(0, |frame| frame.len() - self.front_frame_sent_bytes);
        if let Some(input) = &mut self.counted_input {
            input.must_send_count = true;
        }
    }

    /// Queues more output from the log if the viewer is catching up, and returns what else the viewer needs. `log_end` is the
    /// offset just past the runner's latest output.
    pub(super) fn refill_from_log(&mut self, log_end: u64, has_screen: bool) -> ViewerNeed {
        loop {
            let has_capacity = self.queued_bytes < REFILL_BELOW;
            let is_queue_empty = self.queue.is_empty();
            let Some(viewer) = &mut self.viewer else { return ViewerNeed::Nothing };
            match &mut viewer.feed {
                Feed::Live if viewer.exit_sent => return ViewerNeed::Nothing,
                Feed::Live => return ViewerNeed::Exit,
                Feed::Snapshot => {
                    return if is_queue_empty { ViewerNeed::Snapshot } else { ViewerNeed::Nothing };
                }
                Feed::Log(_) if !has_capacity => return ViewerNeed::Nothing,
                Feed::Log(reader) => match reader.read(wire::CHUNK_BYTES_MAX) {
                    // The log has a gap. Redraw the screen if possible; otherwise the next arm continues after the gap.
                    Ok(_) if reader.missing_bytes() > 0 && has_screen && !viewer.raw => {
                        viewer.feed = Feed::Snapshot
                    }
                    Ok(Some(piece)) => self.push(wire::output_frame(piece.offset, piece.stream, &piece.data)),
                    // The log lacks the latest output, because the disk was full. Redraw the screen instead.
                    Ok(None) if reader.next_offset() < log_end && has_screen && !viewer.raw => {
                        viewer.feed = Feed::Snapshot
                    }
                    Ok(None) | Err(_) => viewer.feed = Feed::Live,
                },
            }
        }
    }

    /// Queues a snapshot; live output follows it.
    pub(super) fn push_snapshot(&mut self, frame: Vec<u8>) {
        if let Some(viewer) = &mut self.viewer {
            viewer.feed = Feed::Live;
        }
        self.push(frame);
        self.snapshot_backlog = self.queued_bytes;
    }

    /// Queues the frame that says how the runner ended. It follows the last output.
    pub(super) fn push_exit(&mut self, frame: Vec<u8>) {
        if let Some(viewer) = &mut self.viewer {
            viewer.exit_sent = true;
        }
        self.push(frame);
    }

    /// Whether the client is a viewer that has not yet been sent all output and the exit frame.
    pub(super) fn has_unsent_output(&self) -> bool {
        self.viewer.as_ref().is_some_and(|viewer| !viewer.exit_sent || !self.queue.is_empty())
    }

    /// Writes as much of the queue as the socket accepts.
    pub(super) fn flush(&mut self) {
        while let Some(frame) = self.queue.front() {
            match (&self.stream).write(&frame[self.front_frame_sent_bytes..]) {
                Ok(written) => {
                    self.front_frame_sent_bytes += written;
                    self.queued_bytes -= written;
                    self.snapshot_backlog = self.snapshot_backlog.saturating_sub(written);
                    if self.front_frame_sent_bytes == frame.len() {
                        self.queue.pop_front();
                        self.front_frame_sent_bytes = 0;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.is_closed = true;
                    return;
                }
            }
        }
        self.queue.shrink_to(8);
    }

    /// Reads once from the socket into `read_buffer`. Call [`Client::next_frame`] to get the complete frames.
    pub(super) fn receive(&mut self) {
        let mut buffer = [0; READ_BYTES];
        match (&self.stream).read(&mut buffer) {
            Ok(0) => self.is_closed = true,
            Ok(read) => self.read_buffer.extend_from_slice(&buffer[..read]),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(_) => self.is_closed = true,
        }
    }

    /// Removes the next complete frame from `read_buffer`, and returns its kind and body. An invalid length ends the connection.
    pub(super) fn next_frame(&mut self) -> Option<(u8, Vec<u8>)> {
        match wire::peek_frame_length(&self.read_buffer, REQUEST_BYTES_MAX) {
            Ok(Some(length)) if self.read_buffer.len() >= length => {
                let frame: Vec<u8> = self.read_buffer.drain(..length).collect();
                self.read_buffer.shrink_to(READ_BYTES);
                // The kind follows the four bytes of the length.
                let frame_kind = frame[4];
                Some((frame_kind, frame[wire::HEADER_BYTES..].to_vec()))
            }
            Ok(_) => None,
            Err(_) => {
                self.is_closed = true;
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
    fn unread_replies_disconnect_a_viewer_but_a_large_snapshot_does_not() {
        let (stream, _peer) = UnixStream::pair().unwrap();
        let mut client = Client::new(1, stream);
        client.viewer = Some(Viewer::from_snapshot("observer".into()));
        client.push_snapshot(vec![0; 8 * QUEUE_MAX]);
        client.push(vec![0; QUEUE_MAX]);
        assert!(!client.is_closed);
        for _ in 0..16 {
            client.push(vec![0; QUEUE_MAX]);
        }
        assert!(
            client.is_closed && client.queued_bytes <= 13 * QUEUE_MAX,
            "{} bytes are queued",
            client.queued_bytes
        );
    }
}
