//! ntfy. A button publishes its ticket to the topic `TOPIC-answers`, to which the leader listens.

use std::time::Duration;

use reqwest::{Client, RequestBuilder};
use serde::Deserialize;
use serde_json::{Value, json};
use stratavore_model::Rejected;
use stratavore_model::channel::{ChannelRecord, Destination};
use url::Url;

use crate::notify::answer::Pass;
use crate::notify::http::{self, Failed};
use crate::notify::listen::Listener;
use crate::notify::message::Message;

const REPLY_SUFFIX: &str = "-answers";
/// ntfy allows 64 characters.
const TOPIC_MAX: usize = 64 - REPLY_SUFFIX.len();
/// On a server without logins, only the topic's name keeps outsiders from its buttons.
pub(in crate::notify) const SECRET_TOPIC_MIN: usize = 24;
const ACTIONS_MAX: usize = 3;
const LINE_BYTES_MAX: usize = 64 * 1024;
/// Anybody may write to a reply topic, and must not keep the leader busy with it.
const PAUSE: Duration = Duration::from_millis(20);

/// A line of a subscription.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Heard {
    id: String,
    event: String,
    message: String,
}

fn topic(url: &Url) -> &str {
    url.path().rsplit('/').next().unwrap_or_default()
}

/// `name` in place of the topic.
fn beside(url: &Url, name: &str) -> Url {
    let mut other = url.clone();
    other.set_path(&format!("{}{name}", url.path().strip_suffix(topic(url)).unwrap_or("/")));
    other
}

pub(in crate::notify) fn check(url: &Url, token: &str) -> Result<(), Rejected> {
    let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    // The URL goes into the buttons, so it must hold no login.
    let is_bare = url.username().is_empty() && url.password().is_none() && url.query().is_none();
    if !is_bare || !(1..=TOPIC_MAX).contains(&topic(url).len()) || !is_word(topic(url)) {
        let message = format!(
            "the URL ends in a topic of up to {TOPIC_MAX} letters, digits, - and _, and has no login or query"
        );
        return Err(Rejected::bad_argument("url", message, "write it like https://ntfy.sh/TOPIC"));
    }
    if !is_word(token) {
        return Err(Rejected::bad_argument(
            "token",
            "that is no access token of ntfy",
            "they begin with tk_",
        ));
    }
    Ok(())
}

pub(in crate::notify) fn is_guessable(to: &Destination) -> bool {
    super::token(to).is_empty() && super::url(to).is_ok_and(|url| topic(&url).len() < SECRET_TOPIC_MIN)
}

fn authorized(request: RequestBuilder, to: &Destination) -> RequestBuilder {
    match super::token(to) {
        "" => request,
        token => request.bearer_auth(token),
    }
}

/// As JSON, so that no text has to go into a header.
async fn publish(client: &Client, to: &Destination, mut body: Value) -> Result<(), Failed> {
    let url = super::url(to)?;
    body["topic"] = topic(&url).into();
    http::send(authorized(client.post(beside(&url, "")), to).json(&body)).await
}

pub(super) async fn send(client: &Client, to: &Destination, message: &Message) -> Result<(), Failed> {
    let url = super::url(to)?;
    let replies = beside(&url, &format!("{}{REPLY_SUFFIX}", topic(&url)));
    let mut actions: Vec<_> = (message.buttons.iter())
        .map(|button| {
            json!({"action": "http", "label": button.label, "url": replies.as_str(), "body": button.ticket, "clear": true})
        })
        .collect();
    if let Some(link) = message.link.as_ref().filter(|_| actions.len() != ACTIONS_MAX) {
        actions.truncate(ACTIONS_MAX - 1);
        actions.push(json!({"action": "view", "label": "Open", "url": link}));
    }
    actions.truncate(ACTIONS_MAX);
    let body = json!({
        "title": message.title,
        "message": message.text(),
        "priority": message.priority as u8 + 1,
        "tags": [message.tag],
        "click": message.link.as_deref().unwrap_or_default(),
        "actions": actions,
    });
    publish(client, to, body).await
}

/// Acts on the reply topic until the connection ends.
pub(in crate::notify) async fn listen(listener: &Listener, channel: &ChannelRecord) -> Result<(), Failed> {
    let (client, to) = (listener.notifier.client()?, &channel.destination);
    let url = super::url(to)?;
    let since = Some(channel.progress.heard.as_str()).filter(|id| !id.is_empty()).unwrap_or("all");
    let request =
        client.get(beside(&url, &format!("{}{REPLY_SUFFIX}/json", topic(&url)))).query(&[("since", since)]);
    let mut response = http::call(authorized(request, to)).await?;
    listener.note(&channel.id, None, "").await;
    let mut unread = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        unread.extend_from_slice(&chunk);
        while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
            let heard: Heard = serde_json::from_slice(&unread[..end]).unwrap_or_default();
            unread.drain(..=end);
            if heard.event == "message" {
                act(listener, channel, heard).await?;
            }
            tokio::time::sleep(PAUSE).await;
        }
        if unread.len() > LINE_BYTES_MAX {
            return Err(Failed::new("the server does not answer as ntfy does"));
        }
    }
    Ok(())
}

/// What is not signed for this channel gets no reaction at all.
async fn act(listener: &Listener, channel: &ChannelRecord, heard: Heard) -> Result<(), Failed> {
    let pass = listener.term.raft.read(|state| Pass::of(state, heard.message.trim()));
    let Some(pass) = pass.filter(|pass| pass.channel.id == channel.id && pass.is_button()) else {
        return Ok(());
    };
    let outcome = pass.press(&listener.notifier, &listener.term.raft, &heard.id).await?;
    // The app only shows that the press has reached ntfy. A refusal has to be seen, a success need not ring.
    let body = json!({"message": outcome.to_string(), "priority": if outcome.is_answered() { 1 } else { 3 }});
    publish(listener.notifier.client()?, &channel.destination, body).await.ok();
    listener.note(&channel.id, Some(heard.id), "").await;
    Ok(())
}
