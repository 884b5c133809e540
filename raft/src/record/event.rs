//! Maps events to and from protobuf. Each event stores a `link`: a hash over its own content and the previous event's link, which makes
//! changes to the history detectable.

use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, message};

// `message!(Type as Message { … })` generates both conversions. `at: at_ms` is a field that has another name in the protobuf message.
message!(model::RecordedEvent as Event {
    id, at: at_ms, actor, kind, project, runner, epoch, host, host_name, reason, audit, link
});
message!(model::AuditRecord as Audit { verb, arguments, outcome });

#[cfg(test)]
mod tests {
    use model::{Actor, AuditRecord, Epoch, EventId, EventKind, Millis, RecordedEvent};
    use proptest::prelude::*;

    use super::*;
    use crate::record::{decode_event, encode_event};

    /// An event with every field set, which follows an event whose link is `previous`.
    fn event_after(previous: &model::Link) -> RecordedEvent {
        let audit = AuditRecord { verb: "v".into(), arguments: "a=1".into(), outcome: "done".into() };
        let mut event = RecordedEvent {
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
        /// An altered event must be detected (rule I15 in docs/protocol.md). The altered bytes may also fail to decode, or decode to the
        /// same event.
        #[test]
        fn an_altered_byte_of_a_stored_event_breaks_its_link(at in any::<prop::sample::Index>(), bits in 1_u8..) {
            let previous = [3; 32];
            let event = event_after(&previous);
            let mut bytes = encode_event(&event);
            let at = at.index(bytes.len());
            bytes[at] ^= bits;
            if let Ok(altered) = decode_event(&bytes) {
                prop_assert!(altered == event || altered.link != Some(altered.link_after(&previous)));
            }
        }
    }
}
