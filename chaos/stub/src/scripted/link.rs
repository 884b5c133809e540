//! The exchange with the adapter: lines of JSON on stdin and stdout. Stdin is served during every wait, so that an interrupt
//! ends a request, a tool or a question at once.

use std::collections::VecDeque;
use std::io::{self, BufRead, Write};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use uuid::Uuid;

/// The adapter has asked to end the turn.
pub(crate) struct Interrupted;

enum Event {
    Line(Value),
    InputEnded,
    WorkDone,
    /// The time of a pause is over.
    Timeout,
    Interrupt,
}

pub(crate) struct Link {
    sender: Sender<Event>,
    events: Receiver<Event>,
    /// Lines of type `user` that wait for their turn.
    messages: VecDeque<Value>,
    has_input_ended: bool,
    uses_pipes: bool,
}

impl Link {
    pub(crate) fn over_pipes() -> Self {
        let (sender, events) = channel();
        let reader = sender.clone();
        std::thread::spawn(move || {
            let lines = io::stdin().lock().lines().map_while(Result::ok);
            let lines = lines.filter_map(|line| line.parse().ok()).map(Event::Line);
            lines.chain([Event::InputEnded]).try_for_each(|event| reader.send(event)).ok();
        });
        Self { sender, events, messages: VecDeque::new(), has_input_ended: false, uses_pipes: true }
    }

    /// For one prompt from the command line. Nobody answers questions, and only the result is printed.
    pub(crate) fn with_prompt(prompt: Value) -> Self {
        let ((sender, events), message) = (channel(), json!({"message": {"content": prompt}}));
        Self { sender, events, messages: [message].into(), has_input_ended: true, uses_pipes: false }
    }

    pub(crate) fn emit(&self, line: &Value) {
        if self.uses_pipes {
            writeln!(io::stdout(), "{line}").ok();
        } else if let Some(result) = line["result"].as_str() {
            writeln!(io::stdout(), "{result}").ok();
        }
    }

    /// Waits for the next event, and does what is the same in every wait.
    fn next_event(&mut self, deadline: Option<Instant>) -> Event {
        let event = match deadline {
            Some(then) => self.events.recv_timeout(then.saturating_duration_since(Instant::now())).ok(),
            None => self.events.recv().ok(),
        };
        match &event {
            Some(Event::InputEnded) => self.has_input_ended = true,
            Some(Event::Line(line)) if line["type"] == "user" => {
                self.emit_state(line, "queued");
                self.messages.push_back(line.clone());
            }
            Some(Event::Line(line)) if line["type"] == "control_request" => {
                if line["request"]["cancel_queued"] == true {
                    for message in std::mem::take(&mut self.messages) {
                        self.emit_state(&message, "cancelled");
                    }
                }
                let response =
                    json!({"subtype": "success", "request_id": line["request_id"], "response": {}});
                self.emit(&json!({"type": "control_response", "response": response}));
                if line["request"]["subtype"] == "interrupt" {
                    return Event::Interrupt;
                }
            }
            _ => {}
        }
        event.unwrap_or(Event::Timeout)
    }

    /// Returns `None` when the input has ended and every message has had its turn.
    pub(crate) fn next_message(&mut self) -> Option<Value> {
        while self.messages.is_empty() && !self.has_input_ended {
            self.next_event(None);
        }
        self.messages.pop_front().inspect(|message| self.emit_state(message, "started"))
    }

    /// Says what has become of a message, if that has a UUID.
    fn emit_state(&self, message: &Value, state: &str) {
        if message["uuid"].is_string() {
            self.emit(&json!({"type": "command_lifecycle", "command_uuid": message["uuid"], "state": state}));
        }
    }

    /// Whether a message has come during the turn.
    pub(crate) fn has_message(&mut self) -> Result<bool, Interrupted> {
        self.pause(Duration::ZERO).map(|()| !self.messages.is_empty())
    }

    /// Runs `work` on another thread. At an interrupt, `cancel` must make it return.
    pub(crate) fn during<T: Send>(
        &mut self,
        work: impl FnOnce() -> T + Send,
        cancel: impl Fn(),
    ) -> Result<T, Interrupted> {
        let (done, mut is_interrupted) = (self.sender.clone(), false);
        std::thread::scope(|scope| {
            let worker = scope.spawn(move || (work(), done.send(Event::WorkDone)).0);
            loop {
                match self.next_event(None) {
                    Event::WorkDone => break,
                    Event::Interrupt => {
                        is_interrupted = true;
                        cancel();
                    }
                    _ => {}
                }
            }
            worker.join().ok().filter(|_| !is_interrupted).ok_or(Interrupted)
        })
    }

    pub(crate) fn pause(&mut self, length: Duration) -> Result<(), Interrupted> {
        let deadline = Instant::now() + length;
        loop {
            match self.next_event(Some(deadline)) {
                Event::Timeout => return Ok(()),
                Event::Interrupt => return Err(Interrupted),
                _ => {}
            }
        }
    }

    /// Sends a control request and returns the response, which is null if nobody can give one.
    pub(crate) fn ask(&mut self, request: &Value) -> Result<Value, Interrupted> {
        let id = Uuid::new_v4().to_string();
        self.emit(&json!({"type": "control_request", "request_id": id, "request": request}));
        while !self.has_input_ended {
            match self.next_event(None) {
                Event::Line(mut line) if line["response"]["request_id"] == id => {
                    return Ok(line["response"]["response"].take());
                }
                Event::Interrupt => {
                    self.emit(&json!({"type": "control_cancel_request", "request_id": id}));
                    return Err(Interrupted);
                }
                _ => {}
            }
        }
        Ok(Value::Null)
    }
}
