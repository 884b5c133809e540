//! Sends notifications as JSON to any URL, signed as the Standard Webhooks specification describes.

use data_encoding::BASE64;
use hmac::Mac;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, RequestBuilder};
use serde_json::json;
use stratavore_model::Rejected;
use stratavore_model::inbox::channel::Destination;

use crate::convert::id::now;
use crate::notify::http::{self, ServiceError};
use crate::notify::message::{Message, format_timestamp};
use crate::notify::ticket::hmac_sha256;

/// Decodes a signing secret, or returns `None` if it has the wrong format.
fn decode_secret(secret: &str) -> Option<Vec<u8>> {
    BASE64.decode(secret.strip_prefix("whsec_")?.as_bytes()).ok().filter(|key| (24..=64).contains(&key.len()))
}

/// Checks the format of a signing secret.
pub(in crate::notify) fn check_secret(secret: &str) -> Result<(), Rejected> {
    decode_secret(secret).map(drop).ok_or_else(|| {
        let message = "a signing secret must be whsec_ followed by 24 to 64 bytes in base64";
        // The user passes the secret in the argument `token`.
        Rejected::bad_argument("token", message, "run `stratavore notify add webhook`, which generates one")
    })
}

/// Returns the value of the header `webhook-signature` for the message `id`, sent at the Unix time `seconds`.
fn sign(secret: &str, id: &str, seconds: u64, body: &str) -> Option<String> {
    let hmac = hmac_sha256(&decode_secret(secret)?, format!("{id}.{seconds}.{body}").as_bytes())?;
    Some(format!("v1,{}", BASE64.encode(&hmac.finalize().into_bytes())))
}

pub(super) async fn send(
    client: &Client,
    destination: &Destination,
    message: &Message,
) -> Result<(), ServiceError> {
    let mut data = json!({
        "id": message.id,
        "priority": message.priority.as_str(),
        "title": message.title,
        "text": message.body,
        "events": message.events,
    });
    if let Some(url) = &message.pull_url {
        data["url"] = json!(url);
    }
    let body =
        json!({"type": message.kind, "timestamp": format_timestamp(message.at), "data": data}).to_string();
    let request = client.post(super::parse_url(destination)?);
    http::send(with_signed_body(request, super::credential(destination), &message.id, body)?).await
}

pub(in crate::notify) fn with_signed_body(
    request: RequestBuilder,
    secret: &str,
    id: &str,
    body: String,
) -> Result<RequestBuilder, ServiceError> {
    // Sign with the time of this attempt and not that of the notification, since receivers refuse old timestamps.
    let seconds = now().0 / 1000;
    let signature = sign(secret, id, seconds, &body)
        .ok_or_else(|| ServiceError::new("the webhook's signing secret has the wrong format"))?;
    let request = request
        .header(CONTENT_TYPE, "application/json")
        .header("webhook-id", id)
        .header("webhook-timestamp", seconds)
        .header("webhook-signature", signature);
    Ok(request.body(body))
}
