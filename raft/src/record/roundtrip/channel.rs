//! Sample data for the test that encodes and decodes every kind of row of the replicated state. This file provides a notification
//! channel. Every field is set to an arbitrary value.

use stratavore_model::inbox::channel::{
    ChannelRecord, Cursor, Destination, Disclosure, Failure, Preferences, Priority, Progress, QuietHours,
    RefusedMessage, Service,
};
use stratavore_model::{Millis, Row, SecretBytes};

pub(super) fn sample_row() -> Row {
    let secret = |text: &str| SecretBytes::new(text.into());
    let cursor = |time_ms| Cursor { event: super::EVENT, reminded: Millis(time_ms) };
    let failure = |reason: &str| Some(Failure { why: reason.into(), since: Millis(4) });
    Row::from(ChannelRecord {
        id: "channel-id".into(),
        owner: "u".parse().unwrap(),
        name: "mail".into(),
        destination: Destination {
            service: Service::Email,
            shown: "description of the destination".into(),
            secret_url: secret("url"),
            secret_token: secret("token"),
            to: "to".into(),
            from: "from".into(),
            login: "login".into(),
        },
        preferences: Preferences {
            events: vec!["ends".into()],
            projects: vec!["p".parse().unwrap()],
            everybody: true,
            text: Disclosure::Names,
            min_priority: Priority::Low,
            quiet: Some(QuietHours { from: 1, until: 2 }),
            wake_priority: Priority::High,
            time_zone: "UTC".into(),
            remind_after_ms: 5,
            buttons_ms: 6,
            personal: true,
        },
        secret_key: secret("key"),
        set_at: Millis(7),
        progress: Progress {
            done: cursor(8),
            sending: Some(cursor(9)),
            delivered: 10,
            delivered_at: Some(Millis(11)),
            failure: failure("cannot send"),
            last_answer_id: "answer-id".into(),
            answers_failure: failure("cannot receive answers"),
            set_aside_count: 12,
            set_aside: vec![RefusedMessage {
                title: "title".into(),
                event: Some(super::EVENT),
                answer: "SMTP 554".into(),
                at: Millis(13),
            }],
        },
    })
}
