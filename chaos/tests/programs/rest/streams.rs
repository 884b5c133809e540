//! Tests the REST API's server-sent events, and terminal access with and without a WebSocket.

use std::net::TcpStream;

use data_encoding::BASE64;
use serde_json::{Value, json};
use stratavore_chaos::farm::Plan;
use stratavore_chaos::rest::{self, Events, Rest};
use tungstenite::{Message, WebSocket};

/// The projects of the next `count` events.
fn projects(events: &mut Events, count: usize) -> Vec<Value> {
    let messages = events.filter(|(name, _)| name == "message");
    let all = messages.flat_map(|(_, mut message)| message["events"].take().as_array().unwrap().clone());
    all.map(|mut event| event["project"].take()).take(count).collect()
}

#[test]
fn events_resume_after_the_last_id_without_a_gap_even_across_a_restart() {
    let mut farm = Plan::default().agents(0).start();
    let (api, path) =
        (Rest::certified(&farm, &farm.admin_context(), false), "events?follow=true&types=project.created");
    farm.project("before");
    let mut events = api.events(path);
    assert_eq!(events.next().unwrap().0, "heartbeat");
    let at_first = events.last_id.clone();
    farm.project("one");
    assert_eq!(projects(&mut events, 1), ["one"]);
    let after_one = events.last_id.clone();
    farm.stop_node_at(0);
    assert_eq!(
        events.last().unwrap().1["error"]["code"],
        "UNAVAILABLE",
        "an interrupted stream must end with an error"
    );
    farm.start_node();
    farm.project("two");
    assert_eq!(projects(&mut api.with("last-event-id", &at_first).events(path), 2), ["one", "two"]);
    assert_eq!(projects(&mut api.with("last-event-id", &after_one).events(path), 1), ["two"]);
    assert_eq!(api.events("events?types=project.created").last().unwrap().0, "end");
    api.get("events?types=nonsense").refused(400, "bad_argument");
}

pub(super) fn frames(socket: &mut WebSocket<TcpStream>) -> impl Iterator<Item = Value> {
    std::iter::from_fn(|| socket.read().ok().filter(Message::is_text))
        .map(|message| serde_json::from_str(message.to_text().unwrap()).unwrap())
}

/// Reads the terminal's messages until it has shown `wanted`.
pub(super) fn shows(messages: impl Iterator<Item = Value>, wanted: &str) -> Result<(), String> {
    let mut shown = Vec::new();
    for message in messages.take(20) {
        let data = message["output"]["data"].as_str().or_else(|| message["snapshot"]["data"].as_str());
        shown.extend(BASE64.decode(data.unwrap_or_default().as_bytes()).unwrap());
        if String::from_utf8_lossy(&shown).contains(wanted) {
            return Ok(());
        }
    }
    Err(format!("no {wanted:?} in {:?}", String::from_utf8_lossy(&shown)))
}

pub(super) fn typing(text: &str) -> Value {
    json!({"input": BASE64.encode(text.as_bytes())})
}

/// A command that prints each input line in upper case, so that its output differs from the terminal's echo.
pub(super) const SHOUTS: [&str; 3] = ["sh", "-c", "while read line; do echo \"$line\" | tr a-z A-Z; done"];

#[test]
fn a_terminal_is_typed_into_over_a_websocket_and_by_plain_requests_of_its_owner_only() {
    let (farm, nobody) = rest::farm_with_web(Plan::default());
    farm.project("web");
    let runner = farm.running("web", &[], &SHOUTS);
    let browser = nobody.admitted(&rest::device_link(&farm, &farm.admin_context()));
    let path = format!("runners/{runner}/terminal?open.steal=true&open.size.rows=24&open.size.cols=80");

    let mut socket = browser.socket(&path).unwrap();
    socket.send(Message::text(typing("one\r").to_string())).unwrap();
    shows(frames(&mut socket).map(|mut frame| frame["message"].take()), "ONE").unwrap();
    socket.send(Message::text(r#"{"nonsense":1}"#)).unwrap();
    assert_eq!(frames(&mut socket).last().unwrap()["error"]["reason"], "bad_argument");
    let mut missing = browser.socket("runners/none/terminal").unwrap();
    assert_eq!(frames(&mut missing).last().unwrap()["error"]["reason"], "runner_not_found");
    assert_eq!(nobody.socket(&path).err(), Some(401));
    assert_eq!(browser.with("origin", "https://other.example").socket(&path).err(), Some(403));

    let channel = "0123456789abcdef";
    let mut events = browser.events(&format!("{path}&channel={channel}"));
    let feed = |by: &Rest, text| by.post(&format!("channels/{channel}"), &json!([typing(text)]));
    feed(&nobody.bearing(&rest::api_token(&farm, "--as admin").1), "foreign\r")
        .refused(404, "channel_not_found");
    feed(&browser, "two\r").ok();
    shows(events.by_ref().map(|(_, data)| data), "TWO").unwrap();
    assert!(!browser.get(&format!("runners/{runner}/screen")).ok().to_string().contains("foreign"));
    farm.cli(&["kill", &runner, "--force"]).ok();
    assert_eq!(events.last().unwrap().0, "end");
}

#[test]
fn one_token_holds_a_bounded_number_of_streams() {
    let (farm, nobody) = rest::farm_with_web(Plan::default().agents(0));
    let api = nobody.bearing(&rest::api_token(&farm, "--as viewer").1);
    let open: Vec<_> = (0..128).map(|_| api.events("events?follow=true")).collect();
    api.get("events").refused(429, "too_many");
    drop(open);
    stratavore_chaos::eventually::eventually_true(
        "a free stream",
        stratavore_chaos::eventually::SOON,
        || api.get("events").status == 200,
    );
}
