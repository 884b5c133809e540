//! The protocol between Stratavore and a coding agent (such as Claude Code) that runs without its terminal user interface, and
//! exchanges lines of JSON instead.
//!
//! Each coding agent's protocol is a [`Dialogue`]: a state machine that takes the JSON lines that the coding agent prints, and
//! returns [`Effect`]s. The module `drive` runs the coding agent and executes the effects.

use serde_json::{Value, json};

use crate::images::Image;
use crate::transcript_text::{self, LenientJson};
use crate::{Activity, TranscriptEntry, questions};

pub(crate) trait Dialogue {
    /// Called once, when the coding agent has started.
    fn begin(&mut self) -> Vec<Effect>;

    /// Called for each JSON line that the coding agent prints.
    fn on_output(&mut self, line: &Value) -> Vec<Effect>;

    /// Begins a turn with the user's message. Called only after [`Effect::Ready`].
    fn send_message(&mut self, message: &str, images: &[Image]) -> Vec<Effect>;

    /// Like [`Self::send_message`], for a slash command and what the model must know with it.
    fn send_command(&mut self, command: &str, notice: &str, images: &[Image]) -> Vec<Effect> {
        self.send_message(&format!("{command}\n\n{notice}"), images)
    }

    /// Whether the coding agent gets this image with the next message.
    fn takes(&self, _: &Image) -> bool {
        true
    }

    /// Replies to a [`Question`]. `request` is the JSON line that asked it. `answers` has one entry for each part of the
    /// question, or is empty if nobody can answer.
    fn answer(&mut self, _request: &Value, _answers: &[String]) -> Vec<Effect> {
        Vec::new()
    }

    /// Gives the running turn a message, which the model gets with its next step. [`Effect::Heard`] with `id` follows, unless the turn
    /// ends without the message. Returns `None` if the coding agent cannot take it now.
    fn correct(&mut self, _id: &str, _message: &str, _images: &[Image]) -> Option<Vec<Effect>> {
        None
    }

    /// Asks the coding agent to end the running turn. [`Effect::Ready`] follows as usual.
    fn interrupt(&mut self) -> Vec<Effect> {
        Vec::new()
    }

    /// Whether the coding agent accepts a reason when the user denies it a permission. If not, the user's reason is sent as the
    /// next message.
    fn accepts_denial_reason(&self) -> bool {
        false
    }

    /// Called about twice a second during a turn.
    fn tick(&mut self) -> Vec<Effect> {
        Vec::new()
    }

    /// Whether the coding agent exits after one message, so that it must be started again for the next.
    fn takes_one_message(&self) -> bool {
        false
    }
}

#[derive(Debug)]
pub(crate) enum Effect {
    /// Write this line to the coding agent's stdin.
    Send(String),
    /// Print this entry for the user.
    Show(TranscriptEntry),
    /// Append a JSON line to the transcript file with the given name. This is for coding agents that write no transcript
    /// themselves.
    AppendToTranscript(&'static str, Value),
    /// Keep this permission update for the session's later runs.
    KeepAllowed(Value),
    /// The coding agent has reported its id for the conversation.
    SetConversationId(String),
    /// The coding agent is in the middle of a turn. The activity is `Working`, or `Throttled` by the model provider's rate limit.
    Busy(Activity),
    /// The descriptions of all that the coding agent runs in the background now. It begins a turn by itself when one of them ends.
    Background(Vec<String>),
    /// Ask the user this question.
    Ask(Question),
    /// Withdraw the question with this id, because it no longer needs an answer.
    Withdraw(Value),
    /// The conversation has the message with this id from [`Dialogue::correct`].
    Heard(String),
    /// Send the coding agent SIGINT, with which it ends its turn and exits.
    Signal,
    /// Says why the turn is about to fail.
    Diagnose(crate::failure::Symptom),
    /// The coding agent is ready for the next message. If the last turn failed, this holds the error.
    Ready(Option<String>),
    /// The coding agent cannot continue, for this reason.
    Abort(String),
}

impl Effect {
    pub(crate) fn send(line: &Value) -> Effect {
        Effect::Send(line.to_string())
    }

