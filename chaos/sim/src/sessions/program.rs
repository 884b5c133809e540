//! A coding agent with its driver. It writes Claude Code's transcript format, and one file for each message.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use stratavore_adapter::Mode;
use stratavore_adapter::mail::{Asking, Handed, Message, Queue};
use stratavore_agent::sessions::core::opening::Opening;
use stratavore_proto::SessionState;
use stratavore_proto::v1::Exit;

use crate::random::Random;

pub(super) const TRANSCRIPT: &str = "projects/p/c.jsonl";
/// The command line's prompt of a task.
pub(super) const PROMPT: &str = "m0";

/// The names of the messages that have been worked on.
pub(super) type Files = BTreeSet<String>;

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Ready,
    /// It has been sent this text, and has not written it down.
    Received(String),
    /// A tool is running, and so many calls follow it.
    Recorded(usize),
    Worked,
}

#[derive(Debug)]
pub(super) struct Program {
    mode: Mode,
    queue: Queue,
    first: Option<String>,
    step: Step,
    has_worked: bool,
    /// The messages that it knows and has not worked on, also from before its start.
    open: Vec<String>,
    /// The corrections that the program keeps for the end of the running call. They die with it.
    passed: Vec<Message>,
    /// For the tally.
    pub(super) happened: Vec<&'static str>,
    pub(super) transcript: Vec<String>,
    pub(super) typed: Vec<Message>,
    /// As the driver could last write it.
    pub(super) asking: Asking,
    pub(super) handed: Option<Handed>,
    pub(super) is_stopping: bool,
    pub(super) exit: Option<Exit>,
}

/// The names of messages in a text.
pub(super) fn names_in(text: &str) -> Vec<String> {
    let is_name = |line: &&str| line.strip_prefix('m').is_some_and(|number| number.parse::<u32>().is_ok());
    text.lines().filter(is_name).map(Into::into).collect()
}

/// The text of a transcript line, with whether the model has said it.
pub(super) fn said_in(line: &str) -> (bool, String) {
    let line: Value = serde_json::from_str(line).unwrap_or_default();
    let text =
        line["message"]["content"][0]["text"].as_str().or_else(|| line["attachment"]["prompt"].as_str());
    (line["type"] == "assistant", text.unwrap_or_default().into())
}

/// The messages that a transcript has, and those of them that the model says it has worked on.
pub(super) fn read(transcript: &[String]) -> (Vec<String>, Files) {
    let names = |by_model| {
        transcript
            .iter()
            .map(|line| said_in(line))
            .filter(move |said| said.0 == by_model)
            .flat_map(|said| names_in(&said.1))
    };
    (names(false).collect(), names(true).collect())
}

impl Program {
    pub(super) fn start(mode: Mode, opening: &Opening, transcript: Vec<String>) -> Self {
        let (known, done) = read(&transcript);
        let has_prompt = mode == Mode::Task && (transcript.is_empty() || opening.is_new_conversation);
        let first: Vec<_> =
            has_prompt.then(|| PROMPT.to_owned()).into_iter().chain(opening.message.clone()).collect();
        Self {
            mode,
            queue: Queue::new(&opening.mail),
            first: (!first.is_empty()).then(|| first.join("\n\n")),
            step: Step::Ready,
            has_worked: !transcript.is_empty(),
            open: known.into_iter().filter(|name| !done.contains(name)).collect(),
            passed: Vec::new(),
            happened: Vec::new(),
            transcript,
            typed: Vec::new(),
            asking: Asking::default(),
            handed: None,
            is_stopping: false,
            exit: opening.finished_with.map(|code| Exit {
                code: Some(code),
                reason: "exited".into(),
                ..Exit::default()
            }),
        }
    }

    pub(super) fn state(&self) -> SessionState {
        if self.step == Step::Ready { SessionState::Idle } else { SessionState::Working }
    }

    pub(super) fn type_line(&mut self, name: &str) {
        let message = Message { id: format!("typed-{name}"), text: name.into(), ..Message::default() };
        self.typed.push(message.clone());
        self.queue.push(message);
    }

    fn write(&mut self, role: &str, text: &str) {
        let content = [json!({"type": "text", "text": text})];
        let message = json!({"role": role, "id": format!("r{}", self.transcript.len()), "stop_reason": "end_turn", "content": content});
        self.transcript.push(json!({"type": role, "sessionId": "c", "message": message}).to_string());
    }

    /// Goes on by one step, sometimes. While the disk is full, the program waits.
    pub(super) fn advance(&mut self, tree: &mut Files, is_disk_full: bool, random: &mut Random) {
        if self.exit.is_some() || !random.chance(300) {
            return;
        }
        if self.is_stopping {
            // Claude Code ends the turn in its transcript if it gets the time.
            if matches!(self.step, Step::Recorded(_) | Step::Worked) && !is_disk_full && random.chance(700) {
                self.write("user", "[Request interrupted by user]");
            }
            self.exit = Some(Exit { reason: "restarted".into(), ..Exit::default() });
        } else if !is_disk_full {
            self.take_step(tree, random);
            self.asking = self.queue.asking.clone();
        }
    }

    /// The driver's part during a turn.
    fn pass_corrections(&mut self) {
        self.queue.listen(true);
        while let Some(message) = self.queue.next_correction().cloned() {
            self.queue.pass(message.id.clone());
            self.passed.push(message);
        }
    }

    /// Claude Code adds the corrections to the result of a call.
    fn hear_corrections(&mut self) {
        for Message { id, text, .. } in std::mem::take(&mut self.passed) {
            let attachment = json!({"type": "queued_command", "prompt": text});
            self.transcript.push(json!({"type": "attachment", "attachment": attachment}).to_string());
            self.open.extend(names_in(&text));
            self.queue.hear(&id);
            self.happened.push("heard during a turn");
        }
    }

    fn end_turn(&mut self) -> Step {
        self.happened.extend(self.passed.drain(..).map(|_| "too late for its turn"));
        self.queue.end_turn(self.mode);
        self.has_worked = true;
        Step::Ready
    }

    fn take_step(&mut self, tree: &mut Files, random: &mut Random) {
        self.handed.clone().into_iter().for_each(|handed| self.queue.receive(handed));
        if matches!(self.step, Step::Recorded(_) | Step::Worked) {
            self.pass_corrections();
        }
        self.step = match self.step.clone() {
            Step::Recorded(_) if self.queue.is_interrupted() => {
                self.write("user", "[Request interrupted by user]");
                self.happened.push("interrupted");
                self.end_turn()
            }
            Step::Ready => match self.first.take().or_else(|| self.queue.take(self.mode)) {
                Some(text) => Step::Received(self.queue.begin_turn(text)),
                None => {
                    if self.queue.ask(self.mode == Mode::Task && self.has_worked) {
                        self.exit = Some(Exit { code: Some(0), reason: "exited".into(), ..Exit::default() });
                    }
                    Step::Ready
                }
            },
            Step::Received(text) => {
                self.write("user", &text);
                self.open.extend(names_in(&text));
                Step::Recorded(random.index(8))
            }
            Step::Recorded(calls @ 1..) => {
                self.hear_corrections();
                Step::Recorded(calls - 1)
            }
            Step::Recorded(0) => {
                tree.extend(self.open.iter().cloned());
                Step::Worked
            }
            Step::Worked => {
                let done = std::mem::take(&mut self.open).join("\n");
                self.write("assistant", &format!("Done:\n{done}"));
                self.end_turn()
            }
        };
    }
}
