//! The part of the fixed history (see `mod.rs`) in which a notification channel is added, fails to deliver,
//! is repaired and is removed.

use stratavore_model::command::{AddChannel, RecordDelivery, RecordListenerProgress, RemoveChannel};
use stratavore_model::inbox::channel::{Cursor, Destination, Disclosure, Preferences, Priority, Service};
use stratavore_model::{Code, Command, SecretBytes};

use super::Lab;

pub(super) fn life(lab: &mut Lab) {
    let add = |id: &str, replace| {
        Command::AddChannel(Box::new(AddChannel {
            id: id.into(),
            name: "phone".into(),
            destination: Destination {
                service: Service::Ntfy,
                shown: "ntfy.example".into(),
                secret_url: SecretBytes::new(b"https://ntfy.example/topic".into()),
                secret_token: SecretBytes::new(Vec::new()),
                to: String::new(),
                from: String::new(),
                login: String::new(),
            },
            preferences: Preferences {
                events: vec!["questions".into()],
                projects: Vec::new(),
                everybody: false,
                text: Disclosure::Full,
                min_priority: Priority::Min,
                quiet: None,
                wake_priority: Priority::Urgent,
                time_zone: String::new(),
                remind_after_ms: 0,
                buttons_ms: 1,
                personal: false,
            },
            secret_key: SecretBytes::new(vec![1; 32]),
            replace,
        }))
    };
    let progress = |lab: &Lab| lab.state.channel("first").unwrap().progress.clone();
    let note = |done, delivered, failure: &str| {
        let (channel, failure) = ("first".into(), failure.into());
        Command::RecordDelivery(RecordDelivery {
            channel,
            done,
            sending: None,
            delivered,
            failure,
            set_aside: None,
        })
    };
    lab.apply_as_admin(add("first", false)).unwrap();
    assert_eq!(lab.apply_as_admin(add("second", false)).unwrap_err().code, Code::NameTaken);
    let start = progress(lab).done;
    let later = Cursor { reminded: lab.now, ..start };
    lab.apply_as_system(note(later, true, "")).unwrap();
    lab.apply_as_system(note(later, true, "")).unwrap();
    lab.apply_as_system(note(start, true, "")).unwrap();
    lab.apply_as_system(note(later, false, "away")).unwrap();
    let listening = RecordListenerProgress {
        channel: "first".into(),
        last_answer_id: Some("h".into()),
        failure: "away".into(),
    };
    lab.apply_as_system(Command::RecordListenerProgress(listening)).unwrap();
    assert!(progress(lab).failure.is_some() && progress(lab).answers_failure.is_some());
    lab.apply_as_admin(add("third", true)).unwrap();
    let repaired = progress(lab);
    assert_eq!((repaired.done, repaired.delivered, repaired.failure), (later, 1, None));
    let owner = lab.state.channel("first").unwrap().owner.clone();
    lab.apply_as_admin(Command::RemoveChannel(RemoveChannel { owner, name: "phone".into() })).unwrap();
    assert_eq!(lab.state.channels().len(), 0);
}
