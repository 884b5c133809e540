//! The `send` command, which types into a runner's terminal without attaching.
//!
//! A retry must not type the text twice. Current nodes and agents prevent that by counting the bytes received under each request
//! id, but those of Stratavore's first release do not. So before a retry, the command checks that the bytes are counted.

use std::cell::Cell;
use std::process::ExitCode;

use clap::Args;
use stratavore_proto::v1::SendInputRequest;
use tonic::Status;
use uuid::Uuid;

use super::OK;
use crate::app::App;
use crate::client;
use crate::complete;
use crate::errors::{Exit, Failure, Result};
use crate::keys;

#[derive(Debug, Clone, Args)]
pub(crate) struct SendArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "RUNNER", add = complete::runners())]
    pub(crate) runner: String,
    /// Text to type, as it is (no newline is added); several words are joined by a blank.
    #[arg(value_name = "TEXT", required_unless_present = "keys")]
    pub(crate) text: Vec<String>,
    /// A key to press after the text: enter, tab, esc, up, f5, ctrl-c, alt-x, …
    #[arg(short = 'k', long = "key", value_name = "KEY", add = complete::keys())]
    pub(crate) keys: Vec<String>,
    /// Type even if another attached user is in control of the keyboard.
    #[arg(long)]
    pub(crate) steal: bool,
    /// Idempotency key: repeating the command with the same key types nothing again.
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<Uuid>,
}

/// What is known about earlier attempts under the same request id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EarlierAttempts {
    /// There was no earlier attempt.
    Nothing,
    /// A node refused the last attempt, so nothing was typed.
    Refused,
    /// An earlier attempt may have typed the text.
    Unknown,
}

/// Sends the text, and then the keys.
///
/// # Errors
/// Fails when a key name is unknown, when another user controls the keyboard, or when the cluster refuses the request.
pub(crate) async fn run(app: &App, args: SendArgs) -> Result<ExitCode> {
    let data = input_bytes(&args)?;
    let operation = format!("type into {}", args.runner);
    let request =
        SendInputRequest { runner: args.runner, data: data.into(), steal: args.steal, ..Default::default() };
    let earlier = Cell::new(if args.request_id.is_some() {
        EarlierAttempts::Unknown
    } else {
        EarlierAttempts::Nothing
    });
    // Set if the text may have been typed already, and a retry could type it again.
    let in_doubt = Cell::new(false);
    // `mutate` calls the closure once for each attempt.
    let sending = app.client()?.mutate(&operation, args.request_id, async |channel, request_id| {
        let mut terminal = client::terminal(channel);
        let request = SendInputRequest { request_id, ..request.clone() };
        if earlier.get() != EarlierAttempts::Nothing {
            // A request without data types nothing. Its reply shows whether the node and the agent count the bytes.
            let probe = SendInputRequest { data: Default::default(), ..request.clone() };
            // `taken` is the number of bytes that the runner has received under this request id.
            let counts_bytes = terminal.send_input(probe).await?.into_inner().taken.is_some();
            if !counts_bytes && earlier.get() == EarlierAttempts::Unknown {
                in_doubt.set(true);
                return Err(Status::failed_precondition("an older version cannot confirm what was typed"));
            }
        }
        earlier.set(EarlierAttempts::Unknown);
        let sent = terminal.send_input(request).await;
        // `is_reply` tells a refusal by a node from a transport error.
        if sent.as_ref().is_err_and(client::is_reply) {
            earlier.set(EarlierAttempts::Refused);
        }
        sent
    });
    match sending.await {
        Err(_) if in_doubt.get() => Err(Failure::new(Exit::Timeout, format!("cannot {operation}"))
            .cause("it may have been typed already: a node or host on an older version cannot confirm it")
            .next("stratavore screen RUNNER shows whether it was; if not, send it without --request-id")),
        sent => sent.and(OK),
    }
}

fn input_bytes(args: &SendArgs) -> Result<Vec<u8>> {
    let mut data = args.text.join(" ").into_bytes();
    for key in &args.keys {
        let bytes = keys::bytes(key).map_err(|why| {
            Failure::usage(format!("cannot press {key}")).cause(why).next("stratavore send --help")
        })?;
        data.extend(bytes);
    }
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(text: &[&str], keys: &[&str]) -> SendArgs {
        let owned = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect();
        SendArgs {
            runner: "r".to_owned(),
            text: owned(text),
            keys: owned(keys),
            steal: false,
            request_id: None,
        }
    }

    #[test]
    fn text_comes_before_keys_and_nothing_is_added() {
        assert_eq!(input_bytes(&args(&["echo", "hi"], &["enter"])).unwrap(), b"echo hi\r");
        assert_eq!(input_bytes(&args(&["ls"], &[])).unwrap(), b"ls");
        assert_eq!(input_bytes(&args(&[], &["ctrl-c", "up"])).unwrap(), b"\x03\x1b[A");
        assert_eq!(input_bytes(&args(&[], &["nokey"])).unwrap_err().exit(), Exit::Usage);
    }
}
