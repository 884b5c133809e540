//! Amazon Bedrock's wrapping of Anthropic's Messages API: AWS event streams, and errors that a header names.

use data_encoding::BASE64;
use serde_json::{Value, json};

use crate::http::Refusal;

/// Wraps each server-sent event in a message of an event stream.
pub(crate) fn frame(events: &str) -> Vec<u8> {
    events.lines().filter_map(|line| line.strip_prefix("data: ")).flat_map(chunk).collect()
}

/// The exception follows the last finished block of content.
pub(crate) fn ending_in_exception(events: &str, name: &str) -> Vec<u8> {
    let length = u16::try_from(name.len()).unwrap_or(u16::MAX).to_be_bytes();
    let others = b"\x0d:content-type\x07\x00\x10application/json\x0d:message-type\x07\x00\x09exception";
    let headers = [&b"\x0f:exception-type\x07"[..], &length, name.as_bytes(), others].concat();
    let begun = events.split("event: message_delta").next().unwrap_or_default();
    [frame(begun), message(&headers, br#"{"message": "The provider's own words."}"#)].concat()
}

fn chunk(event: &str) -> Vec<u8> {
    // Each header is its name's length, the name, 7 for a string, the value's length in two bytes, and the value.
    const HEADERS: &[u8] = b"\x0b:event-type\x07\x00\x05chunk\
        \x0d:content-type\x07\x00\x10application/json\
        \x0d:message-type\x07\x00\x05event";
    message(HEADERS, json!({"bytes": BASE64.encode(event.as_bytes())}).to_string().as_bytes())
}

fn message(headers: &[u8], payload: &[u8]) -> Vec<u8> {
    // The total includes the two lengths and the two checksums.
    let lengths = [16 + headers.len() + payload.len(), headers.len()];
    let mut bytes = lengths.map(|length| u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes()).concat();
    bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
    bytes.extend(headers);
    bytes.extend(payload);
    bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
    bytes
}

/// What Bedrock adds to the last event of a stream.
pub(crate) fn metrics(input: u64, output: u64) -> Value {
    json!({"amazon-bedrock-invocationMetrics": {
        "inputTokenCount": input, "outputTokenCount": output, "invocationLatency": 1, "firstByteLatency": 1,
    }})
}

pub(crate) fn error(status: u16, message: &str, retry_after: Option<u64>) -> Refusal {
    let name = match status {
        401 | 403 => "AccessDenied",
        404 => "ResourceNotFound",
        429 => "Throttling",
        503 => "ServiceUnavailable",
        500.. => "InternalServer",
        _ => "Validation",
    };
    let mut refusal = Refusal::new(status, json!({"message": message}));
    refusal.headers.push(format!("x-amzn-errortype: {name}Exception"));
    refusal.headers.extend(retry_after.map(|seconds| format!("retry-after: {seconds}")));
    refusal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_message_matches_the_known_vector() {
        assert_eq!(message(b"", b""), b"\0\0\0\x10\0\0\0\0\x05\xc2\x48\xeb\x7d\x98\xc8\xff");
    }
}
