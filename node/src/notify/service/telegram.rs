//! Sends notifications through Telegram's Bot API, and receives users' answers through it. Text styles are sent as a list of
//! `entities` separately from the text, so there is no markup to escape.
//!
//! A notification can contain a question that a coding agent asks its user, with one button for each choice. Each button carries
//! a *ticket*, a signed string that identifies the question and the choice. Telegram calls button presses and text replies
//! *updates*. The Raft leader polls for them with `getUpdates`, so the cluster need not be reachable from outside.

use std::time::Duration;

use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use stratavore_model::Rejected;
use stratavore_model::inbox::channel::{ChannelRecord, Destination, Priority};
use stratavore_model::inbox::{ALLOW, DENY};

use crate::notify::answer::VerifiedTicket;
use crate::notify::http::{self, ServiceError};
use crate::notify::listen::Listener;
use crate::notify::message::Message;
use crate::notify::text;

pub(in crate::notify) const API_URL: &str = "https://api.telegram.org";
/// How long Telegram keeps a poll open while there are no updates.
const POLL_SECONDS: u32 = 50;
/// The most updates that one poll fetches.
const UPDATES_MAX: usize = 10;
const UPDATES_BYTES_MAX: usize = 2 << 20;
/// The pause between two polls, so that a server that replies immediately does not keep the leader busy.
const PAUSE_BETWEEN_POLLS: Duration = Duration::from_millis(200);
/// The size limit of the pop-up text that Telegram shows after a button press.
const POPUP_BYTES_MAX: usize = 200;

/// Checks the format of a bot's token and of a chat's id.
pub(in crate::notify) fn check_token_and_chat(token: &str, chat: &str) -> Result<(), Rejected> {
    let has_only_secret_chars =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !token
        .split_once(':')
        .is_some_and(|(bot, secret)| bot.parse::<u64>().is_ok() && has_only_secret_chars(secret))
    {
        let next_step = "get a token from Telegram's BotFather; it looks like 123456:ABC-def";
        return Err(Rejected::bad_argument("token", "that is not a bot token", next_step));
    }
    chat.parse::<i64>().map(drop).map_err(|_| {
        let next_step = "write to the bot: if the cluster uses it already, it answers with the number; otherwise its getUpdates has it";
        Rejected::bad_argument("to", "the chat id must be a number", next_step)
    })
}

/// Builds a call of the Bot API method `method`.
fn build_request(
    client: &Client,
    destination: &Destination,
    method: &str,
    body: &Value,
) -> Result<RequestBuilder, ServiceError> {
    let mut url = super::parse_url(destination)?;
    url.set_path(&format!(
        "{}/bot{}/{method}",
        url.path().trim_end_matches('/'),
        super::credential(destination)
    ));
    Ok(client.post(url).json(body))
}

pub(super) async fn send(
    client: &Client,
    destination: &Destination,
    message: &Message,
) -> Result<(), ServiceError> {
    let utf16_len = |text: &str| text.encode_utf16().count();
    let mut entities = vec![json!({"type": "bold", "offset": 0, "length": utf16_len(&message.title)})];
    if !message.body.is_empty() {
        // Format the body as a code block (`pre`), in which Telegram does not turn URLs, /commands and @names into links.
        entities.push(
            json!({"type": "pre", "offset": utf16_len(&message.title) + 1, "length": utf16_len(&message.body)}),
        );
    }
    let mut text = format!("{}\n{}", message.title, message.text());
    text.extend(message.reply_hint.iter().map(|hint| format!("\n{hint}")));
    // The message's link is sent as text rather than as a button. Telegram refuses the whole message if it does not accept a
    // button's URL, such as one in a private network.
    text.extend(message.link.iter().map(|link| format!("\n{link}")));
    let buttons =
        message.buttons.iter().map(|button| json!([{"text": button.label, "callback_data": button.ticket}]));
    let body = json!({
        "chat_id": destination.to,
        "text": text,
        "entities": entities,
        "link_preview_options": {"is_disabled": true},
        "disable_notification": message.priority < Priority::Default,
        "reply_markup": {"inline_keyboard": buttons.collect::<Vec<_>>()},
    });
    let request = build_request(client, destination, "sendMessage", &body)?;
    http::fetch_explained(request.timeout(http::TIMEOUT), explain_refusal).await.map(drop)
}

