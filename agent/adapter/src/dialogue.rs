//! A program's side of a task or chat, as a state machine: JSON lines in, effects out. `drive` executes the effects.

use serde_json::{Value, json};

use crate::said::{self, Loose};
use crate::{Activity, TranscriptEntry, questions};

pub(crate) trait Dialogue {
    fn begin(&mut self) -> Vec<Effect>;

    fn hear(&mut self, line: &Value) -> Vec<Effect>;

    /// Begins a turn. Only after [`Effect::Ready`].
    fn tell(&mut self, message: &str) -> Vec<Effect>;

    /// `answers` has one for each part of the question, or is empty if nobody can answer.
    fn answer(&mut self, _request: &Value, _answers: &[String]) -> Vec<Effect> {
        Vec::new()
    }

    /// Asks the program to end the running turn. [`Effect::Ready`] follows as usual.
    fn interrupt(&mut self) -> Vec<Effect> {
        Vec::new()
    }

    /// Whether an answer can tell the model why it is a denial. Else the reason is the next message.
    fn takes_reasons(&self) -> bool {
        false
    }

    /// About twice a second during a turn.
    fn tick(&mut self) -> Vec<Effect> {
        Vec::new()
    }

    /// The program takes one message. It is started again for the next.
    fn is_single(&self) -> bool {
        false
    }
}

#[derive(Debug)]
pub(crate) enum Effect {
    /// A line for the program.
    Send(String),
    Show(TranscriptEntry),
    /// A line for a transcript that we write ourselves.
    Record(&'static str, Value),
    Identify(String),
    /// Working or throttled.
    Busy(Activity),
    Ask(Question),
    /// The question with this id needs no answer any more.
    Withdraw(Value),
    /// Ready for the next message; carries the error that ended the last turn.
    Ready(Option<String>),
    /// There is no way on.
    GiveUp(String),
}

impl Effect {
    pub(crate) fn send(line: &Value) -> Effect {
        Effect::Send(line.to_string())
    }

    pub(crate) fn note(text: &str) -> Effect {
        Effect::Show(TranscriptEntry::note(text))
    }

    /// A request of JSON-RPC. No method is called twice at a time, so its name serves as the id.
    pub(crate) fn call(method: &str, params: &Value) -> Effect {
        Effect::send(&json!({"jsonrpc": "2.0", "id": method, "method": method, "params": params}))
    }

    pub(crate) fn reply(request: &Value, result: &Value) -> Effect {
        Effect::send(&json!({"jsonrpc": "2.0", "id": request["id"], "result": result}))
    }

    /// A request without a reply would make the program wait for ever.
    pub(crate) fn unknown_method(request: &Value) -> Effect {
        let error = json!({"code": -32601, "message": "Method not found"});
        Effect::send(&json!({"jsonrpc": "2.0", "id": request["id"], "error": error}))
    }
}

#[derive(Debug)]
pub(crate) struct Question {
    pub(crate) id: Value,
    /// The line that asked.
    pub(crate) request: Value,
    /// Each is answered by one typed line.
    pub(crate) parts: Vec<Part>,
}

#[derive(Debug)]
pub(crate) struct Part {
    /// What the session waits for.
    pub(crate) what: String,
    /// Not truncated: users must see everything that they allow.
    pub(crate) shown: String,
    pub(crate) asked: questions::Question,
}

impl Part {
    pub(crate) fn permission(call: &str, asked: questions::Question) -> Part {
        let shown = format!("? Allow {}\n  Type yes, always or no.", said::cut(call, usize::MAX));
        Part { what: said::one_line(&format!("permission for {call}")), shown, asked }
    }

    /// From `{question, options: [{label}]}`.
    pub(crate) fn choice(question: &Value) -> Part {
        let text = question["question"].text();
        let asked = questions::Question::options(question);
        let listed: String =
            (1..).zip(&asked.choices).map(|(number, label)| format!("  {number}. {label}\n")).collect();
        let shown = said::cut(&format!("? {text}\n{listed}  Type a number or your own answer."), usize::MAX);
        Part { what: said::one_line(&format!("an answer to: {text}")), shown, asked }
    }

    /// Numbers stand for their options.
    pub(crate) fn resolve(&self, typed: &str) -> String {
        let options = if self.asked.has_options() { self.asked.choices.as_slice() } else { &[] };
        let option =
            |number: &str| options.get(number.trim().parse::<usize>().ok()?.checked_sub(1)?).cloned();
        typed
            .split(',')
            .map(option)
            .collect::<Option<Vec<_>>>()
            .map_or_else(|| typed.to_owned(), |all| all.join(", "))
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum PermissionAnswer {
    Once,
    Always,
    No,
}

impl PermissionAnswer {
    /// Only a clear yes allows.
    pub(crate) fn of(answers: &[String]) -> PermissionAnswer {
        match answers.concat().trim().to_lowercase().as_str() {
            "y" | "yes" | "allow" => PermissionAnswer::Once,
            "always" => PermissionAnswer::Always,
            _ => PermissionAnswer::No,
        }
    }
}
