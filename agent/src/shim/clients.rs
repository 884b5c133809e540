//! Manages the connections to a shim's socket: accepts them, sends the runner's output to them, and drops the closed ones.
//!
//! A *viewer* is a client that is attached to the runner's terminal. A *watcher* is a client that has subscribed to the
//! runner's status. A *snapshot* redraws a viewer's whole screen. `self.log` stores the runner's output on disk.

use super::listeners::Listeners;
use super::serve::{IDLE_CLEANUP_MS, Shim};
use super::viewer::{Client, ViewerNeed};
use super::wire::{self, kind};
use crate::machine::clock::boottime_ms;

/// The maximum number of concurrent connections. Up to 256 KiB of output is queued for each viewer, so this limits those queues
/// to 64 MiB in total.
const CLIENTS_MAX: usize = 256;

impl Shim {
    /// Handles a poll event of the client at `index`: sends what is queued for it, and executes the requests that have arrived.
    pub(super) fn serve_client(&mut self, index: usize, readable: bool, writable: bool) {
        let Some(client) = self.clients.get_mut(index) else { return };
        if writable {
            client.flush();
        }
        if readable {
            client.receive();
            while let Some((kind, body)) = self.clients[index].next_frame() {
                self.handle_request(index, kind, &body);
            }
        }
    }

    /// Accepts all waiting connections. A connection is closed at once if it would exceed [`CLIENTS_MAX`], or if its Unix user
    /// is neither the shim's own user nor root.
    pub(super) fn accept(&mut self, listeners: &Listeners) {
        while let Ok((stream, _)) = listeners.accept() {
            if !super::is_peer_allowed(&stream)
                || self.clients.len() >= CLIENTS_MAX
                || stream.set_nonblocking(true).is_err()
            {
                continue;
            }
            self.clients.push(Client::new(self.next_client_id, stream));
            self.next_client_id += 1;
        }
    }

    /// Fills each viewer's queue with as much output as fits, and sends what is queued.
    pub(super) fn serve_viewers(&mut self) {
        let (log_end, has_screen) = (self.log.end_offset(), self.screen.is_some());
        for index in 0..self.clients.len() {
            // Tell the viewer how many bytes of its input have been accepted.
            self.send_input_count(index);
            self.clients[index].flush();
            loop {
                // `refill_from_log` queues output from the log, and returns what else the viewer needs.
                match self.clients[index].refill_from_log(log_end, has_screen) {
                    ViewerNeed::Snapshot => {
                        let frame = self.snapshot_frame(index);
                        self.clients[index].push_snapshot(frame);
                        // Tell the viewer who the driver is.
                        let frame = self.driver_frame(index);
                        self.clients[index].push(frame);
                    }
                    ViewerNeed::Exit if self.has_runner_ended => {
                        // `record()` is the runner's status, which now says how the runner ended.
                        let frame = wire::frame(kind::EXIT, self.state.record());
                        self.clients[index].push_exit(frame);
                    }
                    ViewerNeed::Exit | ViewerNeed::Nothing => break,
                }
            }
            self.clients[index].flush();
        }
    }

    /// Builds a snapshot for the viewer at `index`. A runner that uses pipes instead of a terminal has no screen to draw, so
    /// the result is then an empty `DONE` frame.
    fn snapshot_frame(&mut self, index: usize) -> Vec<u8> {
        let offset = self.log.end_offset();
        let Some(screen) = &self.screen else { return wire::raw_frame(kind::DONE, &[]) };
        let data = screen.snapshot().into();
        let size = Some(wire::size_to_proto(screen.size()));
        let wants_scrollback = std::mem::take(&mut self.clients[index].wants_scrollback);
        let scrollback = if wants_scrollback { screen.scrollback() } else { Vec::new() }.into();
        wire::frame(kind::SNAPSHOT, &stratavore_proto::v1::AttachSnapshot { data, offset, size, scrollback })
    }

    /// Sends the current status to every watcher.
    pub(super) fn notify_watchers(&mut self) {
        let viewer_count = self.clients.iter().filter(|client| client.viewer.is_some()).count();
        self.state.update_counters(self.log.end_offset(), viewer_count);
        let frame = wire::frame(kind::STATUS, self.state.record());
        for client in self.clients.iter_mut().filter(|client| client.is_subscribed) {
            client.push(frame.clone());
        }
    }

    pub(super) fn drop_closed_clients(&mut self) {
        let viewers_before = self.clients.iter().filter(|client| client.viewer.is_some()).count();
        let driver = self.driver;
        self.clients.retain(|client| !client.is_closed);
        if self.clients.iter().filter(|client| client.viewer.is_some()).count() == viewers_before {
            return;
        }
        if driver.is_some_and(|id| self.clients.iter().all(|client| client.id != id)) {
            self.set_driver(None);
        }
        // A viewer has left, so the shim might now be idle. To save memory, it will soon release the pages that hold its own code.
        self.idle_cleanup_at = Some(boottime_ms() + IDLE_CLEANUP_MS);
        self.notify_watchers();
        self.serve_viewers();
    }

    pub(super) fn flush_all(&mut self) {
        for client in &mut self.clients {
            client.flush();
        }
    }
}
