//! The alarms about channels that fail, or that have set a message aside.

use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::inbox::channel::ChannelRecord;
use stratavore_model::{Actor, Millis, State};
use stratavore_outbound::AddressError;

use super::Notifier;

/// How long a channel must fail before that is an alarm. It outlasts a restart of the service, and the longest pause between two
/// attempts.
const FAILURE_ALARM_MS: u64 = 15 * 60 * 1000;

/// The alarms about the channels that `caller` may list: their own, and everybody's for an admin.
pub(crate) fn visible_to(notifier: &Notifier, state: &State, caller: &Actor, now: Millis) -> Vec<String> {
    let is_admin = Roles::of(state, caller).has(UserRole::Admin, None);
    let is_visible =
        |row: &&ChannelRecord| is_admin || matches!(caller, Actor::User(name) if *name == row.owner);
    state
        .channels()
        .filter(is_visible)
        .flat_map(|row| of_channel(row, notifier.refusal(state, row), now))
        .collect()
}

fn of_channel(row: &ChannelRecord, refusal: Option<AddressError>, now: Millis) -> Vec<String> {
    let channel = format!("notifications: channel {} of {}", row.name, row.owner);
    if let Some(refusal) = refusal {
        return vec![format!("{channel} cannot deliver: {refusal}")];
    }
    let mut alarms = Vec::new();
    if let Some(refused) = row.alarming_refusal(now) {
        alarms.push(format!(
            "{channel} has set a message aside, because its service refuses it ({})",
            refused.answer
        ));
    }
    // Nothing clears the failure of a channel whose answers are no longer fetched.
    let answers_failure = row.progress.answers_failure.as_ref().filter(|_| row.takes_answers());
    for (what, failure) in [("deliver", row.progress.failure.as_ref()), ("fetch answers", answers_failure)] {
        if let Some(failure) = failure
            && now.since(failure.since) >= FAILURE_ALARM_MS
        {
            alarms.push(format!("{channel} cannot {what}: {}", failure.why));
        }
    }
    alarms
}

#[cfg(test)]
mod tests {
    use stratavore_model::SecretBytes;
    use stratavore_model::inbox::channel::{Failure, Progress};
    use stratavore_proto::v1;

    use super::*;
    use crate::notify::settings::Settings;

    #[test]
    fn a_channel_that_keeps_failing_is_an_alarm() {
        let request = v1::AddChannelRequest {
            service: "slack".into(),
            url: "https://slack.example".into(),
            ..Default::default()
        };
        let Settings { name, destination, preferences, .. } =
            Settings::from_request(&request, false, false).unwrap();
        let failure = Some(Failure { why: "the server cannot be reached".into(), since: Millis(0) });
        let row = ChannelRecord {
            id: "c".into(),
            owner: "ann".parse().unwrap(),
            name,
            destination,
            preferences,
            secret_key: SecretBytes::new(Vec::new()),
            set_at: Millis(0),
            progress: Progress { failure, ..Progress::default() },
        };
        assert_eq!(of_channel(&row, None, Millis(FAILURE_ALARM_MS - 1)), [""; 0]);
        assert!(of_channel(&row, Some(AddressError::Private), Millis(0))[0].contains("loopback or private"));
        assert_eq!(
            of_channel(&row, None, Millis(FAILURE_ALARM_MS)),
            ["notifications: channel slack of ann cannot deliver: the server cannot be reached"]
        );
    }
}
