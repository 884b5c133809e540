//! Sends notifications to a topic of ntfy, a push notification service, and receives people's answers from ntfy. When a coding
//! agent asks a question, the notification has a button for each choice. Each button carries a ticket, a signed string that names
//! the question and the choice. Pressing the button publishes the ticket to the reply topic `TOPIC-answers`, to which the
//! cluster's leader subscribes.
//!
//! A channel's destination is the URL of a topic, with an optional access token.

use std::time::Duration;

use reqwest::{Client, RequestBuilder};
use serde::Deserialize;
use serde_json::{Value, json};
use stratavore_model::Rejected;
use stratavore_model::inbox::channel::{ChannelRecord, Destination};
use url::Url;

use crate::notify::answer::VerifiedTicket;
use crate::notify::http::{self, ServiceError};
use crate::notify::listen::Listener;
use crate::notify::message::Message;

const REPLY_SUFFIX: &str = "-answers";
/// The maximum length of a topic name. ntfy allows 64 characters, and the reply topic's longer name must fit too.
const TOPIC_MAX: usize = 64 - REPLY_SUFFIX.len();
/// The minimum length at which a topic name counts as secret. On a server without authentication, anyone who guesses the name can
/// press the buttons.
pub(in crate::notify) const SECRET_TOPIC_MIN: usize = 24;
/// The maximum number of buttons in a notification. ntfy calls them actions.
const ACTIONS_MAX: usize = 3;
const LINE_BYTES_MAX: usize = 64 * 1024;
/// Somebody waits for `notify add` meanwhile.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause after each received line. Anybody can write to a reply topic, and a flood must not keep the leader busy.
const PAUSE_PER_LINE: Duration = Duration::from_millis(20);

/// One line of the JSON stream that ntfy sends to a subscriber.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StreamLine {
    id: String,
    event: String,
    message: String,
}

fn topic(url: &Url) -> &str {
    url.path().rsplit('/').next().unwrap_or_default()
}

/// Returns the URL with `name` in place of the topic.
fn with_topic(url: &Url, name: &str) -> Url {
    let mut new_url = url.clone();
    new_url.set_path(&format!("{}{name}", url.path().strip_suffix(topic(url)).unwrap_or("/")));
    new_url
}

/// Checks the form of a topic's URL and of an access token. An empty token is allowed.
pub(in crate::notify) fn check_url_and_token(url: &Url, token: &str) -> Result<(), Rejected> {
    let has_valid_chars =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    // The URL goes into the buttons, so it must not contain credentials.
    let has_no_credentials = url.username().is_empty() && url.password().is_none() && url.query().is_none();
    if !has_no_credentials || !(1..=TOPIC_MAX).contains(&topic(url).len()) || !has_valid_chars(topic(url)) {
        let message = format!(
            "the URL must end in a topic (up to {TOPIC_MAX} letters, digits, - and _), with no user name, password or query"
        );
        return Err(Rejected::bad_argument("url", message, "write it like https://ntfy.sh/TOPIC"));
    }
    if !has_valid_chars(token) {
        return Err(Rejected::bad_argument(
            "token",
            "that is not an ntfy access token",
            "ntfy access tokens begin with tk_",
        ));
    }
    Ok(())
}

pub(in crate::notify) fn has_short_name(destination: &Destination) -> bool {
    super::parse_url(destination).is_ok_and(|url| topic(&url).len() < SECRET_TOPIC_MIN)
}

/// Whether the server lets somebody without a login read the topic, or `None` if it does not say. Having a token proves nothing:
/// by default, a server with accounts is open to everybody.
pub(in crate::notify) async fn is_open_to_strangers(
    client: &Client,
    destination: &Destination,
) -> Option<bool> {
    let url = super::parse_url(destination).ok()?;
    let request = client
        .get(with_topic(&url, &format!("{}/json", topic(&url))))
        .query(&[("poll", "1"), ("since", "1s")]);
    match request.timeout(PROBE_TIMEOUT).send().await.ok()?.status().as_u16() {
        200..=299 => Some(true),
        401 | 403 => Some(false),
        _ => None,
    }
}

/// ntfy decodes `=?…?=` as in a mail header, also in JSON. A zero-width space keeps it text.
fn as_plain_text(text: &str) -> String {
    text.replace("=?", "=\u{200b}?")
}

fn with_access_token(request: RequestBuilder, destination: &Destination) -> RequestBuilder {
    match super::credential(destination) {
        "" => request,
        token => request.bearer_auth(token),
    }
}

/// Publishes to the destination's topic. The request is JSON, because ntfy's other format puts the title and buttons
/// into HTTP headers, which cannot hold arbitrary text.
async fn publish(client: &Client, destination: &Destination, mut body: Value) -> Result<(), ServiceError> {
    let url = super::parse_url(destination)?;
    body["topic"] = topic(&url).into();
    http::send(with_access_token(client.post(with_topic(&url, "")), destination).json(&body)).await
}

