//! Sends notifications through Telegram's Bot API, and receives answers from it. Text styles are sent as a list of `entities` beside the
//! text, so there is no markup to escape. Each button carries a ticket, a signed token that names a question and a choice. The leader
//! fetches button presses and text replies with `getUpdates`, so the cluster need not be reachable from outside.

use std::time::Duration;

use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use stratavore_model::Rejected;
use stratavore_model::channel::{ChannelRecord, Destination, Priority};

use crate::notify::answer::VerifiedTicket;
use crate::notify::http::{self, ServiceError};
use crate::notify::listen::Listener;
use crate::notify::message::Message;
use crate::notify::text;

pub(in crate::notify) const API: &str = "https://api.telegram.org";
/// How long Telegram keeps a poll open while there are no updates.
const POLL_SECONDS: u32 = 50;
/// The most updates that one poll fetches.
const UPDATES_MAX: usize = 10;
const UPDATES_BYTES_MAX: usize = 2 << 20;
/// The pause between two polls, so that a server that replies immediately does not keep the leader busy.
const PAUSE: Duration = Duration::from_millis(200);
/// The size limit of the pop-up text that Telegram shows after a button press.
const NOTE_BYTES_MAX: usize = 200;

/// Checks the format of a bot's token and of a chat's id.
pub(in crate::notify) fn check(token: &str, chat: &str) -> Result<(), Rejected> {
    let is_secret =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !token.split_once(':').is_some_and(|(bot, secret)| bot.parse::<u64>().is_ok() && is_secret(secret)) {
        let next = "Telegram's BotFather gives one, like 123456:ABC-def";
        return Err(Rejected::bad_argument("token", "that is not a bot token", next));
    }
    chat.parse::<i64>().map(drop).map_err(|_| {
        let next = "write to the bot, and look for the chat's id in its getUpdates";
        Rejected::bad_argument("to", "the chat id must be a number", next)
    })
}

/// Builds a call of the Bot API method `method`.
fn request(
    client: &Client,
    to: &Destination,
    method: &str,
    body: &Value,
) -> Result<RequestBuilder, ServiceError> {
    let mut url = super::url(to)?;
    url.set_path(&format!("{}/bot{}/{method}", url.path().trim_end_matches('/'), super::token(to)));
    Ok(client.post(url).json(body))
}

pub(super) async fn send(client: &Client, to: &Destination, message: &Message) -> Result<(), ServiceError> {
    let utf16_len = |text: &str| text.encode_utf16().count();
    let mut entities = vec![json!({"type": "bold", "offset": 0, "length": utf16_len(&message.title)})];
    if !message.body.is_empty() {
        // In a code block Telegram makes no links of addresses, /commands and @names.
        entities.push(
            json!({"type": "pre", "offset": utf16_len(&message.title) + 1, "length": utf16_len(&message.body)}),
        );
    }
    let mut text = format!("{}\n{}", message.title, message.text());
    if message.takes_reply {
        text.push_str("\nReply to this message to answer in words.");
    }
    // The link is text and not a button, since Telegram refuses the whole message if a button's URL is, for example, in a private
    // network.
    text.extend(message.link.iter().map(|link| format!("\n{link}")));
    let buttons =
        message.buttons.iter().map(|button| json!([{"text": button.label, "callback_data": button.ticket}]));
    let body = json!({
        "chat_id": to.to,
        "text": text,
        "entities": entities,
        "link_preview_options": {"is_disabled": true},
        "disable_notification": message.priority < Priority::Default,
        "reply_markup": {"inline_keyboard": buttons.collect::<Vec<_>>()},
    });
    http::send(request(client, to, "sendMessage", &body)?).await
}

