//! Sends notifications to a topic of ntfy, a push notification service, and receives answers from it. When an AI agent asks a question,
//! the notification has a button for each choice. Each button carries a ticket, a signed token that names the question and the choice.
//! Pressing the button publishes the ticket to the reply topic `TOPIC-answers`, to which the leader subscribes.

use std::time::Duration;

use reqwest::{Client, RequestBuilder};
use serde::Deserialize;
use serde_json::{Value, json};
use stratavore_model::Rejected;
use stratavore_model::channel::{ChannelRecord, Destination};
use url::Url;

use crate::notify::answer::VerifiedTicket;
use crate::notify::http::{self, ServiceError};
use crate::notify::listen::Listener;
use crate::notify::message::Message;

const REPLY_SUFFIX: &str = "-answers";
/// The longest topic name. ntfy allows 64 characters, and the reply topic must fit too.
const TOPIC_MAX: usize = 64 - REPLY_SUFFIX.len();
/// The shortest topic name that counts as secret. On a server without logins, anyone who guesses the name can press the buttons.
pub(in crate::notify) const SECRET_TOPIC_MIN: usize = 24;
/// The most buttons in a notification. ntfy calls them actions.
const ACTIONS_MAX: usize = 3;
const LINE_BYTES_MAX: usize = 64 * 1024;
/// The pause after each received line. Anybody may write to a reply topic, and a flood must not keep the leader busy.
const PAUSE: Duration = Duration::from_millis(20);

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
    let mut other = url.clone();
    other.set_path(&format!("{}{name}", url.path().strip_suffix(topic(url)).unwrap_or("/")));
    other
}

/// Checks the form of a topic's URL and of an access token. The token may be empty.
pub(in crate::notify) fn check(url: &Url, token: &str) -> Result<(), Rejected> {
    let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    // The URL goes into the buttons, so it must hold no login.
    let is_bare = url.username().is_empty() && url.password().is_none() && url.query().is_none();
    if !is_bare || !(1..=TOPIC_MAX).contains(&topic(url).len()) || !is_word(topic(url)) {
        let message = format!(
            "the URL must end in a topic (up to {TOPIC_MAX} letters, digits, - and _), with no login or query"
        );
        return Err(Rejected::bad_argument("url", message, "write it like https://ntfy.sh/TOPIC"));
    }
    if !is_word(token) {
        return Err(Rejected::bad_argument(
            "token",
            "that is not an ntfy access token",
            "they begin with tk_",
        ));
    }
    Ok(())
}

/// Whether a stranger could find the topic: it has a short name and no access token.
pub(in crate::notify) fn is_guessable(to: &Destination) -> bool {
    super::token(to).is_empty() && super::url(to).is_ok_and(|url| topic(&url).len() < SECRET_TOPIC_MIN)
}

fn authorized(request: RequestBuilder, to: &Destination) -> RequestBuilder {
    match super::token(to) {
        "" => request,
        token => request.bearer_auth(token),
    }
}

/// Publishes to the destination's topic. The request is JSON, so that no text has to go into an HTTP header.
async fn publish(client: &Client, to: &Destination, mut body: Value) -> Result<(), ServiceError> {
    let url = super::url(to)?;
    body["topic"] = topic(&url).into();
    http::send(authorized(client.post(with_topic(&url, "")), to).json(&body)).await
}

pub(super) async fn send(client: &Client, to: &Destination, message: &Message) -> Result<(), ServiceError> {
    let url = super::url(to)?;
    let reply_url = with_topic(&url, &format!("{}{REPLY_SUFFIX}", topic(&url)));
    let mut actions: Vec<_> = (message.buttons.iter())
        .map(|button| {
            json!({"action": "http", "label": button.label, "url": reply_url.as_str(), "body": button.ticket, "clear": true})
        })
        .collect();
    // The link gets a button of its own, unless the choices fill all places exactly. If there are too many choices, it displaces one.
    if let Some(link) = message.link.as_ref().filter(|_| actions.len() != ACTIONS_MAX) {
        actions.truncate(ACTIONS_MAX - 1);
        actions.push(json!({"action": "view", "label": "Open", "url": link}));
    }
    actions.truncate(ACTIONS_MAX);
    let body = json!({
        "title": message.title,
        "message": message.text(),
        // ntfy counts priorities from 1.
        "priority": message.priority as u8 + 1,
        "tags": [message.tag],
        "click": message.link.as_deref().unwrap_or_default(),
        "actions": actions,
    });
    publish(client, to, body).await
}

/// Subscribes to the channel's reply topic, and handles button presses until the connection ends.
pub(in crate::notify) async fn listen(
    listener: &Listener,
    channel: &ChannelRecord,
) -> Result<(), ServiceError> {
    let (client, to) = (listener.notifier.client()?, &channel.destination);
    let url = super::url(to)?;
    let since = Some(channel.progress.last_answer_id.as_str()).filter(|id| !id.is_empty()).unwrap_or("all");
    let request = client
        .get(with_topic(&url, &format!("{}{REPLY_SUFFIX}/json", topic(&url))))
        .query(&[("since", since)]);
    let mut response = http::call(authorized(request, to)).await?;
    // Record that receiving works: there is no new message id, and the failure text is empty.
    listener.record_status(&channel.id, None, "").await;
    let mut unread = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        unread.extend_from_slice(&chunk);
        while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
            let line: StreamLine = serde_json::from_slice(&unread[..end]).unwrap_or_default();
            unread.drain(..=end);
            if line.event == "message" {
                handle_press(listener, channel, line).await?;
            }
            tokio::time::sleep(PAUSE).await;
        }
        if unread.len() > LINE_BYTES_MAX {
            return Err(ServiceError::new("the server does not answer as ntfy does"));
        }
    }
    Ok(())
}

/// Handles one message of the reply topic. Anything but a button's ticket of this channel is ignored without a reply.
async fn handle_press(
    listener: &Listener,
    channel: &ChannelRecord,
    line: StreamLine,
) -> Result<(), ServiceError> {
    let verified = listener.term.raft.read(|state| VerifiedTicket::verify(state, line.message.trim()));
    let Some(verified) =
        verified.filter(|verified| verified.channel.id == channel.id && verified.is_button())
    else {
        return Ok(());
    };
    let outcome = verified.press(&listener.notifier, &listener.term.raft, &line.id).await?;
    // The app shows only that the press has reached ntfy, so publish the outcome. A refusal has a priority that alerts the person; a
    // success is silent.
    let body = json!({"message": outcome.to_string(), "priority": if outcome.is_answered() { 1 } else { 3 }});
    publish(listener.notifier.client()?, &channel.destination, body).await.ok();
    // Record the message id, so that the next subscription begins after it.
    listener.record_status(&channel.id, Some(line.id), "").await;
    Ok(())
}
