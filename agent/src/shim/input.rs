//! Passes the input of users and scripts to the program of a runner. This file is part of the shim. A *viewer* is a client that
//! is attached to the runner's terminal.
//!
//! Input can be *counted*: the client chooses an input id, and the shim counts the bytes that the program got under that id. The
//! client can then resend after a lost connection, and no byte is typed twice.
//!
//! In every method, `index` is the position in `self.clients` of the connection that is being served.

use stratavore_proto::typed::INPUT_ID_BYTES_MAX;
use stratavore_proto::v1;

use super::program::INPUT_MAX;
use super::queries::{Driver, QueryAction};
use super::serve::Shim;
use super::viewer::CountedInput;
use super::wire::{self, kind};
use crate::machine::clock::boottime_ms;

/// The error code and message with which input is refused.
type Refusal = (&'static str, String);

impl Shim {
    /// Handles uncounted input from a viewer.
    pub(super) fn handle_input(&mut self, index: usize, body: &[u8]) {
        if self.check_driver(index) {
            self.program.queue_input(body);
        }
    }

    /// Starts counting this connection's input under `id`, which the viewer might have used on earlier connections. Returns the
    /// count so far, or `None` if `id` is not a valid input id.
    pub(super) fn start_counting_input(&mut self, index: usize, id: &str) -> Option<u64> {
        if !is_input_id(id) {
            return None;
        }
        self.clients[index].counted_input = Some(CountedInput { id: id.to_owned(), must_send_count: false });
        Some(self.register_input_id(id))
    }

    /// Starts or continues the count for `id`, and returns the count. The shim remembers only a limited number of ids. At
    /// that limit, it forgets the least recently used id. It never forgets an id that an open connection is using.
    fn register_input_id(&mut self, id: &str) -> u64 {
        let inputs = self.clients.iter().filter_map(|client| client.counted_input.as_ref());
        let ids_in_use: Vec<&str> = inputs.map(|input| input.id.as_str()).collect();
        self.accepted_input.start_tracking(id, |known_id| ids_in_use.contains(&known_id))
    }

    /// Handles counted input from a viewer. Bytes that cannot be passed to the program are not counted, so the viewer keeps
    /// them and can send them again.
    pub(super) fn handle_counted_input(&mut self, index: usize, body: &[u8]) {
        let Some((offset, data)) = wire::parse_counted_input(body) else {
            return self.clients[index].refuse("bad_request", "input without an offset");
        };
        if !self.check_driver(index) {
            return;
        }
        let Some(input) = &mut self.clients[index].counted_input else {
            return self.clients[index]
                .refuse("bad_request", "counted input requires attaching with an input id");
        };
        input.must_send_count = true;
        // Skip the bytes that the program already got.
        let new_bytes = self.accepted_input.new_bytes(&input.id, offset, data);
        if !self.has_runner_ended && self.program.queue_input(new_bytes) {
            self.accepted_input.add(&input.id, new_bytes.len());
        }
    }

    /// Reports to the viewer how much of its input was accepted, if it has sent counted input since the last report.
    pub(super) fn send_input_count(&mut self, index: usize) {
        let Some(input) = self.clients[index].counted_input.as_mut().filter(|input| input.must_send_count)
        else {
            return;
        };
        input.must_send_count = false;
        let offset = self.accepted_input.count_of(&input.id).unwrap_or_default();
        let accepted_count = v1::AttachTaken { offset };
        self.clients[index].push(wire::frame(kind::INPUT_COUNT, &accepted_count));
    }

    /// Handles the program's terminal queries (such as the cursor position): types the answers that are ready, and forwards to
    /// the driver the queries that only its real terminal can answer.
    pub(super) fn answer_queries(&mut self) {
        let mut driver_client = self.clients.iter_mut().find(|client| Some(client.id) == self.driver);
        let driver = match &driver_client {
            Some(client) if client.answers_queries => Driver::Terminal(client.id),
            Some(_) => Driver::CannotAnswer,
            None => Driver::Nobody,
        };
        // `self.queries` holds the queries that were found in the program's output and are not answered yet.
        let mut answers = String::new();
        while let Some(action) = self.queries.next_action(driver, boottime_ms()) {
            match (action, &mut driver_client) {
                (QueryAction::WriteAnswer(answer), _) => answers.push_str(&answer),
                (QueryAction::Relay(query), Some(client)) => {
                    client.push_unless_backlogged(wire::frame(kind::QUERY, &query))
                }
                (QueryAction::Relay(_), None) => {}
            }
        }
        // The answers are dropped if `INPUT_MAX` bytes are already waiting for the program to read them.
        if !answers.is_empty() && !self.has_runner_ended && self.program.pending_input_len() < INPUT_MAX {
            self.program.queue_input(answers.as_bytes());
        }
    }

    /// Handles a request to close the program's input. Only the driver is allowed to close it.
    pub(super) fn close_input(&mut self, index: usize) {
        if self.check_driver(index) {
            self.program.close_input();
        }
    }

    /// Handles uncounted input from a client that is not attached.
    pub(super) fn handle_send_input(&mut self, index: usize, input: wire::SendInput) {
        match self.try_type(&input.data, input.steal) {
            Ok(()) => self.reply_done(index),
            Err((code, message)) => self.clients[index].refuse(code, &message),
        }
    }

    /// Handles counted input from a client that is not attached. The request id serves as the input id. Empty input only
    /// queries the count.
    pub(super) fn handle_send_input_once(&mut self, index: usize, request: wire::SendInputOnce) {
        let (id, input) = (request.request_id, request.input.unwrap_or_default());
        if !is_input_id(&id) {
            return self.clients[index].refuse("bad_request", "a request id must have 1 to 64 characters");
        }
        let is_known = self.accepted_input.count_of(&id).is_some();
        let new_bytes =
            if is_known { self.accepted_input.new_bytes(&id, 0, &input.data) } else { input.data.as_slice() };
        if !new_bytes.is_empty() {
            if let Err((code, message)) = self.try_type(new_bytes, input.steal) {
                return self.clients[index].refuse(code, &message);
            }
            self.register_input_id(&id);
            self.accepted_input.add(&id, new_bytes.len());
        }
        let offset = self.accepted_input.count_of(&id).unwrap_or_default();
        let accepted_count = v1::AttachTaken { offset };
        self.clients[index].push(wire::frame(kind::INPUT_COUNT, &accepted_count));
    }

    /// Types `data` for a client that is not attached. While there is a driver, this is refused unless `steal` is set.
    fn try_type(&mut self, data: &[u8], steal: bool) -> Result<(), Refusal> {
        if self.has_runner_ended {
            return Err(("runner_ended", "the command has ended".into()));
        }
        if self.state.is_being_parked() {
            return Err(("input_closed", "the session is being parked".into()));
        }
        if self.driver.is_some() && !steal {
            return Err(("driver_taken", format!("{} drives this runner", self.driver_name())));
        }
        if self.program.pending_input_len() + data.len() > 2 * INPUT_MAX {
            return Err(("input_full", "the program is not reading its input".into()));
        }
        if !self.program.queue_input(data) {
            return Err(("input_closed", "the program's input is closed".into()));
        }
        Ok(())
    }
}

fn is_input_id(id: &str) -> bool {
    (1..=INPUT_ID_BYTES_MAX).contains(&id.len())
}