/// Polls one bot and handles its button presses and replies, until a call fails. `channels` are the notification channels that use this
/// bot.
pub(in crate::notify) async fn listen(
    listener: &Listener,
    channels: &[ChannelRecord],
) -> Result<(), ServiceError> {
    let Some(first) = channels.first() else { return Ok(()) };
    let bot = Bot { listener, client: listener.notifier.client()?, api: &first.destination, channels };
    // Telegram keeps an update until a later offset is asked for, so a new leader gets what the old one had not finished.
    let mut offset = 0;
    // The first poll does not wait, so that recovery from a failure is noticed immediately.
    let mut timeout = 0;
    loop {
        let updates = bot.poll(offset, timeout).await?;
        if timeout == 0 {
            for channel in channels {
                // An empty failure text records that receiving works.
                listener.record_status(&channel.id, None, "").await;
            }
        }
        timeout = POLL_SECONDS;
        for update in updates.iter().take(UPDATES_MAX) {
            let id = update["update_id"].as_i64().unwrap_or_default();
            bot.handle_press(&update["callback_query"], id).await?;
            bot.handle_reply(&update["message"], id).await?;
            offset = id.saturating_add(1);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

struct Bot<'a> {
    listener: &'a Listener,
    client: &'a Client,
    /// The API address and the token of the bot, which all of `channels` share.
    api: &'a Destination,
    channels: &'a [ChannelRecord],
}

impl Bot<'_> {
    async fn poll(&self, offset: i64, timeout: u32) -> Result<Vec<Value>, ServiceError> {
        let kinds = ["message", "callback_query"];
        let body =
            json!({"offset": offset, "timeout": timeout, "limit": UPDATES_MAX, "allowed_updates": kinds});
        let mut response = http::call(request(self.client, self.api, "getUpdates", &body)?).await?;
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await?.filter(|_| bytes.len() < UPDATES_BYTES_MAX) {
            bytes.extend_from_slice(&chunk);
        }
        match serde_json::from_slice::<Value>(&bytes)
            .map(|mut answer| answer.get_mut("result").map(Value::take))
        {
            Ok(Some(Value::Array(updates))) => Ok(updates),
            _ => Err(ServiceError::new("the server does not answer as Telegram does")),
        }
    }

    /// Calls a method and ignores a failure. These calls only give feedback; the answer counts without them.
    async fn call_best_effort(&self, method: &str, body: Value) {
        if let Ok(request) = request(self.client, self.api, method, &body) {
            http::send(request).await.ok();
        }
    }

    /// The channels that send to the chat in which `message` was written.
    fn channels_in(&self, message: &Value) -> impl Iterator<Item = &ChannelRecord> + use<'_> {
        let chat = message["chat"]["id"].as_i64();
        self.channels
            .iter()
            .filter(move |channel| chat.is_some() && channel.destination.to.parse().ok() == chat)
    }

    /// Verifies the ticket of a button. It is valid only in the chat of its own channel, and not in a chat to which the message was
    /// forwarded.
    fn verify_button(&self, ticket: &Value, message: &Value) -> Option<VerifiedTicket> {
        let verified =
            self.listener.term.raft.read(|state| VerifiedTicket::verify(state, ticket.as_str()?))?;
        let is_own = self.channels_in(message).any(|channel| channel.id == verified.channel.id);
        (is_own && verified.is_button()).then_some(verified)
    }

    async fn handle_press(&self, press: &Value, update_id: i64) -> Result<(), ServiceError> {
        let message = &press["message"];
        if self.channels_in(message).next().is_none() {
            return Ok(());
        }
        let Listener { notifier, term } = self.listener;
        let (feedback, answered) = match self.verify_button(&press["data"], message) {
            Some(verified) => {
                let outcome = verified.press(notifier, &term.raft, &update_id.to_string()).await?;
                (outcome.to_string(), outcome.is_answered())
            }
            None => ("Not answered: this button is not valid.".to_owned(), false),
        };
        let note = text::cut(&feedback, NOTE_BYTES_MAX);
        let body = json!({"callback_query_id": press["id"], "text": note, "show_alert": !answered});
        self.call_best_effort("answerCallbackQuery", body).await;
        if answered {
            self.remove_buttons(message).await;
        }
        Ok(())
    }

    /// Handles a text message as a free-text answer. It must be a reply to a notification, whose first button identifies the question.
    async fn handle_reply(&self, message: &Value, update_id: i64) -> Result<(), ServiceError> {
        let Some(free_text) = message["text"].as_str().filter(|_| self.channels_in(message).next().is_some())
        else {
            return Ok(());
        };
        let Listener { notifier, term } = self.listener;
        let original = &message["reply_to_message"];
        let feedback = match self
            .verify_button(&original["reply_markup"]["inline_keyboard"][0][0]["callback_data"], message)
        {
            Some(verified) => {
                let outcome =
                    verified.answer(notifier, &term.raft, &update_id.to_string(), ("", free_text)).await?;
                if outcome.is_answered() {
                    self.remove_buttons(original).await;
                }
                outcome.to_string()
            }
            // Ignore messages that the members of a group write to each other.
            None if message["chat"]["type"] != "private" && original["from"]["is_bot"] != true => {
                return Ok(());
            }
            None => "Not answered: to answer in words, reply to the message of an open question.".to_owned(),
        };
        let body = json!({
            "chat_id": message["chat"]["id"],
            "text": feedback,
            "entities": [{"type": "pre", "offset": 0, "length": feedback.encode_utf16().count()}],
            "reply_parameters": {"message_id": message["message_id"], "allow_sending_without_reply": true},
        });
        self.call_best_effort("sendMessage", body).await;
        Ok(())
    }

    async fn remove_buttons(&self, message: &Value) {
        let body = json!({"chat_id": message["chat"]["id"], "message_id": message["message_id"]});
        self.call_best_effort("editMessageReplyMarkup", body).await;
    }
}