pub(super) async fn send(
    client: &Client,
    destination: &Destination,
    message: &Message,
) -> Result<(), ServiceError> {
    let url = super::parse_url(destination)?;
    let reply_url = with_topic(&url, &format!("{}{REPLY_SUFFIX}", topic(&url)));
    let mut actions: Vec<_> = (message.buttons.iter())
        .map(|button| {
            json!({"action": "http", "label": as_plain_text(&button.label), "url": reply_url.as_str(), "body": button.ticket, "clear": true})
        })
        .collect();
    // Add an "Open" button for the message's link, unless there are exactly `ACTIONS_MAX` choices, which need all the room. If
    // there are more choices than that, they cannot all be shown anyway, so "Open" replaces the last choice that would fit.
    if let Some(link) = message.link.as_ref().filter(|_| actions.len() != ACTIONS_MAX) {
        actions.truncate(ACTIONS_MAX - 1);
        actions.push(json!({"action": "view", "label": "Open", "url": link}));
    }
    actions.truncate(ACTIONS_MAX);
    let body = json!({
        "title": as_plain_text(&message.title),
        "message": message.text(),
        // ntfy counts priorities from 1.
        "priority": message.priority as u8 + 1,
        "tags": [message.emoji],
        "click": message.link.as_deref().or_else(|| message.subject_url()).unwrap_or_default(),
        "actions": actions,
    });
    publish(client, destination, body).await
}

/// Subscribes to the channel's reply topic, and handles button presses until the connection ends.
pub(in crate::notify) async fn listen(
    listener: &Listener,
    channel: &ChannelRecord,
) -> Result<(), ServiceError> {
    let destination = &channel.destination;
    let client = listener.client(std::slice::from_ref(channel)).await?;
    let url = super::parse_url(destination)?;
    // The server's settings can change after the channel was added.
    if has_short_name(destination) && is_open_to_strangers(client, destination).await == Some(true) {
        return Err(ServiceError::new(
            "strangers can read this topic, so its buttons do not count; deny them access, or use a long random topic",
        ));
    }
    // Ask for the messages after the last one that was handled, or for all messages if none was.
    let since = Some(channel.progress.last_answer_id.as_str()).filter(|id| !id.is_empty()).unwrap_or("all");
    let request = client
        .get(with_topic(&url, &format!("{}{REPLY_SUFFIX}/json", topic(&url))))
        .query(&[("since", since)]);
    let forbidden = |status, _: &Value| {
        (status == 403).then(|| {
            format!("the server does not let the key read the topic that ends in {REPLY_SUFFIX} (HTTP 403)")
        })
    };
    let mut response = http::fetch_explained(with_access_token(request, destination), forbidden).await?;
    // Record that receiving works: there is no new message id, and the failure text is empty.
    listener.record_status(&channel.id, None, "").await;
    let mut buffer = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        buffer.extend_from_slice(&chunk);
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: StreamLine = serde_json::from_slice(&buffer[..end]).unwrap_or_default();
            buffer.drain(..=end);
            if line.event == "message" {
                handle_press(listener, channel, line).await?;
            }
            tokio::time::sleep(PAUSE_PER_LINE).await;
        }
        if buffer.len() > LINE_BYTES_MAX {
            return Err(ServiceError::new(
                "the server sent an overlong line, so it does not seem to be an ntfy server",
            ));
        }
    }
    Ok(())
}

/// Handles one message of the reply topic. The message is silently ignored unless it is the ticket of a button that was
/// sent to this channel.
async fn handle_press(
    listener: &Listener,
    channel: &ChannelRecord,
    line: StreamLine,
) -> Result<(), ServiceError> {
    // `listener.term` gives access to Raft during this node's current term as leader.
    let verified = listener.term.raft.read(|state| VerifiedTicket::verify(state, line.message.trim()));
    let Some(verified) =
        verified.filter(|verified| verified.channel.id == channel.id && verified.is_button())
    else {
        return Ok(());
    };
    let outcome = verified.answer_question(&listener.notifier, &listener.term.raft, &line.id).await?;
    // The ntfy app shows only that the press has reached ntfy, so publish whether the answer was accepted. A refusal gets
    // priority 3, which alerts the person. A success gets priority 1, which is silent.
    let body = json!({"message": outcome.to_string(), "priority": if outcome.is_answered() { 1 } else { 3 }});
    publish(listener.client(std::slice::from_ref(channel)).await?, &channel.destination, body).await.ok();
    // Record the message id, so that the next subscription begins after it.
    listener.record_status(&channel.id, Some(line.id), "").await;
    Ok(())
}