    /// Shows the user a notice that is not part of the conversation.
    pub(crate) fn note(text: &str) -> Effect {
        Effect::Show(TranscriptEntry::note(text))
    }

    /// Sends a JSON-RPC request. The method's name serves as the id, since no caller has to tell two responses to one method
    /// apart.
    pub(crate) fn rpc_request(method: &str, params: &Value) -> Effect {
        Effect::send(&json!({"jsonrpc": "2.0", "id": method, "method": method, "params": params}))
    }

    pub(crate) fn rpc_reply(request: &Value, result: &Value) -> Effect {
        Effect::send(&json!({"jsonrpc": "2.0", "id": request["id"], "result": result}))
    }

    /// Replies with an error to a request that is not supported. Without a reply the coding agent would wait for ever.
    pub(crate) fn unknown_method(request: &Value) -> Effect {
        let error = json!({"code": -32601, "message": "Method not found"});
        Effect::send(&json!({"jsonrpc": "2.0", "id": request["id"], "error": error}))
    }
}

#[derive(Debug)]
pub(crate) struct Question {
    pub(crate) id: Value,
    /// The JSON line in which the coding agent asked the question.
    pub(crate) request: Value,
    /// A coding agent can ask several things at once. The user answers each part with one line.
    pub(crate) parts: Vec<Part>,
}

#[derive(Debug)]
pub(crate) struct Part {
    /// A one-line summary that says what the coding agent is waiting for. It is shown in the session's status.
    pub(crate) summary: String,
    /// The text that is printed for the user. It is not truncated, because users must see the whole action before they allow it.
    pub(crate) display_text: String,
    /// The same question for the inbox.
    pub(crate) for_inbox: questions::Question,
}

impl Part {
    /// Builds a part that asks for permission to use a tool. `tool_call` describes the tool and its arguments.
    pub(crate) fn permission(tool_call: &str, for_inbox: questions::Question) -> Part {
        let display_text = format!(
            "? Allow {}\n  Type yes, always or no.",
            transcript_text::sanitize(tool_call, usize::MAX)
        );
        Part {
            summary: transcript_text::one_line(&format!("permission for {tool_call}")),
            display_text,
            for_inbox,
        }
    }

    /// Builds a multiple-choice part from JSON of the form `{question, options: [{label}]}`.
    pub(crate) fn choice(question: &Value) -> Part {
        let text = question["question"].text();
        let for_inbox = questions::Question::multiple_choice(question);
        let numbered_choices: String =
            (1..).zip(&for_inbox.choices).map(|(number, label)| format!("  {number}. {label}\n")).collect();
        let display_text = transcript_text::sanitize(
            &format!("? {text}\n{numbered_choices}  Type a number or your own answer."),
            usize::MAX,
        );
        Part { summary: transcript_text::one_line(&format!("an answer to: {text}")), display_text, for_inbox }
    }

    /// If the typed line is a comma-separated list of option numbers, returns the labels of these options. Otherwise returns the
    /// line.
    pub(crate) fn expand_option_numbers(&self, typed: &str) -> String {
        let options =
            if self.for_inbox.is_multiple_choice() { self.for_inbox.choices.as_slice() } else { &[] };
        let label_of =
            |number: &str| options.get(number.trim().parse::<usize>().ok()?.checked_sub(1)?).cloned();
        typed
            .split(',')
            .map(label_of)
            .collect::<Option<Vec<_>>>()
            .map_or_else(|| typed.to_owned(), |labels| labels.join(", "))
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum PermissionAnswer {
    AllowOnce,
    AllowAlways,
    Deny,
}

impl PermissionAnswer {
    /// Parses what the user typed. Anything that is not recognised counts as a denial.
    pub(crate) fn parse(answers: &[String]) -> PermissionAnswer {
        match answers.concat().trim().to_lowercase().as_str() {
            "y" | "yes" | "allow" => PermissionAnswer::AllowOnce,
            "always" => PermissionAnswer::AllowAlways,
            _ => PermissionAnswer::Deny,
        }
    }
}
