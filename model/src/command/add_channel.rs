//! The replicated command `AddChannel`, which implements `stratavore notify add`.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::cluster::SecretBytes;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::audit::Arguments;
use crate::id::{EventId, UserName};
use crate::identity::Actor;
use crate::inbox::channel::{
    CHANNELS_MAX, CHANNELS_PER_PERSON_MAX, ChannelRecord, Cursor, Destination, Preferences, Progress,
};
use crate::state::State;
use crate::state::canonical::Format;
use crate::state::query::require_project;
use crate::time::Millis;

/// Creates a channel for the calling user. The channel receives only the events that happen from now on. The API has already
/// checked the formats and lengths of the fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddChannel {
    /// The new channel's id, which is the same in every retry of the request.
    pub id: String,
    pub name: String,
    pub destination: Destination,
    pub preferences: Preferences,
    /// The key that signs the buttons and links in the channel's messages.
    pub secret_key: SecretBytes,
    /// Whether to replace a channel of the same name. The new channel then keeps the old channel's id and undelivered events, so
    /// that a user can correct a wrong credential without losing messages.
    pub replace: bool,
}

impl CommandHandler for AddChannel {
    const NAME: &'static str = "add_channel";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    /// The hash leaves out the secrets. `stratavore cluster export` prints the hash, and a short secret could be guessed from its
    /// hash. `destination.shown` is a description of the destination that contains no secrets.
    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, &(&self.name, &self.destination.shown, &self.preferences, self.replace))
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add_quoted("name", [&self.name]);
        audit.add("service", self.destination.service.as_str());
        audit.add_quoted("to", [&self.destination.shown]);
        // `preferences.text` says how much the text of a message may reveal.
        audit.add("text", self.preferences.text.as_str());
        audit.add_quoted("events", &self.preferences.events);
        if self.preferences.personal {
            audit.add("personal", true);
        }
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Actor::User(owner) = tx.actor else {
            return Err(Rejected::new(
                Code::NotAllowed,
                "only people have channels",
                "use a user's identity",
            ));
        };
        for project in &self.preferences.projects {
            require_project(tx.state(), project)?;
        }
        let (id, progress) = match tx.state().channel_named(owner, &self.name) {
            Some(old) if self.replace => {
                // Keep the delivery progress, but forget what belongs to the old destination: its failures, and the id of the
                // last answer fetched from it. A user sends an answer by pressing a button in a message.
                let kept_progress = Progress {
                    failure: None,
                    last_answer_id: String::new(),
                    answers_failure: None,
                    ..old.progress.clone()
                };
                (old.id.clone(), kept_progress)
            }
            Some(_) => {
                let message = format!("you already have a channel {}", self.name);
                let next = "give another --name, or --replace to change it and keep its unsent notifications";
                return Err(Rejected::new(Code::NameTaken, message, next));
            }
            None => {
                self.check_can_add(tx.state(), owner)?;
                // All events up to and including those of this Raft log entry count as delivered. `Tx::epoch` returns the entry's
                // position: its log index, and the cluster's incarnation.
                let position = tx.epoch();
                let event =
                    EventId { incarnation: position.incarnation, index: position.index, ordinal: u32::MAX };
                // `done` says how far delivery has come. Unanswered questions that were asked up to the time `reminded` need no
                // further reminder.
                let done = Cursor { event, reminded: Millis(0) };
                (self.id.clone(), Progress { done, ..Progress::default() })
            }
        };
        let Self { name, destination, preferences, secret_key, .. } = self.clone();
        let (owner, set_at) = (owner.clone(), tx.now());
        tx.put(
            ChannelRecord { id, owner, name, destination, preferences, secret_key, set_at, progress }.into(),
        );
        Ok(Success::done(Reply::Done))
    }
}

