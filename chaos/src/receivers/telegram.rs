//! A fake Telegram Bot API with one bot, for notification tests. Like Telegram, it rejects oversized messages and keeps
//! each update until the client confirms it.

use std::time::Duration;

use serde_json::{Value, json};

use super::Shared;
use super::server::{self, respond};
use crate::eventually::{SOON, eventually};

#[derive(Debug, Default)]
struct Bot {
    /// If set, every request fails with status 502.
    is_away: bool,
    /// If set, the server ignores confirmations, and so repeats every update.
    repeats: bool,
    messages: Vec<Value>,
    updates: Vec<Value>,
    confirmed: usize,
    /// The bodies of `answerCallbackQuery` calls, which are the bot's responses to button presses.
    notes: Vec<Value>,
}

impl Bot {
    fn send(&mut self, mut message: Value) -> Option<Value> {
        let utf16_len = message["text"].as_str()?.encode_utf16().count() as u64;
        let mut entities = message["entities"].as_array().into_iter().flatten();
        let in_bounds = |entity: &Value| {
            entity["offset"]
                .as_u64()
                .zip(entity["length"].as_u64())
                .is_some_and(|(at, length)| length > 0 && at + length <= utf16_len)
        };
        let is_short = |button: &Value| button["callback_data"].as_str().is_some_and(|data| data.len() <= 64);
        if utf16_len > 4096 || !entities.all(in_bounds) || !buttons(&message).all(is_short) {
            return None;
        }
        let chat: i64 = message["chat_id"].to_string().trim_matches('"').parse().ok()?;
        message["chat"] = json!({"id": chat, "type": "private"});
        message["message_id"] = self.messages.len().into();
        self.messages.push(message.clone());
        Some(message)
    }

    fn unconfirmed(&mut self, offset: u64) -> Vec<Value> {
        if !self.repeats {
            self.confirmed = self.confirmed.max(usize::try_from(offset).unwrap_or_default());
        }
        self.updates.iter().skip(self.confirmed).take(10).cloned().collect()
    }
}

fn buttons(message: &Value) -> impl Iterator<Item = &Value> {
    message["reply_markup"]["inline_keyboard"].as_array().into_iter().flatten().map(|row| &row[0])
}

#[derive(Debug)]
pub struct Telegram {
    pub url: String,
    bot: Shared<Bot>,
}

impl Telegram {
    /// A made-up bot token.
    pub const TOKEN: &str = "123456:made-up-token-of-a-bot";

    #[must_use]
    pub fn start() -> Self {
        let bot = Shared::<Bot>::default();
        let shared = bot.clone();
        let url = server::start(move |request, stream| {
            if shared.lock().is_away {
                return respond(stream, 502, "", "");
            }
            let Some(method) = request.path.strip_prefix(&format!("/bot{}/", Self::TOKEN)) else {
                return respond(stream, 401, "", r#"{"ok":false}"#);
            };
            let body = request.json();
            let result = match method {
                "sendMessage" => shared.lock().send(body),
                "getUpdates" => {
                    let polls = if body["timeout"] == 0 { 1 } else { 50 };
                    let poll = |_| {
                        std::thread::sleep(Duration::from_millis(20));
                        let updates = shared.lock().unconfirmed(body["offset"].as_u64().unwrap_or_default());
                        Some(updates).filter(|updates| !updates.is_empty())
                    };
                    Some((0..polls).find_map(poll).unwrap_or_default().into())
                }
                "answerCallbackQuery" => {
                    shared.lock().notes.push(body);
                    Some(true.into())
                }
                "editMessageReplyMarkup" => Some(true.into()),
                _ => None,
            };
            match result {
                Some(result) => respond(stream, 200, "", &json!({"ok": true, "result": result}).to_string()),
                None => respond(stream, 400, "", r#"{"ok":false}"#),
            }
        });
        Self { url, bot }
    }

    /// Returns the CLI arguments that add chat 42 as a notification channel. The CLI reads the token from stdin.
    #[must_use]
    pub fn add_arguments(&self) -> Vec<&str> {
        vec!["notify", "add", "telegram", "--chat", "42", "--url", &self.url]
    }

    pub fn set_away(&self, is_away: bool) {
        self.bot.lock().is_away = is_away;
    }

    pub fn set_repeating(&self, repeats: bool) {
        self.bot.lock().repeats = repeats;
    }

    /// What the bot has sent.
    #[must_use]
    pub fn messages(&self) -> Vec<Value> {
        self.bot.lock().messages.clone()
    }

    /// Waits for the first message that contains `words`.
    #[track_caller]
    pub fn message(&self, words: &str) -> Value {
        self.await_message(words, |_| true)
    }

    /// Waits for the first message that contains `words` and has buttons.
    #[track_caller]
    pub fn question(&self, words: &str) -> Value {
        self.await_message(words, |message| buttons(message).next().is_some())
    }

    #[track_caller]
    fn await_message(&self, words: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(&format!("a Telegram message with {words:?}"), SOON * 3, || {
            let messages = self.messages();
            let is_match = |message: &&Value| {
                message["text"].as_str().is_some_and(|text| text.contains(words)) && condition(message)
            };
            messages.iter().find(is_match).cloned().ok_or_else(|| format!("{messages:#?}"))
        })
    }

    #[must_use]
    pub fn labels(message: &Value) -> Vec<&str> {
        buttons(message).filter_map(|button| button["text"].as_str()).collect()
    }

    /// Returns the callback data of the button with `label`.
    #[must_use]
    #[track_caller]
    pub fn data(message: &Value, label: &str) -> String {
        let button = buttons(message).find(|button| button["text"] == label).expect("a button of that label");
        button["callback_data"].as_str().unwrap_or_default().to_owned()
    }

    /// Presses a button and returns the id of the callback query.
    #[track_caller]
    pub fn press(&self, message: &Value, label: &str) -> String {
        self.press_with(message, &Self::data(message, label))
    }

    /// Sends a button press with arbitrary callback data, as a modified client could.
    pub fn press_with(&self, message: &Value, data: &str) -> String {
        let mut bot = self.bot.lock();
        let id = bot.updates.len();
        bot.updates.push(json!({"update_id": id, "callback_query": {"id": id.to_string(), "message": message, "data": data}}));
        id.to_string()
    }

    /// Simulates a user who replies to `message` with `text`.
    pub fn reply(&self, message: &Value, text: &str) {
        let mut bot = self.bot.lock();
        let id = bot.updates.len();
        let reply = json!({"message_id": 9000 + id, "chat": message["chat"], "text": text, "reply_to_message": message});
        bot.updates.push(json!({"update_id": id, "message": reply}));
    }

    /// Returns all of the bot's responses to a button press.
    #[must_use]
    pub fn outcomes(&self, press: &str) -> Vec<String> {
        let bot = self.bot.lock();
        let notes = bot.notes.iter().filter(|note| note["callback_query_id"] == press);
        notes.filter_map(|note| Some(note["text"].as_str()?.to_owned())).collect()
    }

    /// Waits for the bot's response to a button press, which begins with `Answered` or `Not answered`.
    #[track_caller]
    pub fn outcome(&self, press: &str) -> String {
        eventually("the bot's response to a button press", SOON * 3, || {
            self.outcomes(press).into_iter().next().ok_or("none")
        })
    }
}
