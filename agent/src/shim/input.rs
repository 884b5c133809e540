//! The input that users and scripts type into the program. Counted input is delivered once, across any number of connections.

use stratavore_proto::typed::INPUT_ID_BYTES_MAX;
use stratavore_proto::v1;

use super::program::INPUT_MAX;
use super::queries::{Driver, QueryAction};
use super::serve::Shim;
use super::viewer::Counted;
use super::wire::{self, kind};
use crate::clock::boottime_ms;

/// Why something is not typed: code and message.
type Refusal = (&'static str, String);

impl Shim {
    /// Bytes as they come, from viewers that count nothing.
    pub(super) fn input(&mut self, at: usize, body: &[u8]) {
        if self.drives(at) {
            self.program.type_in(body);
        }
    }

    /// Counts this connection's input under the id that its viewer used on earlier connections; returns the count so far.
    pub(super) fn count_input(&mut self, at: usize, id: &str) -> Option<u64> {
        if !is_id(id) {
            return None;
        }
        self.clients[at].input = Some(Counted { id: id.to_owned(), is_news: false });
        Some(self.begin(id))
    }

    fn begin(&mut self, id: &str) -> u64 {
        let inputs = self.clients.iter().filter_map(|client| client.input.as_ref());
        let connected: Vec<&str> = inputs.map(|input| input.id.as_str()).collect();
        self.taken.begin(id, |known| connected.contains(&known))
    }

    /// Counted input. Bytes that cannot be passed to the program are not accepted, and the viewer keeps them.
    pub(super) fn typed(&mut self, at: usize, body: &[u8]) {
        let Some((offset, data)) = wire::parse_typed(body) else {
            return self.clients[at].refuse("bad_request", "input without an offset");
        };
        if !self.drives(at) {
            return;
        }
        let Some(input) = &mut self.clients[at].input else {
            return self.clients[at].refuse("bad_request", "attach with an input id to have input counted");
        };
        input.is_news = true;
        let fresh = self.taken.fresh(&input.id, offset, data);
        if !self.finished && self.program.type_in(fresh) {
            self.taken.add(&input.id, fresh.len());
        }
    }

    /// Reports to the viewer how much of its input was accepted, if that has changed.
    pub(super) fn tell_taken(&mut self, at: usize) {
        let Some(input) = self.clients[at].input.as_mut().filter(|input| input.is_news) else { return };
        input.is_news = false;
        let offset = self.taken.of(&input.id).unwrap_or_default();
        self.clients[at].push(wire::frame(kind::TAKEN, &v1::AttachTaken { offset }));
    }

    /// Types the pending answers, and forwards to the driver the queries that only its terminal can answer.
    pub(super) fn answer_queries(&mut self) {
        let mut client = self.clients.iter_mut().find(|client| Some(client.id) == self.driver);
        let driver = match &client {
            Some(client) if client.answers => Driver::Terminal(client.id),
            Some(_) => Driver::Mute,
            None => Driver::Nobody,
        };
        let mut answers = String::new();
        while let Some(step) = self.queries.next(driver, boottime_ms()) {
            match (step, &mut client) {
                (QueryAction::Type(answer), _) => answers.push_str(&answer),
                (QueryAction::Ask(query), Some(client)) => client.offer(wire::frame(kind::QUERY, &query)),
                (QueryAction::Ask(_), None) => {}
            }
        }
        if !answers.is_empty() && !self.finished && self.program.pending_input() < INPUT_MAX {
            self.program.type_in(answers.as_bytes());
        }
    }

    /// End of input, from the driver.
    pub(super) fn close_input(&mut self, at: usize) {
        if self.drives(at) {
            self.program.close_input();
        }
    }

    /// Input without attaching.
    pub(super) fn type_in(&mut self, at: usize, input: wire::Type) {
        match self.type_for(&input.data, input.steal) {
            Ok(()) => self.done(at),
            Err((code, message)) => self.clients[at].refuse(code, &message),
        }
    }

    /// Input without attaching that may be a retry. Empty input only queries the count.
    pub(super) fn type_once(&mut self, at: usize, once: wire::TypeOnce) {
        let (id, input) = (once.request_id, once.input.unwrap_or_default());
        if !is_id(&id) {
            return self.clients[at].refuse("bad_request", "a request id has 1 to 64 characters");
        }
        let is_known = self.taken.of(&id).is_some();
        let fresh = if is_known { self.taken.fresh(&id, 0, &input.data) } else { input.data.as_slice() };
        if !fresh.is_empty() {
            if let Err((code, message)) = self.type_for(fresh, input.steal) {
                return self.clients[at].refuse(code, &message);
            }
            self.begin(&id);
            self.taken.add(&id, fresh.len());
        }
        let offset = self.taken.of(&id).unwrap_or_default();
        self.clients[at].push(wire::frame(kind::TAKEN, &v1::AttachTaken { offset }));
    }

    fn type_for(&mut self, data: &[u8], steal: bool) -> Result<(), Refusal> {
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
            return Err(("input_full", "the program does not read its input".into()));
        }
        if !self.program.type_in(data) {
            return Err(("input_closed", "the program's input is closed".into()));
        }
        Ok(())
    }
}

fn is_id(id: &str) -> bool {
    (1..=INPUT_ID_BYTES_MAX).contains(&id.len())
}
