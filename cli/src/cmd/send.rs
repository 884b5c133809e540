//! `send`: types into a runner's terminal without attaching.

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
    /// Even if somebody else has the keyboard.
    #[arg(long)]
    pub(crate) steal: bool,
    /// Idempotency key: under the same one it is typed once.
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<Uuid>,
}

/// What is known of the attempts before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EarlierAttempts {
    /// There was none.
    Nothing,
    /// A node has refused it for the moment.
    Refused,
    /// Nobody has said what came of it.
    Unknown,
}

/// Sends the text, then the keys; under one request id it is typed once.
///
/// # Errors
/// An unknown key, somebody else driving, or the cluster's refusal.
pub(crate) async fn run(app: &App, args: SendArgs) -> Result<ExitCode> {
    let data = typed(&args)?;
    let doing = format!("type into {}", args.runner);
    let request =
        SendInputRequest { runner: args.runner, data: data.into(), steal: args.steal, ..Default::default() };
    let before = Cell::new(if args.request_id.is_some() {
        EarlierAttempts::Unknown
    } else {
        EarlierAttempts::Nothing
    });
    let in_doubt = Cell::new(false);
    let sent = app.client()?.mutate(&doing, args.request_id, async |channel, request_id| {
        let mut terminal = client::terminal(channel);
        let request = SendInputRequest { request_id, ..request.clone() };
        if before.get() != EarlierAttempts::Nothing {
            // Without data it types nothing, and shows whether this path supports request ids: the first release does not.
            let question = SendInputRequest { data: Default::default(), ..request.clone() };
            let counted = terminal.send_input(question).await?.into_inner().taken.is_some();
            if !counted && before.get() == EarlierAttempts::Unknown {
                in_doubt.set(true);
                return Err(Status::failed_precondition("an older version cannot tell"));
            }
        }
        before.set(EarlierAttempts::Unknown);
        let sent = terminal.send_input(request).await;
        if sent.as_ref().is_err_and(client::is_reply) {
            before.set(EarlierAttempts::Refused);
        }
        sent
    });
    match sent.await {
        Err(_) if in_doubt.get() => Err(Failure::new(Exit::Timeout, format!("cannot {doing}"))
            .cause("it may have been typed already: an older version on the way cannot tell")
            .next("stratavore screen RUNNER shows whether it was; if not, send it without --request-id")),
        sent => sent.and(OK),
    }
}

fn typed(args: &SendArgs) -> Result<Vec<u8>> {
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
        assert_eq!(typed(&args(&["echo", "hi"], &["enter"])).unwrap(), b"echo hi\r");
        assert_eq!(typed(&args(&["ls"], &[])).unwrap(), b"ls");
        assert_eq!(typed(&args(&[], &["ctrl-c", "up"])).unwrap(), b"\x03\x1b[A");
        assert_eq!(typed(&args(&[], &["nokey"])).unwrap_err().exit(), Exit::Usage);
    }
}
