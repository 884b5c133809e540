//! Handles the requests that arrive on a shim's socket. This file is part of the *shim*, the process that owns one runner's terminal
//! and outlives the agent.
//!
//! A *viewer* is a client that is attached to the runner's terminal, and the *driver* is the one viewer that may type. A *snapshot*
//! redraws a viewer's whole screen; a *raw* viewer gets only the program's bytes, never a snapshot. An `index` is the position of a
//! connection in `self.clients`.

use prost::Message;
use stratavore_proto::v1;
use stratavore_screen::{Size, Text};

use super::serve::Shim;
use super::viewer::{Client, Viewer};
use super::wire::{self, PROTOCOL_MAX, PROTOCOL_MIN, kind};

/// Longest viewer name kept: names are shown to others.
const NAME_MAX: usize = 64;

impl Shim {
    /// Handles one frame from a connection.
    pub(super) fn request(&mut self, index: usize, frame_kind: u8, body: &[u8]) {
        if !self.clients[index].greeted && frame_kind != kind::HELLO {
            self.clients[index].dead = true;
            return;
        }
        match frame_kind {
            kind::HELLO => self.hello(index, body),
            kind::WATCH => {
                self.clients[index].watching = true;
                self.notify_watchers();
            }
            kind::ATTACH => self.decode_then(index, body, Self::attach),
            kind::INPUT => self.input(index, body),
            kind::TYPED => self.typed(index, body),
            kind::RESIZE => self.decode_then(index, body, Self::resize),
            kind::ANSWERED => self.decode_then(index, body, |shim, index, id| {
                if shim.check_driver(index) {
                    shim.queries.answered(id);
                }
            }),
            kind::CLOSE_INPUT => self.close_input(index),
            kind::TAKE_DRIVER => self.take_driver(index),
            kind::STOP => self.decode_then(index, body, |shim, index, stop: wire::Stop| {
                shim.stop(stop.force, &stop.reason);
                shim.reply_done(index);
            }),
            kind::SCREEN => self.screen_text(index),
            kind::TYPE => self.decode_then(index, body, Self::type_in),
            kind::TYPE_ONCE => self.decode_then(index, body, Self::type_once),
            kind::REAP => self.on_dismiss(index),
            kind::LEASE => self.decode_then(index, body, Self::set_lease),
            unknown => self.clients[index]
                .refuse("unknown_request", &format!("this shim does not know request {unknown}")),
        }
    }

    fn decode_then<M: Message + Default>(
        &mut self,
        index: usize,
        body: &[u8],
        handle: impl FnOnce(&mut Self, usize, M),
    ) {
        match M::decode(body) {
            Ok(message) => handle(self, index, message),
            Err(error) => self.clients[index].refuse("bad_request", &error.to_string()),
        }
    }

    fn hello(&mut self, index: usize, body: &[u8]) {
        let hello = wire::Hello::decode(body).unwrap_or_default();
        let protocol = hello.protocol_max.min(PROTOCOL_MAX);
        if protocol < hello.protocol_min || protocol < PROTOCOL_MIN {
            let message = format!("this shim speaks protocol {PROTOCOL_MIN} to {PROTOCOL_MAX}");
            return self.clients[index].refuse("protocol", &message);
        }
        self.clients[index].greeted = true;
        let viewers = self.clients.iter().filter(|client| client.viewer.is_some()).count();
        self.state.refresh(self.log.end(), viewers);
        let welcome = wire::Welcome {
            protocol,
            status: Some(self.state.record().clone()),
            lease: Some(self.deadline.lease()),
        };
        self.clients[index].push(wire::frame(kind::WELCOME, &welcome));
    }

    pub(super) fn reply_done(&mut self, index: usize) {
        self.clients[index].push(wire::raw_frame(kind::DONE, &[]));
    }

    /// Makes the connection a viewer. A new driver's window size is applied first, so that its snapshot already has that size.
    fn attach(&mut self, index: usize, attach: wire::Attach) {
        let open = attach.open.unwrap_or_default();
        let name: String = attach.viewer.chars().filter(|c| !c.is_control()).take(NAME_MAX).collect();
        if self.clients[index].viewer.is_some() {
            return self.clients[index].refuse("bad_request", "this connection is attached already");
        }
        // A viewer whose input id is known is reconnecting. It drives again, unless another viewer has become the driver since.
        let is_reconnecting = self.taken.of(&open.input_id).is_some();
        let is_free =
            self.driver.is_none() || (is_reconnecting && self.driver_input() == Some(&open.input_id));
        let is_driver = !open.observe && (is_free || (open.steal && !is_reconnecting));
        if !open.observe && !is_driver && !is_reconnecting {
            let message = format!("{} drives this runner; observe it, or take over", self.driver_name());
            return self.clients[index].refuse("driver_taken", &message);
        }
        let taken = if open.observe { None } else { self.count_input(index, &open.input_id) };
        let id = self.clients[index].id;
        self.clients[index].viewer = Some(self.viewer(&open, name));
        self.clients[index].answers_queries = open.answers;
        self.clients[index].wants_scrollback = open.scrollback;
        if is_driver {
            self.driver = Some(id);
            if let Some(size) = open.size {
                self.set_size(Size::clamped(size.rows, size.cols));
            }
        }
        let ready = v1::AttachReady {
            epoch: self.state.record().observation.as_ref().and_then(|observation| observation.epoch),
            driver: is_driver,
            size: self.screen.as_ref().map(|screen| wire::size(screen.size())),
            tty: self.screen.is_some(),
            driver_name: self.driver_name(),
            taken,
        };
        self.clients[index].push(wire::frame(kind::READY, &ready));
        if open.raw && open.from_offset.is_none() {
            // Sends the current offset: a viewer that loses its connection before any output resumes from here.
            self.clients[index].push(wire::output_frame(self.log.end(), wire::Stream::Out, &[]));
        }
        if is_driver {
            self.announce_driver(Some(index));
        }
        self.notify_watchers();
    }

