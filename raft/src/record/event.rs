//! Maps events to and from protobuf. Each event stores a `link`: a hash over its own content and the previous event's link. The
//! links make it possible to detect that a stored event was altered.

use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, message};

// `message!(Type as Message { … })` generates both conversions. `at: at_ms` means that the field `at` is called `at_ms` in the
// protobuf message.
message!(model::RecordedEvent as Event {
    id, at: at_ms, actor, kind, project, runner, epoch, host, host_name, reason, audit, link, exit_code, signal
});
message!(model::AuditRecord as Audit { verb, arguments, outcome });

#[cfg(test)]
mod tests {
    use model::{Actor, AuditRecord, Epoch, EventId, EventKind, Millis, RecordedEvent};
    use proptest::prelude::*;

    use super::*;
    use crate::record::{decode_event, encode_event};

    /// Builds an event with every field set. `previous` is the link of the event before it.
    fn event_after(previous: &model::Link) -> RecordedEvent {
        let audit = AuditRecord { verb: "v".into(), arguments: "a=1".into(), outcome: "done".into() };
        // The values are arbitrary.
        let mut event = RecordedEvent {
            exit_code: None,
            signal: None,
            id: EventId { incarnation: 1, index: 300, ordinal: 2 },
            at: Millis(1_700_000_000_000),
            actor: Actor::User("u".parse().unwrap()),
            kind: EventKind::QuotaSet,
            project: Some("p".parse().unwrap()),
            runner: Some("0000000001".parse().unwrap()),
            epoch: Some(Epoch { incarnation: 1, index: 299 }),
            host: Some("0000000002".parse().unwrap()),
            host_name: Some("h".parse().unwrap()),
            reason: "max_runners 1 -> 2".into(),
            audit: Some(audit.into()),
            link: None,
        };
        event.link = Some(event.link_after(previous));
        event
    }

    proptest! {
        /// An altered event must be detected (rule I15 in docs/internals/protocol.md). It is also acceptable if the altered bytes fail to
        /// decode, or decode to the original event.
        #[test]
        fn an_altered_byte_of_a_stored_event_breaks_its_link(
            position in any::<prop::sample::Index>(),
            flipped_bits in 1_u8..,
        ) {
            let previous = [3; 32];
            let event = event_after(&previous);
            let mut bytes = encode_event(&event);
            let position = position.index(bytes.len());
            bytes[position] ^= flipped_bits;
            if let Ok(altered) = decode_event(&bytes) {
                prop_assert!(altered == event || altered.link != Some(altered.link_after(&previous)));
            }
        }
    }
}
