//! The `send` command, which types into a runner's terminal without attaching to that terminal. For a chat or task, the node
//! stores each line as a message instead.
//!
//! A retry must not type the text twice. The runner's shim prevents that by counting the bytes that it receives under each
//! request id. A shim outlives upgrades, and might be too old to count. So before a retry, the command checks whether the bytes are
//! being counted.

use std::cell::Cell;
use std::process::ExitCode;

use clap::Args;
use stratavore_adapter::Kind;
use stratavore_proto::SessionState;
use stratavore_proto::v1::{SendInputRequest, SendInputResponse};
use tonic::Status;
use uuid::Uuid;

use crate::app::App;
use crate::client;
use crate::complete;
use crate::errors::{Exit, Failure, OK, Result};
use crate::{keys, session, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct SendArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "RUNNER", add = complete::runners())]
    pub(crate) runner: String,
    /// Text to type. No newline is added, and several arguments are joined with spaces.
    #[arg(value_name = "TEXT", required_unless_present = "keys")]
    pub(crate) text: Vec<String>,
    /// A key to press after the text: enter, tab, esc, up, f5, ctrl-c, alt-x, …
    #[arg(short = 'k', long = "key", value_name = "KEY", add = complete::keys())]
    pub(crate) keys: Vec<String>,
    /// Type even if another attached user is in control of the keyboard.
    #[arg(long)]
    pub(crate) steal: bool,
    /// If the command is repeated with the same request id, the input is typed only once.
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<Uuid>,
}

/// What is known about earlier attempts under the same request id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EarlierAttempts {
    /// There was no earlier attempt.
    NotMade,
    /// A node refused the last attempt, so nothing was typed.
    Refused,
    /// An earlier attempt might have typed the text.
    OutcomeUnknown,
}

/// Sends the text, and then the keys.
///
/// # Errors
/// Fails when a key name is unknown, when another user controls the keyboard, or when the cluster refuses the request.
pub(crate) async fn run(app: &App, args: SendArgs) -> Result<ExitCode> {
    let name = args.runner.clone();
    let is_interrupt = input_bytes(&args)?.contains(&0x03);
    let sent = match Box::pin(send(app, args)).await {
        Err(failure) if failure.exit_status() == Exit::Conflict && is_resting_agent(app, &name).await => {
            let next = format!("`stratavore run --continue {name} TEXT` resumes it with that message");
            return Err(failure
                .cause(format!("{name} has ended, so the text was not delivered"))
                .advise(next));
        }
        sent => sent?,
    };
    // The message is stored, so a failure of this look must not fail the command.
    if sent.stored
        && let Ok(found) = Box::pin(super::describe::fetch_runner(app, &name)).await
        && found.runner.is_some_and(|runner| SessionState::parse(&runner.activity) == SessionState::Paused)
    {
        view::print_message(&format!(
            "{name} is paused; the message waits until you run `stratavore unpause {name}`"
        ));
    }
    if sent.stored && is_interrupt {
        view::print_message(&format!(
            "{name} ends its running tool call, and goes on without it; `stratavore run --continue {name} TEXT` tells it more, \
             and `stratavore kill {name}` stops it"
        ));
    }
    if sent.unfinished {
        view::print_message(&format!(
            "the message waits for its line end; to finish it, run `stratavore send {name} --key enter`. \
             `stratavore run --continue {name} TEXT` sends a whole message, and shows the answer"
        ));
    }
    OK
}

async fn is_resting_agent(app: &App, name: &str) -> bool {
    let found = session::get(app, name).await;
    found.is_ok_and(|found| !found.live && session::coding_agent_kind(&found) != Kind::Command)
}

pub(super) async fn send(app: &App, args: SendArgs) -> Result<SendInputResponse> {
    let data = input_bytes(&args)?;
    let operation = format!("type into {}", args.runner);
    let request =
        SendInputRequest { runner: args.runner, data: data.into(), steal: args.steal, ..Default::default() };
    // A request id that the user gave might have been used by an earlier run of this command.
    let earlier_attempts = Cell::new(if args.request_id.is_some() {
        EarlierAttempts::OutcomeUnknown
    } else {
        EarlierAttempts::NotMade
    });
    // Set if the text might have been typed already, and a retry could type it again.
    let is_retry_unsafe = Cell::new(false);
    // The closure is called once for each attempt.
    let sending = app.client()?.mutate(&operation, args.request_id, async |channel, request_id| {
        let mut terminal = client::terminal(channel);
        let request = SendInputRequest { request_id, ..request.clone() };
        if earlier_attempts.get() != EarlierAttempts::NotMade {
            // A request without data types nothing. Its reply shows whether the shim counts the bytes.
            let probe = SendInputRequest { data: Default::default(), ..request.clone() };
            // `taken` is the number of bytes that the runner has received under this request id.
            let counted = terminal.send_input(probe).await?;
            if counted.get_ref().taken >= Some(request.data.len() as u64) {
                return Ok(counted);
            }
            if counted.get_ref().taken.is_none() && earlier_attempts.get() == EarlierAttempts::OutcomeUnknown
            {
                is_retry_unsafe.set(true);
                return Err(Status::failed_precondition("the runner cannot confirm what was typed"));
            }
        }
        earlier_attempts.set(EarlierAttempts::OutcomeUnknown);
        let sent = terminal.send_input(request).await;
        // An error that a node sent is a refusal. After a transport error, the outcome stays unknown.
        if sent.as_ref().is_err_and(client::is_from_node) {
            earlier_attempts.set(EarlierAttempts::Refused);
        }
        sent
    });
    match sending.await {
        Err(_) if is_retry_unsafe.get() => Err(Failure::new(Exit::Timeout, format!("cannot {operation}"))
            .cause("the input might have been typed already, and the runner was started by a release that cannot confirm that")
            .advise("run `stratavore screen RUNNER` to check; if the input is missing, send it again without --request-id")),
        result => result,
    }
}

fn input_bytes(args: &SendArgs) -> Result<Vec<u8>> {
    let mut data = args.text.join(" ").into_bytes();
    for key in &args.keys {
        let bytes = keys::bytes_for_key(key).map_err(|cause| {
            Failure::usage(format!("cannot press {key}")).cause(cause).advise("stratavore send --help")
        })?;
        data.extend(bytes);
    }
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send_args(text: &[&str], keys: &[&str]) -> SendArgs {
        let to_strings = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect();
        SendArgs {
            runner: "r".to_owned(),
            text: to_strings(text),
            keys: to_strings(keys),
            steal: false,
            request_id: None,
        }
    }

    #[test]
    fn text_comes_before_keys_and_nothing_is_added() {
        assert_eq!(input_bytes(&send_args(&["echo", "hi"], &["enter"])).unwrap(), b"echo hi\r");
        assert_eq!(input_bytes(&send_args(&["ls"], &[])).unwrap(), b"ls");
        assert_eq!(input_bytes(&send_args(&[], &["ctrl-c", "up"])).unwrap(), b"\x03\x1b[A");
        assert_eq!(input_bytes(&send_args(&[], &["nokey"])).unwrap_err().exit_status(), Exit::Usage);
    }
}
