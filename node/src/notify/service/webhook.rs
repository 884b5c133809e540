//! Sends notifications as JSON to any URL, signed as the Standard Webhooks specification describes.

use data_encoding::BASE64;
use hmac::Mac;
use reqwest::Client;
use reqwest::header::CONTENT_TYPE;
use serde_json::json;
use stratavore_model::Rejected;
use stratavore_model::channel::Destination;

use crate::convert::id;
use crate::notify::http::{self, ServiceError};
use crate::notify::message::{Message, timestamp};
use crate::notify::ticket::mac;

/// Decodes a signing secret, or returns `None` if it has the wrong format.
fn key(secret: &str) -> Option<Vec<u8>> {
    BASE64.decode(secret.strip_prefix("whsec_")?.as_bytes()).ok().filter(|key| (24..=64).contains(&key.len()))
}

/// Checks the format of a signing secret.
pub(in crate::notify) fn check(secret: &str) -> Result<(), Rejected> {
    key(secret).map(drop).ok_or_else(|| {
        let message = "a signing secret must be whsec_ followed by 24 to 64 bytes in base64";
        Rejected::bad_argument("token", message, "`stratavore notify add webhook` makes one")
    })
}

/// The value of the header `webhook-signature` for the message `id`, sent at the Unix time `seconds`.
fn signature(secret: &str, id: &str, seconds: u64, body: &str) -> Option<String> {
    let signed = mac(&key(secret)?, format!("{id}.{seconds}.{body}").as_bytes())?;
    Some(format!("v1,{}", BASE64.encode(&signed.finalize().into_bytes())))
}

pub(super) async fn send(client: &Client, to: &Destination, message: &Message) -> Result<(), ServiceError> {
    let data = json!({
        "id": message.id,
        "priority": message.priority.as_str(),
        "title": message.title,
        "text": message.body,
        "events": message.events,
    });
    let body = json!({"type": message.kind, "timestamp": timestamp(message.at), "data": data}).to_string();
    // Sign with the time of this attempt and not that of the event, since receivers refuse old signatures.
    let seconds = id::now().0 / 1000;
    let signature = signature(super::token(to), &message.id, seconds, &body)
        .ok_or_else(|| ServiceError::new("its signing secret cannot be read"))?;
    let request = client
        .post(super::url(to)?)
        .header(CONTENT_TYPE, "application/json")
        .header("webhook-id", &message.id)
        .header("webhook-timestamp", seconds)
        .header("webhook-signature", signature);
    http::send(request.body(body)).await
}