/// The everyday reasons for which Telegram refuses a message, with their remedies.
fn explain_refusal(_status: u16, body: &Value) -> Option<String> {
    if let Some(chat) = body["parameters"]["migrate_to_chat_id"].as_i64() {
        return Some(format!("the group has become a supergroup; add the channel again with --chat={chat}"));
    }
    let reasons = [
        ("blocked by the user", "you have blocked the bot; unblock it in Telegram"),
        (
            "chat not found",
            "the bot does not know this chat; write to the bot first, and check the chat's number",
        ),
        ("can't initiate conversation", "the bot may not write first; send it a message"),
        ("kicked", "the bot was removed from the group; add it again"),
        ("not a member", "the bot is not in the group; add it"),
        ("not enough rights", "the bot may not write in the group; allow that in the group's settings"),
        ("deactivated", "the Telegram account of this chat was deleted"),
    ];
    let description = body["description"].as_str()?;
    reasons.iter().find(|(words, _)| description.contains(words)).map(|(_, reason)| (*reason).to_owned())
}

/// Polls one bot and handles its button presses and replies, until a call fails. `channels` are the notification channels that
/// use this bot. `listener.term` gives access to Raft during this node's current term as leader.
pub(in crate::notify) async fn listen(
    listener: &Listener,
    channels: &[ChannelRecord],
) -> Result<(), ServiceError> {
    let Some(first) = channels.first() else { return Ok(()) };
    // Telegram keeps an update until it receives a poll whose `offset` is greater than the update's id. A new leader therefore
    // receives the updates that the old leader had not finished handling.
    let mut offset = 0;
    // The first poll does not wait for updates, so that the channels are recorded as working without delay.
    let mut timeout = 0;
    loop {
        let bot = Bot {
            listener,
            client: listener.client(channels).await?,
            destination: &first.destination,
            channels,
        };
        let updates = bot.poll(offset, timeout).await?;
        if timeout == 0 {
            for channel in channels {
                // Record in the replicated state that this channel can receive answers. An empty `failure` clears any recorded
                // failure.
                let (handled_answer_id, failure) = (None, "");
                listener.record_status(&channel.id, handled_answer_id, failure).await;
            }
        }
        timeout = POLL_SECONDS;
        for update in updates.iter().take(UPDATES_MAX) {
            let id = update["update_id"].as_i64().unwrap_or_default();
            // Each handler ignores updates of the other kind. The id lets an update that arrives twice take effect only once.
            bot.handle_press(&update["callback_query"], id).await?;
            bot.handle_reply(&update["message"], id).await?;
            offset = id.saturating_add(1);
        }
        tokio::time::sleep(PAUSE_BETWEEN_POLLS).await;
    }
}

struct Bot<'a> {
    listener: &'a Listener,
    client: &'a Client,
    /// The API address and the token of the bot, which all of `channels` share.
    destination: &'a Destination,
    channels: &'a [ChannelRecord],
}

