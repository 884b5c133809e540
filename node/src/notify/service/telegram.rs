//! Telegram's Bot API. Styles are given as entities beside the text, so there is no markup to escape. Answers are fetched by
//! `getUpdates`, which needs no inbound connection to the farm.

use std::time::Duration;

use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use stratavore_model::Rejected;
use stratavore_model::channel::{ChannelRecord, Destination, Priority};

use crate::notify::answer::Pass;
use crate::notify::http::{self, Failed};
use crate::notify::listen::Listener;
use crate::notify::message::Message;
use crate::notify::text;

pub(in crate::notify) const API: &str = "https://api.telegram.org";
const POLL_SECONDS: u32 = 50;
const UPDATES_MAX: usize = 10;
const UPDATES_BYTES_MAX: usize = 2 << 20;
/// A server that answers each poll immediately must not keep the leader busy.
const PAUSE: Duration = Duration::from_millis(200);
/// Size limit for the note that follows a press.
const NOTE_BYTES_MAX: usize = 200;

pub(in crate::notify) fn check(token: &str, chat: &str) -> Result<(), Rejected> {
    let is_secret =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !token.split_once(':').is_some_and(|(bot, secret)| bot.parse::<u64>().is_ok() && is_secret(secret)) {
        let next = "Telegram's BotFather gives one, like 123456:ABC-def";
        return Err(Rejected::bad_argument("token", "that is no token of a bot", next));
    }
    chat.parse::<i64>().map(drop).map_err(|_| {
        let next = "write to the bot, and look for the chat's id in its getUpdates";
        Rejected::bad_argument("to", "a chat is named by its number", next)
    })
}

fn request(client: &Client, to: &Destination, method: &str, body: &Value) -> Result<RequestBuilder, Failed> {
    let mut url = super::url(to)?;
    url.set_path(&format!("{}/bot{}/{method}", url.path().trim_end_matches('/'), super::token(to)));
    Ok(client.post(url).json(body))
}

pub(super) async fn send(client: &Client, to: &Destination, message: &Message) -> Result<(), Failed> {
    let units = |text: &str| text.encode_utf16().count();
    let mut entities = vec![json!({"type": "bold", "offset": 0, "length": units(&message.title)})];
    if !message.body.is_empty() {
        // In a code block Telegram makes no links of addresses, /commands and @names.
        entities.push(
            json!({"type": "pre", "offset": units(&message.title) + 1, "length": units(&message.body)}),
        );
    }
    let mut text = format!("{}\n{}", message.title, message.text());
    if message.takes_reply {
        text.push_str("\nReply to this message to answer in words.");
    }
    // Telegram refuses the whole message for a button whose URL it does not like, such as one in a private network.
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

/// Acts on the updates of one bot, which several channels may share, until something fails.
pub(in crate::notify) async fn listen(listener: &Listener, channels: &[ChannelRecord]) -> Result<(), Failed> {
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
                listener.note(&channel.id, None, "").await;
            }
        }
        timeout = POLL_SECONDS;
        for update in updates.iter().take(UPDATES_MAX) {
            let id = update["update_id"].as_i64().unwrap_or_default();
            bot.pressed(&update["callback_query"], id).await?;
            bot.replied(&update["message"], id).await?;
            offset = id.saturating_add(1);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

struct Bot<'a> {
    listener: &'a Listener,
    client: &'a Client,
    api: &'a Destination,
    channels: &'a [ChannelRecord],
}

impl Bot<'_> {
    async fn poll(&self, offset: i64, timeout: u32) -> Result<Vec<Value>, Failed> {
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
            _ => Err(Failed::new("the server does not answer as Telegram does")),
        }
    }

    /// A courtesy: the answer counts whether or not this arrives.
    async fn tell(&self, method: &str, body: Value) {
        if let Ok(request) = request(self.client, self.api, method, &body) {
            http::send(request).await.ok();
        }
    }

    fn channels_in(&self, message: &Value) -> impl Iterator<Item = &ChannelRecord> + use<'_> {
        let chat = message["chat"]["id"].as_i64();
        self.channels
            .iter()
            .filter(move |channel| chat.is_some() && channel.destination.to.parse().ok() == chat)
    }

    /// A button counts only in the chat of its own channel, wherever its message is forwarded to.
    fn pass(&self, ticket: &Value, message: &Value) -> Option<Pass> {
        let pass = self.listener.term.raft.read(|state| Pass::of(state, ticket.as_str()?))?;
        let is_own = self.channels_in(message).any(|channel| channel.id == pass.channel.id);
        (is_own && pass.is_button()).then_some(pass)
    }

    async fn pressed(&self, press: &Value, update: i64) -> Result<(), Failed> {
        let message = &press["message"];
        if self.channels_in(message).next().is_none() {
            return Ok(());
        }
        let Listener { notifier, term } = self.listener;
        let (said, answered) = match self.pass(&press["data"], message) {
            Some(pass) => {
                let outcome = pass.press(notifier, &term.raft, &update.to_string()).await?;
                (outcome.to_string(), outcome.is_answered())
            }
            None => ("Not answered: this button is not valid.".to_owned(), false),
        };
        let note = text::cut(&said, NOTE_BYTES_MAX);
        let body = json!({"callback_query_id": press["id"], "text": note, "show_alert": !answered});
        self.tell("answerCallbackQuery", body).await;
        if answered {
            self.take_buttons(message).await;
        }
        Ok(())
    }

    /// The buttons of the message that is replied to say which question is meant.
    async fn replied(&self, message: &Value, update: i64) -> Result<(), Failed> {
        let Some(words) = message["text"].as_str().filter(|_| self.channels_in(message).next().is_some())
        else {
            return Ok(());
        };
        let Listener { notifier, term } = self.listener;
        let asked = &message["reply_to_message"];
        let said = match self.pass(&asked["reply_markup"]["inline_keyboard"][0][0]["callback_data"], message)
        {
            Some(pass) => {
                let outcome = pass.answer(notifier, &term.raft, &update.to_string(), ("", words)).await?;
                if outcome.is_answered() {
                    self.take_buttons(asked).await;
                }
                outcome.to_string()
            }
            // What the members of a group say to each other is not for us.
            None if message["chat"]["type"] != "private" && asked["from"]["is_bot"] != true => return Ok(()),
            None => "Not answered: to answer in words, reply to the message of an open question.".to_owned(),
        };
        let body = json!({
            "chat_id": message["chat"]["id"],
            "text": said,
            "entities": [{"type": "pre", "offset": 0, "length": said.encode_utf16().count()}],
            "reply_parameters": {"message_id": message["message_id"], "allow_sending_without_reply": true},
        });
        self.tell("sendMessage", body).await;
        Ok(())
    }

    async fn take_buttons(&self, message: &Value) {
        let body = json!({"chat_id": message["chat"]["id"], "message_id": message["message_id"]});
        self.tell("editMessageReplyMarkup", body).await;
    }
}
