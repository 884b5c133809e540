//! The protocol between Stratavore and an agent program that runs as a task or chat, that is, without its own screen.
//!
//! Each program's protocol is a [`Dialogue`]: a state machine that takes the program's JSON lines and returns [`Effect`]s. The
//! module `drive` runs the program and executes the effects. A turn is one message from the user and all the work that follows from
//! it.

use serde_json::{Value, json};

use crate::readable::{self, LenientJson};
use crate::{Activity, TranscriptEntry, questions};

pub(crate) trait Dialogue {
    /// Called once, when the program has started.
    fn begin(&mut self) -> Vec<Effect>;

    /// Called for each JSON line that the program prints.
    fn on_output(&mut self, line: &Value) -> Vec<Effect>;

    /// Begins a turn with the user's message. Called only after [`Effect::Ready`].
    fn send_message(&mut self, message: &str) -> Vec<Effect>;

    /// Replies to the [`Question`] that the line `request` asked. `answers` has one entry for each part of the question, or is
    /// empty if nobody can answer.
    fn answer(&mut self, _request: &Value, _answers: &[String]) -> Vec<Effect> {
        Vec::new()
    }

    /// Asks the program to end the running turn. [`Effect::Ready`] follows as usual.
    fn interrupt(&mut self) -> Vec<Effect> {
        Vec::new()
    }

    /// Whether a denial can carry the user's reason to the model. If not, the reason is sent as the next message.
    fn accepts_denial_reason(&self) -> bool {
        false
    }

    /// Called about twice a second during a turn.
    fn tick(&mut self) -> Vec<Effect> {
        Vec::new()
    }

    /// Whether the program exits after one message, so that it must be started again for the next.
    fn takes_one_message(&self) -> bool {
        false
    }
}

#[derive(Debug)]
pub(crate) enum Effect {
    /// Write this line to the program's stdin.
    Send(String),
    /// Print this entry for the user.
    Show(TranscriptEntry),
    /// Append a line to the named transcript file. This is for programs that write no transcript themselves.
    Record(&'static str, Value),
    /// The program has reported its id for the conversation.
    SetConversationId(String),
    /// The program is within a turn. The activity is `Working` or `Throttled`.
    Busy(Activity),
    Ask(Question),
    /// The question with this id needs no answer any more.
    Withdraw(Value),
    /// Ready for the next message; carries the error that ended the last turn.
    Ready(Option<String>),
    /// The program cannot continue, for this reason.
    Abort(String),
}

impl Effect {
    pub(crate) fn send(line: &Value) -> Effect {
        Effect::Send(line.to_string())
    }

    pub(crate) fn note(text: &str) -> Effect {
        Effect::Show(TranscriptEntry::note(text))
    }

    /// Sends a JSON-RPC request. Two calls of one method are never pending at the same time, so the method's name serves as the id.
    pub(crate) fn call(method: &str, params: &Value) -> Effect {
        Effect::send(&json!({"jsonrpc": "2.0", "id": method, "method": method, "params": params}))
    }

    pub(crate) fn reply(request: &Value, result: &Value) -> Effect {
        Effect::send(&json!({"jsonrpc": "2.0", "id": request["id"], "result": result}))
    }

    /// Replies with an error to a request that is not supported. Without a reply the program would wait for ever.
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
    /// A program may ask several things at once. The user answers each part with one line.
    pub(crate) parts: Vec<Part>,
}

#[derive(Debug)]
pub(crate) struct Part {
    /// A one-line summary for the session's status.
    pub(crate) summary: String,
    /// The text that the chat prints. It is not truncated, because users must see everything that they allow.
    pub(crate) display_text: String,
    /// The same question for the inbox, the cluster's list of everything that waits for a person.
    pub(crate) for_inbox: questions::Question,
}

impl Part {
    pub(crate) fn permission(call: &str, for_inbox: questions::Question) -> Part {
        let display_text =
            format!("? Allow {}\n  Type yes, always or no.", readable::sanitize(call, usize::MAX));
        Part { summary: readable::one_line(&format!("permission for {call}")), display_text, for_inbox }
    }

    /// Builds a multiple-choice part from JSON of the form `{question, options: [{label}]}`.
    pub(crate) fn choice(question: &Value) -> Part {
        let text = question["question"].text();
        let for_inbox = questions::Question::options(question);
        let listed: String =
            (1..).zip(&for_inbox.choices).map(|(number, label)| format!("  {number}. {label}\n")).collect();
        let display_text =
            readable::sanitize(&format!("? {text}\n{listed}  Type a number or your own answer."), usize::MAX);
        Part { summary: readable::one_line(&format!("an answer to: {text}")), display_text, for_inbox }
    }

    /// If the typed line is a comma-separated list of option numbers, returns the labels of these options. Otherwise returns the
    /// line.
    pub(crate) fn resolve(&self, typed: &str) -> String {
        let options = if self.for_inbox.has_options() { self.for_inbox.choices.as_slice() } else { &[] };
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