impl Bot<'_> {
    async fn poll(&self, offset: i64, timeout: u32) -> Result<Vec<Value>, ServiceError> {
        let kinds = ["message", "callback_query"];
        let body =
            json!({"offset": offset, "timeout": timeout, "limit": UPDATES_MAX, "allowed_updates": kinds});
        let mut response = http::fetch_explained(
            build_request(self.client, self.destination, "getUpdates", &body)?,
            explain_refusal,
        )
        .await?;
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await?.filter(|_| bytes.len() < UPDATES_BYTES_MAX) {
            bytes.extend_from_slice(&chunk);
        }
        match serde_json::from_slice::<Value>(&bytes)
            .map(|mut parsed| parsed.get_mut("result").map(Value::take))
        {
            Ok(Some(Value::Array(updates))) => Ok(updates),
            _ => Err(ServiceError::new("the server does not answer as Telegram does")),
        }
    }

    /// Calls a Bot API method and ignores a failure. These calls only give feedback to the user. The user's answer takes effect
    /// even without that feedback.
    async fn call_best_effort(&self, method: &str, body: Value) {
        if let Ok(request) = build_request(self.client, self.destination, method, &body) {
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

    /// Verifies the ticket of a button. A ticket is valid only in the chat of the channel that sent it, and not in a chat to
    /// which the message was forwarded.
    fn verify_button(&self, ticket: &Value, message: &Value) -> Option<VerifiedTicket> {
        let verified =
            self.listener.term.raft.read(|state| VerifiedTicket::verify(state, ticket.as_str()?))?;
        let is_in_original_chat = self.channels_in(message).any(|channel| channel.id == verified.channel.id);
        // The link in a notification carries a ticket too. Such a ticket names no choice, and `is_button` is false for it.
        (is_in_original_chat && verified.is_button()).then_some(verified)
    }

    async fn handle_press(&self, press: &Value, update_id: i64) -> Result<(), ServiceError> {
        let message = &press["message"];
        if self.channels_in(message).next().is_none() {
            return Ok(());
        }
        let Listener { notifier, term: leader_term } = self.listener;
        let (feedback, answered) = match self.verify_button(&press["data"], message) {
            Some(verified) => {
                let outcome =
                    verified.answer_question(notifier, &leader_term.raft, &update_id.to_string()).await?;
                (outcome.to_string(), outcome.is_answered())
            }
            None => ("Not answered: this button is not valid.".to_owned(), false),
        };
        let popup_text = text::truncate_with_ellipsis(&feedback, POPUP_BYTES_MAX);
        let body = json!({"callback_query_id": press["id"], "text": popup_text, "show_alert": !answered});
        self.call_best_effort("answerCallbackQuery", body).await;
        if answered {
            self.remove_buttons(message).await;
        }
        Ok(())
    }

    /// Handles a text message as a free-text answer. The message must be a reply to a notification. The ticket in that
    /// notification's first button identifies the question.
    async fn handle_reply(&self, message: &Value, update_id: i64) -> Result<(), ServiceError> {
        let Some(free_text) = message["text"].as_str() else { return Ok(()) };
        if self.channels_in(message).next().is_none() {
            // This poll uses up the update, so the person could not find the number there.
            if let Some(chat) =
                message["chat"]["id"].as_i64().filter(|_| message["chat"]["type"] == "private")
            {
                let text = format!(
                    "This chat gets no notifications. To add it, run: stratavore notify add telegram --chat {chat}"
                );
                self.call_best_effort("sendMessage", json!({"chat_id": chat, "text": text})).await;
            }
            return Ok(());
        }
        let Listener { notifier, term: leader_term } = self.listener;
        let replied_to = &message["reply_to_message"];
        let feedback = match self
            .verify_button(&replied_to["reply_markup"]["inline_keyboard"][0][0]["callback_data"], message)
        {
            Some(verified) => {
                // "yes" is the button's answer. Where the message had no such button, it is a text like any other.
                let said = match free_text.trim().trim_end_matches(['.', '!']).to_lowercase().as_str() {
                    "y" | "yes" | "allow" => Some(ALLOW),
                    "n" | "no" | "deny" => Some(DENY),
                    _ => None,
                };
                let mut buttons =
                    replied_to["reply_markup"]["inline_keyboard"].as_array().into_iter().flatten();
                let pressed = buttons.find(|row| said.is_some_and(|label| row[0]["text"] == label));
                let (raft, id) = (&leader_term.raft, update_id.to_string());
                let outcome =
                    match pressed.and_then(|row| self.verify_button(&row[0]["callback_data"], message)) {
                        Some(button) => button.answer_question(notifier, raft, &id).await?,
                        None => verified.answer(notifier, raft, &id, ("", free_text)).await?,
                    };
                if outcome.is_answered() {
                    self.remove_buttons(replied_to).await;
                }
                outcome.to_string()
            }
            // Ignore messages that the members of a group write to each other.
            None if message["chat"]["type"] != "private" && replied_to["from"]["is_bot"] != true => {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_its_cause_and_quotes_nothing() {
        let reason = |body| explain_refusal(400, &body);
        assert!(
            reason(json!({"description": "Forbidden: bot was blocked by the user"}))
                .unwrap()
                .contains("unblock")
        );
        assert!(
            reason(json!({"description": "Bad Request: chat not found"}))
                .unwrap()
                .contains("write to the bot")
        );
        assert!(
            reason(json!({"parameters": {"migrate_to_chat_id": -1007}})).unwrap().ends_with("--chat=-1007")
        );
        assert_eq!(reason(json!({"description": "anything else"})), None);
    }
}
