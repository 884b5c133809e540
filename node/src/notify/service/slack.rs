//! Sends notifications to an incoming webhook of Slack. Untrusted text goes into `plain_text` blocks, which support neither markup nor
//! mentions.

use reqwest::Client;
use serde_json::{Value, json};
use stratavore_model::channel::Destination;

use crate::notify::http::{self, ServiceError};
use crate::notify::message::Message;
use crate::notify::text::escape_tags;

/// A new section block begins after this many bytes. Slack allows 3,000 characters in one.
const SECTION_BYTES: usize = 2900;

fn plain_text(escaped: &str) -> Value {
    json!({"type": "plain_text", "text": escaped, "emoji": false})
}

/// Escapes the text, and splits it into pieces that each fit a section block.
fn sections(text: &str) -> Vec<String> {
    let mut sections: Vec<String> = Vec::new();
    for character in text.chars() {
        let escaped = escape_tags(character.encode_utf8(&mut [0; 4]));
        match sections.last_mut() {
            Some(last) if last.len() < SECTION_BYTES => last.push_str(&escaped),
            _ => sections.push(escaped),
        }
    }
    sections
}

pub(super) async fn send(client: &Client, to: &Destination, message: &Message) -> Result<(), ServiceError> {
    let title = escape_tags(&message.title);
    let texts = std::iter::once(title.clone()).chain(sections(&message.body));
    let mut blocks: Vec<_> =
        texts.map(|text| json!({"type": "section", "text": plain_text(&text)})).collect();
    blocks.extend(message.link.iter().map(|link| {
        let text = format!("<{}|See the question and answer>", escape_tags(link));
        json!({"type": "section", "text": {"type": "mrkdwn", "text": text, "verbatim": true}})
    }));
    blocks.push(json!({"type": "context", "elements": [plain_text(&escape_tags(&message.footer()))]}));
    let body = json!({"text": title, "mrkdwn": false, "blocks": blocks, "unfurl_links": false, "unfurl_media": false});
    http::send(client.post(super::url(to)?).json(&body)).await
}
