//! Passes the input of users and scripts to the runner's program. This file is part of the *shim*, the process that owns one runner's
//! terminal and outlives the agent. A *viewer* is a client that is attached to the runner's terminal, and the *driver* is the one
//! viewer that may type.
//!
//! Input may be *counted*: the client names an input id, and the shim counts the bytes that the program got under that id. The client
//! can then resend after a lost connection, and no byte is typed twice. The counts are in `self.taken`.
//!
//! In every method, `index` is the position in `self.clients` of the connection that is being served.

use stratavore_proto::typed::INPUT_ID_BYTES_MAX;
use stratavore_proto::v1;

use super::program::INPUT_MAX;
use super::queries::{Driver, QueryAction};
use super::serve::Shim;
use super::viewer::CountedInput;
use super::wire::{self, kind};
use crate::clock::boottime_ms;

/// Why something is not typed: code and message.
type Refusal = (&'static str, String);

impl Shim {
    /// Handles uncounted input from a viewer.
    pub(super) fn input(&mut self, index: usize, body: &[u8]) {
        if self.check_driver(index) {
            self.program.type_in(body);
        }
    }

    /// Counts this connection's input under the id that its viewer used on earlier connections. Returns the count so far, or
    /// `None` if `id` is not a valid input id.
    pub(super) fn count_input(&mut self, index: usize, id: &str) -> Option<u64> {
        if !is_input_id(id) {
            return None;
        }
        self.clients[index].input = Some(CountedInput { id: id.to_owned(), count_changed: false });
        Some(self.register_input_id(id))
    }

    /// Starts or continues the count for `id`, and returns it. If too many ids are counted, one that no connection uses is forgotten.
    fn register_input_id(&mut self, id: &str) -> u64 {
        let inputs = self.clients.iter().filter_map(|client| client.input.as_ref());
        let connected: Vec<&str> = inputs.map(|input| input.id.as_str()).collect();
        self.taken.begin(id, |known| connected.contains(&known))
    }

    /// Handles counted input from a viewer. Bytes that cannot be passed to the program are not counted, so the viewer keeps them.
    pub(super) fn typed(&mut self, index: usize, body: &[u8]) {
        let Some((offset, data)) = wire::parse_typed(body) else {
            return self.clients[index].refuse("bad_request", "input without an offset");
        };
        if !self.check_driver(index) {
            return;
        }
        let Some(input) = &mut self.clients[index].input else {
            return self.clients[index]
                .refuse("bad_request", "attach with an input id to have input counted");
        };
        input.count_changed = true;
        // Skip the bytes that the program already got.
        let fresh = self.taken.fresh(&input.id, offset, data);
        if !self.finished && self.program.type_in(fresh) {
            self.taken.add(&input.id, fresh.len());
        }
    }

    /// Reports to the viewer how much of its input was accepted, if that has changed.
    pub(super) fn send_input_count(&mut self, index: usize) {
        let Some(input) = self.clients[index].input.as_mut().filter(|input| input.count_changed) else {
            return;
        };
        input.count_changed = false;
        let offset = self.taken.of(&input.id).unwrap_or_default();
        self.clients[index].push(wire::frame(kind::TAKEN, &v1::AttachTaken { offset }));
    }

    /// Handles the program's terminal queries (such as the cursor position): types the answers that are ready, and forwards to the
    /// driver the queries that only its real terminal can answer.
    pub(super) fn answer_queries(&mut self) {
        let mut driver_client = self.clients.iter_mut().find(|client| Some(client.id) == self.driver);
        let driver = match &driver_client {
            Some(client) if client.answers_queries => Driver::Terminal(client.id),
            Some(_) => Driver::CannotAnswer,
            None => Driver::Nobody,
        };
        let mut answers = String::new();
        while let Some(action) = self.queries.next(driver, boottime_ms()) {
            match (action, &mut driver_client) {
                (QueryAction::Type(answer), _) => answers.push_str(&answer),
                (QueryAction::Ask(query), Some(client)) => client.offer(wire::frame(kind::QUERY, &query)),
                (QueryAction::Ask(_), None) => {}
            }
        }
        if !answers.is_empty() && !self.finished && self.program.pending_input() < INPUT_MAX {
            self.program.type_in(answers.as_bytes());
        }
    }

    /// Closes the program's input, if the driver asks for it.
    pub(super) fn close_input(&mut self, index: usize) {
        if self.check_driver(index) {
            self.program.close_input();
        }
    }

    /// Handles uncounted input from a client that is not attached.
    pub(super) fn type_in(&mut self, index: usize, input: wire::Type) {
        match self.try_type(&input.data, input.steal) {
            Ok(()) => self.reply_done(index),
            Err((code, message)) => self.clients[index].refuse(code, &message),
        }
    }

    /// Handles counted input from a client that is not attached. The request id serves as the input id. Empty input only
    /// queries the count.
    pub(super) fn type_once(&mut self, index: usize, once: wire::TypeOnce) {
        let (id, input) = (once.request_id, once.input.unwrap_or_default());
        if !is_input_id(&id) {
            return self.clients[index].refuse("bad_request", "a request id has 1 to 64 characters");
        }
        let is_known = self.taken.of(&id).is_some();
        let fresh = if is_known { self.taken.fresh(&id, 0, &input.data) } else { input.data.as_slice() };
        if !fresh.is_empty() {
            if let Err((code, message)) = self.try_type(fresh, input.steal) {
                return self.clients[index].refuse(code, &message);
            }
            self.register_input_id(&id);
            self.taken.add(&id, fresh.len());
        }
        let offset = self.taken.of(&id).unwrap_or_default();
        self.clients[index].push(wire::frame(kind::TAKEN, &v1::AttachTaken { offset }));
    }

    /// Types `data` for a client that is not attached. With `steal` it does so even while there is a driver.
    fn try_type(&mut self, data: &[u8], steal: bool) -> Result<(), Refusal> {
        if self.finished {
            return Err(("runner_ended", "the command has ended".into()));
        }
        if self.state.is_being_parked() {
            return Err(("input_closed", "the session is being parked".into()));
        }
        if self.driver.is_some() && !steal {
            return Err(("driver_taken", format!("{} drives this runner", self.driver_name())));
        }
        if self.program.pending_input() + data.len() > 2 * INPUT_MAX {
            return Err(("input_full", "the program is not reading its input".into()));
        }
        if !self.program.type_in(data) {
            return Err(("input_closed", "the program's input is closed".into()));
        }
        Ok(())
    }
}

fn is_input_id(id: &str) -> bool {
    (1..=INPUT_ID_BYTES_MAX).contains(&id.len())
}
