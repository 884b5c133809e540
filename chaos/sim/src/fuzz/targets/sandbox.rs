//! Fuzzes the reader of what the first process of a sandbox sends to the host. A program in the sandbox could send it instead.

use std::io::Write;
use std::os::unix::net::UnixStream;

use stratavore_agent::sans_io::{Exit, Ready, receive_from_sandbox};

use crate::fuzz::{Form, Target};

/// A socket takes so much without a reader.
const BYTES_MAX: usize = 64 * 1024;

pub(super) const TARGET: Target = Target {
    name: "sandbox",
    about: "messages from a sandbox: the reader ends when they do, and one message's bytes never count for the next",
    #[rustfmt::skip]
    form: Form::Text(&[
        "\0\0\0\0", "\0\0\0\u{2}", "\u{7f}\u{7f}\u{7f}\u{7f}", "{", "}", "[", "\"", ":", ",", "\"env\"", "\"Code\"", "\"Signal\"", "null",
        "-1", "4294967296", "\\u0000", "\\ud800",
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let input = &input[..input.len().min(BYTES_MAX)];
    let (mut inside, outside) = UnixStream::pair().unwrap_or_else(|error| panic!("no socket: {error}"));
    inside.write_all(input).unwrap_or_else(|error| panic!("cannot write: {error}"));
    drop(inside);
    let is_ready = receive_from_sandbox::<Ready>(&outside).is_ok();
    let exit = receive_from_sandbox::<Exit>(&outside).ok().map(|(exit, _)| exit);
    if let Some(exit) = exit {
        let second =
            split(input).and_then(|(_, rest)| split(rest)).map(|(json, _)| serde_json::from_slice(json).ok());
        assert_eq!(second, Some(Some(exit)));
    }
    u64::from(is_ready) + 2 * u64::from(exit.is_some())
}

/// The first message, as far as it has arrived, and what follows it.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    Some(rest.split_at(rest.len().min(u32::from_be_bytes(*length) as usize)))
}

fn examples() -> Vec<Vec<u8>> {
    let framed =
        |json: &str| [&u32::try_from(json.len()).unwrap_or(0).to_be_bytes(), json.as_bytes()].concat();
    let ready = r#"{"has_shell":true,"has_git":false,"env":{"PATH":"/usr/bin"}}"#;
    [[ready, r#"{"Code":0}"#], ["{}", r#"{"Signal":9}"#]]
        .map(|messages| messages.map(framed).concat())
        .to_vec()
}
