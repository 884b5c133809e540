//! Tests that typed text arrives exactly once despite failures, and that a program that does not read applies backpressure to the
//! sender.
//!
//! A viewer is a client attached to a runner's terminal. `taken` is the number of input bytes that the shim has confirmed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use stratavore_agent::runner::{Client, ClientError};
use stratavore_proto::typed::Typing;
use stratavore_proto::v1;
use stratavore_proto::v1::attach_request::Message as RequestMessage;

use super::support::*;

/// An upper bound for the input that the shim and the terminal buffer for a program that does not read. The test types far more.
const BUFFERED_MAX: u64 = 256 * 1024;

/// Numbered lines, which reveal lost, duplicated or reordered input.
fn lines(count: usize) -> String {
    (0..count).map(|line| format!("line {line}\n")).collect()
}

/// Starts a program that copies its input to a file. With `waits`, it begins reading only when the file `go` exists.
async fn start_copying(fixture: &Fixture, waits: bool) -> (Client, PathBuf) {
    let (file, go) = (fixture.path().join("typed.txt"), fixture.path().join("go"));
    let wait =
        if waits { format!("while [ ! -e {} ]; do sleep 0.02; done;", go.display()) } else { String::new() };
    let script = format!("stty -echo; {wait} cat > {}", file.display());
    (fixture.start(shell(&script, true)).await, file)
}

/// Ends the program with Ctrl-D, and asserts that it received exactly `typed`.
async fn finish_and_compare(client: &Client, file: &Path, typed: &str) {
    // It may still be reading what was typed before.
    while let Err(refused) = client.send_input(b"\x04".to_vec(), true, "test").await {
        assert!(matches!(&refused, ClientError::Refused { code, .. } if code == "input_full"), "{refused:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(end(client).await.exit.unwrap().code, Some(0));
    let got = std::fs::read_to_string(file).unwrap();
    let wrong = got.lines().zip(typed.lines()).find(|(got, typed)| got != typed);
    assert_eq!((wrong, got.len()), (None, typed.len()));
}

#[tokio::test]
async fn typed_text_arrives_once_over_connections_that_break() {
    let fixture = Fixture::new();
    let (client, file) = start_copying(&fixture, false).await;
    let text = lines(60_000);
    let mut typing = Typing::new("me".to_owned());
    typing.push(text.as_bytes());
    let mut connections = 0;
    while typing.waiting() > 0 {
        let mut viewer = Viewer::open(&client, counted_input("me", connections > 0)).await;
        assert_eq!(typing.on_connected(viewer.ready.taken), 0);
        assert!(viewer.ready.driver);
        // Each connection breaks with different data in flight.
        let messages = connections % 4;
        for _ in 0..messages {
            let Some(message) = typing.next_message() else { break };
            viewer.send(message).await;
        }
        if messages > 0 && connections % 3 == 1 && typing.waiting() > 0 {
            let before = viewer.taken;
            viewer.until("more input is confirmed", |viewer| viewer.taken > before).await;
        }
        connections += 1;
    }
    assert!(connections > 10, "{connections} connections");
    finish_and_compare(&client, &file, &text).await;
}

#[tokio::test]
async fn a_program_that_does_not_read_blocks_the_sender_and_no_input_is_lost() {
    let fixture = Fixture::new();
    let (client, file) = start_copying(&fixture, true).await;
    // More lines would be too slow: a terminal passes on 4 KiB at a time, and each piece needs three processes to be scheduled.
    let text = lines(60_000);
    let mut viewer = Viewer::open(&client, counted_input("me", false)).await;
    let (requests, typed) = (viewer.requests(), text.clone());
    // This sender writes everything at once, without waiting for confirmations.
    let sender = tokio::spawn(async move {
        let mut offset = 0;
        for piece in typed.as_bytes().chunks(1_000) {
            let message =
                Some(RequestMessage::Typed(v1::AttachTyped { offset, data: piece.to_vec().into() }));
            requests.send(v1::AttachRequest { message }).await.unwrap();
            offset += piece.len() as u64;
        }
    });
    viewer.until("some input is confirmed", |viewer| viewer.taken > Some(0)).await;
    // Each screen request runs the shim's event loop. After 200 without progress, the shim has stopped reading input.
    let mut idle_polls = 0;
    while idle_polls < 200 {
        client.screen().await.unwrap();
        let before = viewer.taken;
        viewer.process_pending();
        idle_polls = if viewer.taken == before { idle_polls + 1 } else { 0 };
    }
    assert!(viewer.taken < Some(BUFFERED_MAX), "{:?} of {} bytes", viewer.taken, text.len());
    assert!(!sender.is_finished());
    std::fs::write(fixture.path().join("go"), "").unwrap();
    viewer.until("all input is confirmed", |viewer| viewer.taken == Some(text.len() as u64)).await;
    sender.await.unwrap();
    finish_and_compare(&client, &file, &text).await;
}

#[tokio::test]
async fn a_reconnecting_viewer_does_not_displace_a_newer_driver() {
    let fixture = Fixture::new();
    let client = fixture.start(shell("stty -echo; while read line; do echo said:$line; done", true)).await;
    let anna = Viewer::try_open(&client, counted_input("anna", false), "anna").await.unwrap();
    let mut bert = Viewer::try_open(&client, counted_input("bert", true), "bert").await.unwrap();
    // Anna reconnects while her old connection is still open, as it would be if its node had died.
    let mut again = Viewer::try_open(&client, counted_input("anna", true), "anna").await.unwrap();
    assert_eq!((again.ready.driver, again.ready.driver_name.as_str()), (false, "bert"));
    let stray = v1::AttachTyped { offset: 0, data: "anna\n".into() };
    again.send(RequestMessage::Typed(stray.clone())).await;
    anna.send(RequestMessage::Typed(stray)).await;
    bert.send(RequestMessage::Typed(v1::AttachTyped { offset: 0, data: "bert\n".into() })).await;
    bert.until_text("said:bert").await;
    again.until_text("said:bert").await;
    assert!(!again.text().contains("said:anna"));
    assert_eq!(again.taken, Some(0));
    // Bert reconnects and is the driver again: his own old connection does not block him.
    let back = Viewer::try_open(&client, counted_input("bert", false), "bert").await.unwrap();
    assert_eq!((back.ready.driver, back.ready.taken), (true, Some(5)));
}

#[tokio::test]
async fn input_resent_with_the_same_request_id_is_typed_once() {
    let fixture = Fixture::new();
    let (client, file) = start_copying(&fixture, false).await;
    for _ in 0..3 {
        assert_eq!(client.send_input_once(b"one\n".to_vec(), false, "script", "1").await.unwrap(), Some(4));
        assert_eq!(client.send_input_once(b"two\n".to_vec(), false, "script", "2").await.unwrap(), Some(4));
    }
    assert_eq!(client.send_input_once(Vec::new(), false, "script", "3").await.unwrap(), Some(0));
    assert_eq!(client.send_input_once(b"one\n".to_vec(), false, "script", "3").await.unwrap(), Some(4));
    finish_and_compare(&client, &file, "one\ntwo\none\n").await;
    // A retry gets the same result even after the program has ended, since the input itself may have ended it.
    assert_eq!(client.send_input_once(b"two\n".to_vec(), false, "script", "2").await.unwrap(), Some(4));
    match client.send_input_once(b"late\n".to_vec(), false, "script", "4").await {
        Err(ClientError::Refused { code, .. }) => assert_eq!(code, "runner_ended"),
        other => panic!("{other:?}"),
    }
}
