//! Small helpers for the API. They parse ids and similar fields of requests, convert ids and times between protobuf messages and
//! the types of `stratavore_model`, and read the system's clock and random source.

use std::str::FromStr;

use stratavore_model::{Epoch, EventId, IdError, Millis, Rejected};
use stratavore_proto::v1;
use uuid::Uuid;

/// Returns the wall-clock time, which goes into the entries that are proposed to Raft. The wall clock can jump back, but the
/// state machine keeps the cluster's time monotonic (rule P4 in docs/internals/protocol.md).
pub(crate) fn now() -> Millis {
    Millis(stratavore_settings::clock::unix_ms())
}

/// The operating system gave no random bytes.
#[derive(Debug, thiserror::Error)]
#[error("the system gave no random bytes: {0}")]
pub(crate) struct NoRandomness(String);

/// Returns random bytes from the operating system.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], NoRandomness> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| NoRandomness(error.to_string()))?;
    Ok(bytes)
}

/// Parses a request field that holds a name or an id.
///
/// # Errors
/// Returns the rejection `bad_name`, with the name of the field.
pub(crate) fn parse<T: FromStr<Err = IdError>>(field: &str, text: &str) -> Result<T, Rejected> {
    text.parse().map_err(|error| Rejected::bad_name(field, &error))
}

/// Like [`parse`], but an empty field gives `None`.
///
/// # Errors
/// Fails like [`parse`].
pub(crate) fn parse_optional<T: FromStr<Err = IdError>>(
    field: &str,
    text: &str,
) -> Result<Option<T>, Rejected> {
    if text.is_empty() { Ok(None) } else { parse(field, text).map(Some) }
}

/// Parses a request id. A client sends the same id when it retries a request, so that the request takes effect only once.
///
/// # Errors
/// Returns `bad_argument` if it is missing or not a UUID.
pub(crate) fn parse_request_id(text: &str) -> Result<Uuid, Rejected> {
    let advice = "send a fresh uuid v7 per request, and the same one again when you retry it";
    if text.is_empty() {
        return Err(Rejected::bad_argument("request_id", "request_id is missing", advice));
    }
    Uuid::parse_str(text).map_err(|_| {
        let excerpt: String = text.chars().take(64).collect();
        Rejected::bad_argument("request_id", format!("request_id {excerpt:?} is not a uuid"), advice)
    })
}

/// Converts a request field to a SHA-256 hash.
///
/// # Errors
/// Returns `bad_argument` if it does not have 32 bytes.
pub(crate) fn parse_sha256(field: &str, bytes: &[u8]) -> Result<[u8; 32], Rejected> {
    bytes.try_into().map_err(|_| {
        Rejected::bad_argument(
            field,
            format!("{field} has {} bytes, but a SHA-256 hash has 32", bytes.len()),
            "",
        )
    })
}

/// Converts an epoch to its protobuf message.
pub(crate) fn epoch_to_proto(epoch: Epoch) -> v1::Epoch {
    v1::Epoch { incarnation: epoch.incarnation, index: epoch.index }
}

/// The reverse of [`epoch_to_proto`].
pub(crate) fn epoch_from_proto(message: v1::Epoch) -> Epoch {
    Epoch { incarnation: message.incarnation, index: message.index }
}

/// Converts an event's id to its protobuf message. The id is the position of the log entry that emitted the event, plus an
/// `ordinal` that numbers the events of that entry.
pub(crate) fn event_id_to_proto(id: EventId) -> v1::EventId {
    v1::EventId { incarnation: id.incarnation, index: id.index, ordinal: id.ordinal }
}

/// The reverse of [`event_id_to_proto`].
pub(crate) fn event_id_from_proto(message: v1::EventId) -> EventId {
    EventId { incarnation: message.incarnation, index: message.index, ordinal: message.ordinal }
}

/// Converts a time to the signed milliseconds of protobuf messages, saturating at `i64::MAX`.
pub(crate) fn millis_to_proto(at: Millis) -> i64 {
    i64::try_from(at.0).unwrap_or(i64::MAX)
}

/// Like [`millis_to_proto`], with 0 for `None`.
pub(crate) fn optional_millis_to_proto(at: Option<Millis>) -> i64 {
    at.map_or(0, millis_to_proto)
}

#[cfg(test)]
mod tests {
    use super::*;
    use stratavore_model::{Code, ProjectName};

    #[test]
    fn refusals_name_the_field() {
        let rejected = parse::<ProjectName>("project", "No Such Name").unwrap_err();
        assert_eq!((rejected.code, rejected.field.as_deref()), (Code::BadName, Some("project")));
        assert_eq!(parse_optional::<ProjectName>("project", ""), Ok(None));
        for bad in ["", "nonsense", &"x".repeat(5000)] {
            let rejected = parse_request_id(bad).unwrap_err();
            assert_eq!(rejected.field.as_deref(), Some("request_id"));
            assert!(rejected.message.len() < 200);
        }
        assert!(parse_request_id("01939b5e-8f3a-7c4e-9d2b-1a2b3c4d5e6f").is_ok());
        assert!(parse_sha256("secret_sha256", &[0; 31]).is_err());
    }
}
