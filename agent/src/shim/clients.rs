//! Manages the connections to a shim's socket: accepts them, sends each as much as it has capacity for, and drops closed ones. This
//! file is part of the *shim*, the process that owns one runner's terminal and outlives the agent.
//!
//! A *viewer* is a client that is attached to the runner's terminal, and the *driver* is the one viewer that may type. A *watcher* is a
//! connection that has subscribed to the runner's status. A *snapshot* redraws a viewer's whole screen.

use super::listeners::Listeners;
use super::serve::{IDLE_CLEANUP_MS, Shim};
use super::viewer::{Client, ViewerNeed};
use super::wire::{self, kind};
use crate::clock::boottime_ms;

/// The most concurrent connections. Each viewer may queue 256 KiB of output, which makes 64 MiB for all of them.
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
                self.request(index, kind, &body);
            }
        }
    }

    /// Accepts all waiting connections. Those of other Unix users than ours and root, and those over the limit, are closed at once.
    pub(super) fn accept(&mut self, listener: &Listeners) {
        while let Ok((stream, _)) = listener.accept() {
            if !super::is_allowed(&stream)
                || self.clients.len() >= CLIENTS_MAX
                || stream.set_nonblocking(true).is_err()
            {
                continue;
            }
            self.clients.push(Client::new(self.next_client, stream));
            self.next_client += 1;
        }
    }

    /// Queues as much as each viewer has capacity for, and sends what is queued.
    pub(super) fn serve_viewers(&mut self) {
        let (log_end, has_screen) = (self.log.end(), self.screen.is_some());
        for index in 0..self.clients.len() {
            self.send_input_count(index);
            self.clients[index].flush();
            loop {
                // `refill` queues output from the log, and returns what else the viewer needs.
                match self.clients[index].refill(log_end, has_screen) {
                    ViewerNeed::Snapshot => {
                        let frame = self.snapshot_frame(index);
                        self.clients[index].snapshot(frame);
                        let frame = self.driver_frame(index);
                        self.clients[index].push(frame);
                    }
                    ViewerNeed::Exit if self.finished => {
                        let frame = wire::frame(kind::EXIT, self.state.record());
                        self.clients[index].exit(frame);
                    }
                    ViewerNeed::Exit | ViewerNeed::Nothing => break,
                }
            }
            self.clients[index].flush();
        }
    }

    /// Builds a snapshot for the viewer at `index`. A runner without a terminal has no screen, and gets an empty `DONE` frame instead.
    fn snapshot_frame(&mut self, index: usize) -> Vec<u8> {
        let offset = self.log.end();
        let Some(screen) = &self.screen else { return wire::raw_frame(kind::DONE, &[]) };
        let data = screen.snapshot().into();
        let size = Some(wire::size(screen.size()));
        let wants_scrollback = std::mem::take(&mut self.clients[index].wants_scrollback);
        let scrollback = if wants_scrollback { screen.scrollback() } else { Vec::new() }.into();
        wire::frame(kind::SNAPSHOT, &stratavore_proto::v1::AttachSnapshot { data, offset, size, scrollback })
    }

    /// Sends the current status to every watcher.
    pub(super) fn notify_watchers(&mut self) {
        let viewers = self.clients.iter().filter(|client| client.viewer.is_some()).count();
        self.state.refresh(self.log.end(), viewers);
        let frame = wire::frame(kind::STATUS, self.state.record());
        for client in self.clients.iter_mut().filter(|client| client.watching) {
            client.push(frame.clone());
        }
    }

    pub(super) fn drop_closed_clients(&mut self) {
        let viewers_before = self.clients.iter().filter(|client| client.viewer.is_some()).count();
        let driver = self.driver;
        self.clients.retain(|client| !client.dead);
        if self.clients.iter().filter(|client| client.viewer.is_some()).count() == viewers_before {
            return;
        }
        if driver.is_some_and(|id| self.clients.iter().all(|client| client.id != id)) {
            self.set_driver(None);
        }
        // Schedule the release of memory that is no longer needed.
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
