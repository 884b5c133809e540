//! Handles the requests that arrive on a shim's socket.
//!
//! A *viewer* is a client that is attached to the runner's terminal. A *snapshot* redraws a viewer's whole screen; a *raw*
//! viewer gets only the runner's output bytes, never a snapshot. `self.log` stores that output on disk. An `index` is the
//! position of a connection in `self.clients`.
//!
//! A viewer can send an *input id*, which stays the same when it reconnects. The shim counts the bytes of input that it has
//! accepted under each id, so that resent input is not typed twice.

use prost::Message;
use stratavore_proto::v1;
use stratavore_screen::{ScreenText, Size};

use super::serve::Shim;
use super::viewer::{Client, Viewer};
use super::wire::{self, PROTOCOL_MAX, PROTOCOL_MIN, kind};

/// Viewer names are cut to this many characters, because they are shown to other users.
const VIEWER_NAME_CHARS_MAX: usize = 64;

impl Shim {
    /// Handles one frame from a connection.
    pub(super) fn handle_request(&mut self, index: usize, frame_kind: u8, body: &[u8]) {
        if !self.clients[index].is_version_agreed && frame_kind != kind::HELLO {
            self.clients[index].is_closed = true;
            return;
        }
        match frame_kind {
            kind::HELLO => self.handle_hello(index, body),
            kind::WATCH => {
                // The connection becomes a *watcher*: a client to which `notify_watchers` sends the runner's status.
                self.clients[index].is_subscribed = true;
                self.notify_watchers();
            }
            kind::ATTACH => self.decode_then(index, body, Self::attach),
            kind::INPUT => self.handle_input(index, body),
            // Input whose bytes are counted under the viewer's input id.
            kind::COUNTED_INPUT => self.handle_counted_input(index, body),
            kind::RESIZE => self.decode_then(index, body, Self::resize),
            // The runner can send *queries* to its terminal, such as "where is the cursor?". The driver reports here that its own
            // terminal has answered one.
            kind::QUERY_ANSWERED => self.decode_then(index, body, |shim, index, query_id| {
                if shim.check_driver(index) {
                    shim.queries.record_answered(query_id);
                }
            }),
            kind::CLOSE_INPUT => self.close_input(index),
            kind::TAKE_DRIVER => self.take_driver(index),
            kind::STOP => self.decode_then(index, body, |shim, index, stop: wire::Stop| {
                shim.stop(stop.force, &stop.reason);
                shim.reply_done(index);
            }),
            kind::SET_PAUSED => self.decode_then(index, body, Self::set_paused),
            kind::GET_SCREEN_TEXT => self.send_screen_text(index),
            // The next two kinds carry input from a client that is not attached. `SEND_INPUT_ONCE` is safe to resend.
            kind::SEND_INPUT => self.decode_then(index, body, Self::handle_send_input),
            kind::SEND_INPUT_ONCE => self.decode_then(index, body, Self::handle_send_input_once),
            kind::DISMISS => self.handle_dismiss(index),
            kind::SET_LEASE => self.decode_then(index, body, Self::set_lease),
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

    fn handle_hello(&mut self, index: usize, body: &[u8]) {
        let hello = wire::Hello::decode(body).unwrap_or_default();
        let protocol = hello.protocol_max.min(PROTOCOL_MAX);
        if protocol < hello.protocol_min || protocol < PROTOCOL_MIN {
            let message = format!("this shim speaks protocol {PROTOCOL_MIN} to {PROTOCOL_MAX}");
            return self.clients[index].refuse("protocol", &message);
        }
        self.clients[index].is_version_agreed = true;
        let viewer_count = self.clients.iter().filter(|client| client.viewer.is_some()).count();
        self.state.update_counters(self.log.end_offset(), viewer_count);
        let welcome = wire::Welcome {
            protocol,
            status: Some(self.state.record().clone()),
            // The lease is the deadline by which the runner must be stopped if its host loses contact with the cluster.
            lease: Some(self.deadline.lease()),
        };
        self.clients[index].push(wire::frame(kind::WELCOME, &welcome));
    }

    pub(super) fn reply_done(&mut self, index: usize) {
        self.clients[index].push(wire::raw_frame(kind::DONE, &[]));
    }

    /// Makes the connection a viewer. A new driver's window size is applied first, so that the driver's snapshot has that size.
    fn attach(&mut self, index: usize, attach: wire::Attach) {
        let options = attach.open.unwrap_or_default();
        let name: String =
            attach.viewer.chars().filter(|c| !c.is_control()).take(VIEWER_NAME_CHARS_MAX).collect();
        if self.clients[index].viewer.is_some() {
            return self.clients[index].refuse("bad_request", "this connection is attached already");
        }
        // A viewer that sets the option `observe` never becomes the driver. A new viewer that sets `steal` replaces the current
        // driver. If the shim knows the input id, the viewer is not new but reconnecting. A reconnecting viewer becomes the driver
        // again, unless another viewer has taken that role.
        let is_reconnecting = self.accepted_input.count_of(&options.input_id).is_some();
        let is_driver_role_free =
            self.driver.is_none() || (is_reconnecting && self.driver_input_id() == Some(&options.input_id));
        let is_driver = !options.observe && (is_driver_role_free || (options.steal && !is_reconnecting));
        if !options.observe && !is_driver && !is_reconnecting {
            let message = format!("{} drives this runner; observe it, or take over", self.driver_name());
            return self.clients[index].refuse("driver_taken", &message);
        }
        let accepted_input_bytes =
            if options.observe { None } else { self.start_counting_input(index, &options.input_id) };
        let id = self.clients[index].id;
        self.clients[index].viewer = Some(self.new_viewer(&options, name));
        self.clients[index].answers_queries = options.answers;
        self.clients[index].wants_scrollback = options.scrollback;
        if is_driver {
            self.driver = Some(id);
            if let Some(size) = options.size {
                self.set_size(Size::clamped(size.rows, size.cols));
            }
        }
        let ready = v1::AttachReady {
            epoch: self.state.record().observation.as_ref().and_then(|observation| observation.epoch),
            driver: is_driver,
            size: self.screen.as_ref().map(|screen| wire::size_to_proto(screen.size())),
            tty: self.screen.is_some(),
            driver_name: self.driver_name(),
            taken: accepted_input_bytes,
        };
        self.clients[index].push(wire::frame(kind::ATTACHED, &ready));
        if options.raw && options.from_offset.is_none() {
            // An empty output frame tells the viewer the current offset in the output. The viewer needs that offset to resume
            // if it loses its connection before any output arrives.
            self.clients[index].push(wire::output_frame(self.log.end_offset(), wire::Stream::Out, &[]));
        }
        if is_driver {
            self.announce_driver(Some(index));
        }
        self.notify_watchers();
    }

    /// Creates a viewer. It starts at the requested offset in the stored output, if that is possible. Otherwise a raw viewer, or
    /// any viewer of a runner without a terminal, starts at the end of the output. Other viewers start with a snapshot.
    fn new_viewer(&self, options: &v1::AttachOpen, name: String) -> Viewer {
        let (log_end, has_terminal) = (self.log.end_offset(), self.screen.is_some());
        let from_log =
            |from| Viewer::from_log(name.clone(), options.raw || !has_terminal, &self.log_dir, from);
        match options.from_offset {
            Some(from)
                if from <= log_end && (from >= self.log.oldest_offset() || options.raw || !has_terminal) =>
            {
                from_log(from)
            }
            _ if options.raw || !has_terminal => from_log(log_end),
            _ => Viewer::from_snapshot(name),
        }
    }

    fn resize(&mut self, index: usize, size: v1::WindowSize) {
        if self.check_driver(index) {
            self.set_size(Size::clamped(size.rows, size.cols));
        }
    }

    /// Returns whether the connection is the driver, which alone is allowed to type and resize. If it is not, this also sends
    /// it the name of the driver.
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

    /// Makes the client with the id `driver` the driver; `None` leaves the runner without one. The terminal keeps its size
    /// until a new driver resizes it.
    pub(super) fn set_driver(&mut self, driver: Option<u64>) {
        if self.driver != driver {
            self.driver = driver;
            self.announce_driver(None);
        }
    }

    fn announce_driver(&mut self, except: Option<usize>) {
        for index in (0..self.clients.len()).filter(|index| Some(*index) != except) {
            if self.clients[index].viewer.is_some() {
                // A viewer that has just lost the driver role must first be told how much of its input was accepted.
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

    fn driver_input_id(&self) -> Option<&String> {
        self.driver_client()?.counted_input.as_ref().map(|input| &input.id)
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
        self.log.record_resize(size.rows, size.cols);
        let driver = self.driver;
        for client in self.clients.iter_mut().filter(|client| Some(client.id) != driver) {
            client.schedule_snapshot();
        }
    }

    fn send_screen_text(&mut self, index: usize) {
        let Some(screen) = &self.screen else {
            return self.clients[index].refuse("no_terminal", "this runner has pipes, not a terminal");
        };
        let ScreenText { rows, cursor, cursor_hidden, alternate, title } = screen.text();
        let (size, cursor_row, cursor_col) =
            (Some(wire::size_to_proto(screen.size())), cursor.row.into(), cursor.col.into());
        let text =
            v1::GetScreenResponse { rows, size, cursor_row, cursor_col, alternate, title, cursor_hidden };
        self.clients[index].push(wire::frame(kind::SCREEN_TEXT, &text));
    }

    /// Handles the host agent's request that the shim exit. The request comes once the cluster has acknowledged that the runner
    /// has ended.
    fn handle_dismiss(&mut self, index: usize) {
        if self.has_runner_ended {
            self.reply_done(index);
            self.dismissed = true;
            // The shim exits after a short delay, in which slow viewers can read the remaining output.
            self.start_lingering();
        } else {
            self.clients[index].refuse("running", "the command has not ended");
        }
    }

    /// Sets the *lease*: the deadline by which the runner must be stopped if its host loses contact with the cluster.
    fn set_lease(&mut self, index: usize, request: wire::SetLease) {
        let frame = match self.move_deadline(request) {
            Ok(()) => wire::frame(kind::CURRENT_LEASE, &self.deadline.lease()),
            Err(error) => return self.clients[index].refuse("no_timer", &error.to_string()),
        };
        self.clients[index].push(frame);
    }
}