    fn viewer(&self, open: &v1::AttachOpen, name: String) -> Viewer {
        let (end, tty) = (self.log.end(), self.screen.is_some());
        let from_log = |from| Viewer::from_log(name.clone(), open.raw || !tty, &self.log_dir, from);
        match open.from_offset {
            Some(from) if from <= end && (from >= self.log.oldest() || open.raw || !tty) => from_log(from),
            _ if open.raw || !tty => from_log(end),
            _ => Viewer::from_snapshot(name),
        }
    }

    fn resize(&mut self, index: usize, size: v1::WindowSize) {
        if self.check_driver(index) {
            self.set_size(Size::clamped(size.rows, size.cols));
        }
    }

    /// Whether the connection is the driver, which alone may type and resize. Any other viewer is sent the name of the driver.
    pub(super) fn check_driver(&mut self, index: usize) -> bool {
        let is_driver = self.driver == Some(self.clients[index].id);
        if !is_driver {
            let frame = self.driver_frame(index);
            self.clients[index].push(frame);
        }
        is_driver
    }

    fn take_driver(&mut self, index: usize) {
        if self.clients[index].viewer.is_none() {
            return self.clients[index].refuse("bad_request", "attach first");
        }
        self.set_driver(Some(self.clients[index].id));
    }

    /// Makes one connection the driver, or none. The size stays until the new driver sets another.
    pub(super) fn set_driver(&mut self, driver: Option<u64>) {
        if self.driver != driver {
            self.driver = driver;
            self.announce_driver(None);
        }
    }

    fn announce_driver(&mut self, except: Option<usize>) {
        for index in (0..self.clients.len()).filter(|index| Some(*index) != except) {
            if self.clients[index].viewer.is_some() {
                // The replaced driver first learns how much of its input has arrived.
                self.send_input_count(index);
                let frame = self.driver_frame(index);
                self.clients[index].push(frame);
            }
        }
    }

    pub(super) fn driver_frame(&self, index: usize) -> Vec<u8> {
        let driver = self.driver == Some(self.clients[index].id);
        wire::frame(kind::DRIVER, &v1::AttachDriver { driver, driver_name: self.driver_name() })
    }

    fn driver_client(&self) -> Option<&Client> {
        self.clients.iter().find(|client| Some(client.id) == self.driver)
    }

    fn driver_input(&self) -> Option<&String> {
        self.driver_client()?.input.as_ref().map(|input| &input.id)
    }

    pub(super) fn driver_name(&self) -> String {
        let viewer = self.driver_client().and_then(|client| client.viewer.as_ref());
        viewer.map(|viewer| viewer.name.clone()).unwrap_or_default()
    }

    /// Resizes the terminal to the driver's size. Other viewers get a new snapshot, since theirs was drawn for the old size.
    fn set_size(&mut self, size: Size) {
        let Some(screen) = &mut self.screen else { return };
        if screen.size() == size {
            return;
        }
        screen.resize(size);
        self.program.resize(size);
        self.log.resize(size.rows, size.cols);
        let driver = self.driver;
        for client in self.clients.iter_mut().filter(|client| Some(client.id) != driver) {
            client.refresh();
        }
    }

    fn screen_text(&mut self, index: usize) {
        let Some(screen) = &self.screen else {
            return self.clients[index].refuse("no_terminal", "this runner has pipes, not a terminal");
        };
        let Text { rows, cursor, cursor_hidden, alternate, title } = screen.text();
        let (size, cursor_row, cursor_col) =
            (Some(wire::size(screen.size())), cursor.row.into(), cursor.col.into());
        let text =
            v1::GetScreenResponse { rows, size, cursor_row, cursor_col, alternate, title, cursor_hidden };
        self.clients[index].push(wire::frame(kind::SCREEN_TEXT, &text));
    }

    /// Handles the agent's request to exit, which comes when the cluster has acknowledged the runner's end.
    fn on_dismiss(&mut self, index: usize) {
        if self.finished {
            self.reply_done(index);
            self.dismissed = true;
            self.linger();
        } else {
            self.clients[index].refuse("running", "the command has not ended");
        }
    }

    fn set_lease(&mut self, index: usize, to: wire::SetLease) {
        let frame = match self.deadline.set(to) {
            Ok(()) => wire::frame(kind::LEASED, &self.deadline.lease()),
            Err(error) => return self.clients[index].refuse("no_timer", &error.to_string()),
        };
        self.clients[index].push(frame);
    }
}