impl AddChannel {
    /// Fails if the id is in use, or if the owner or the cluster already has the maximum number of channels.
    fn check_can_add(&self, state: &State, owner: &UserName) -> Result<(), Rejected> {
        if state.channel(&self.id).is_some() {
            return Err(Rejected::new(Code::IdTaken, "a channel has that id", "use a new request id"));
        }
        let owned_count = state.channels().filter(|channel| channel.owner == *owner).count();
        if owned_count >= CHANNELS_PER_PERSON_MAX || state.channels().len() >= CHANNELS_MAX {
            let message = format!(
                "a person has at most {CHANNELS_PER_PERSON_MAX} channels, and a cluster {CHANNELS_MAX}"
            );
            return Err(Rejected::new(
                Code::TooMany,
                message,
                "remove one; `stratavore notify list` shows them",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, EventRetention, RecordDelivery, Trim};
    use crate::inbox::channel::{Disclosure, Priority, RefusedMessage, Service};
    use crate::lab::Lab;
    use crate::time::DAY_MS;

    fn add_channel(lab: &mut Lab, replace: bool) {
        let empty_secret = || SecretBytes::new(Vec::new());
        let add = AddChannel {
            id: "c".into(),
            name: "away".into(),
            destination: Destination {
                service: Service::Slack,
                shown: String::new(),
                secret_url: empty_secret(),
                secret_token: empty_secret(),
                to: String::new(),
                from: String::new(),
                login: String::new(),
            },
            preferences: Preferences {
                events: Vec::new(),
                projects: Vec::new(),
                everybody: false,
                text: Disclosure::Full,
                min_priority: Priority::Min,
                quiet: None,
                wake_priority: Priority::Urgent,
                time_zone: String::new(),
                remind_after_ms: 0,
                buttons_ms: 0,
                personal: false,
            },
            secret_key: empty_secret(),
            replace,
        };
        lab.apply_as_admin(Command::AddChannel(Box::new(add))).unwrap();
    }

    /// Sets the channel's next message aside, with a command that is applied twice.
    fn set_aside(lab: &mut Lab, title: &str) -> ChannelRecord {
        lab.advance_clock(1000);
        let done = Cursor { reminded: lab.now, ..lab.state.channel("c").unwrap().progress.done };
        let refused =
            RefusedMessage { title: title.into(), event: None, answer: "HTTP 400".into(), at: Millis(0) };
        let command = Command::RecordDelivery(RecordDelivery {
            channel: "c".into(),
            done,
            sending: None,
            delivered: false,
            failure: String::new(),
            set_aside: Some(refused),
        });
        for _ in 0..2 {
            lab.apply_as_system(command.clone()).unwrap();
        }
        lab.state.channel("c").unwrap().clone()
    }

    #[test]
    fn messages_that_were_set_aside_outlast_their_alarm_and_the_channels_replacement() {
        let mut lab = Lab::new();
        add_channel(&mut lab, false);
        for number in 1..25 {
            set_aside(&mut lab, &number.to_string());
        }
        let row = set_aside(&mut lab, "25");
        let Progress { set_aside_count, set_aside: listed, delivered, .. } = &row.progress;
        assert_eq!((*set_aside_count, listed.len(), listed[0].title.as_str(), *delivered), (25, 20, "6", 0));
        assert_eq!(row.alarming_refusal(lab.now.plus(2 * DAY_MS)).unwrap().title, "25");
        assert_eq!(row.alarming_refusal(lab.now.plus(3 * DAY_MS)), None);
        assert_eq!(lab.events_of(crate::event::EventKind::SystemAlert), 1);

        add_channel(&mut lab, true);
        let replaced = lab.state.channel("c").unwrap();
        assert_eq!((replaced.alarming_refusal(lab.now), &replaced.progress), (None, &row.progress));
        assert!(set_aside(&mut lab, "26").alarming_refusal(lab.now).is_some());
        assert_eq!(lab.events_of(crate::event::EventKind::SystemAlert), 2);
    }

    #[test]
    fn trimming_keeps_undelivered_events_for_three_days() {
        // `Lab` is a test harness that applies commands to a state in memory.
        let mut lab = Lab::new();
        add_channel(&mut lab, false);
        lab.create_project("web", 5).unwrap();
        // Emit enough events to fill more than one segment, the unit in which events are stored and deleted. Checking the state's
        // invariants after each of these commands would take too long.
        lab.checks_invariants = false;
        for _ in 0..1100 {
            lab.set_quota("web", 7).unwrap();
        }
        // Each round advances the clock by two days and then trims (deletes old events). Both segments survive the first round.
        // The older segment is deleted in the second round, after four days.
        for expected_segments in [2, 1] {
            lab.advance_clock(2 * DAY_MS);
            let retention = EventRetention { age_ms: 0, count: 1, bytes: 0 };
            lab.apply_as_system(Command::Trim(Trim { elapsed_ms: 2 * DAY_MS, events: retention })).unwrap();
            assert_eq!(lab.state.segments().count(), expected_segments);
        }
    }
}
