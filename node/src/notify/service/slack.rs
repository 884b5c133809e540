//! Sends notifications to Slack, through what Slack calls an incoming webhook. A Slack message consists of blocks. Untrusted text
//! is sent as `plain_text`, in which Slack interprets neither markup nor mentions. Slack also expects `&`, `<` and `>` as HTML
//! entities, which `escape_tags` produces.

use reqwest::Client;
use serde_json::{Value, json};
use stratavore_model::inbox::channel::Destination;

use crate::notify::http::{self, ServiceError};
use crate::notify::message::Message;
use crate::notify::text::escape_tags;

/// A new section block begins once the current one has this many bytes. This stays safely below Slack's limit of 3,000 characters
/// per block.
const SECTION_BYTES: usize = 2900;

fn plain_text(escaped: &str) -> Value {
    json!({"type": "plain_text", "text": escaped, "emoji": false})
}

/// Escapes the text, and splits it into pieces that each fit a section block.
fn escape_and_split(text: &str) -> Vec<String> {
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

pub(super) async fn send(
    client: &Client,
    destination: &Destination,
    message: &Message,
) -> Result<(), ServiceError> {
    let title = escape_tags(&message.title);
    let texts = std::iter::once(title.clone()).chain(escape_and_split(&message.body));
    let mut blocks: Vec<_> =
        texts.map(|text| json!({"type": "section", "text": plain_text(&text)})).collect();
    // A message about a coding agent's question can have a link to the web page for answering it.
    blocks.extend(message.link.iter().map(|link| {
        let text = format!("<{}|See the question and answer>", escape_tags(link));
        json!({"type": "section", "text": {"type": "mrkdwn", "text": text, "verbatim": true}})
    }));
    blocks.extend(
        message
            .subject_url()
            .iter()
            .map(|url| json!({"type": "section", "text": {"type": "mrkdwn", "text": format!("<{url}>")}})),
    );
    blocks.push(json!({"type": "context", "elements": [plain_text(&escape_tags(&message.footer()))]}));
    let body = json!({"text": title, "mrkdwn": false, "blocks": blocks, "unfurl_links": false, "unfurl_media": false});
    http::send(client.post(super::parse_url(destination)?).json(&body)).await
}
