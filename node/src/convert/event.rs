//! Converts recorded events to API messages.

use stratavore_model::State;
use stratavore_model::event::RecordedEvent;
use stratavore_proto::v1;

use crate::convert::id;

pub(crate) fn to_proto(event: &RecordedEvent) -> v1::Event {
    v1::Event {
        id: Some(id::event_id_to_proto(event.id)),
        time_unix_ms: id::millis_to_proto(event.at),
        r#type: event.kind.as_str().to_owned(),
        project: event.project.as_ref().map(ToString::to_string).unwrap_or_default(),
        runner: event.runner.map(|runner| runner.to_string()).unwrap_or_default(),
        epoch: event.epoch.map(id::epoch_to_proto),
        host: host_name_or_id(event),
        reason: event.reason.clone(),
        actor: event.actor.to_string(),
        runner_name: String::new(),
        // The events converted here come from this node's own event log, which holds no abandoned events.
        abandoned: false,
        exit_code: event.exit_code,
        signal: event.signal,
    }
}

/// Events store only the id of their runner. This looks up each runner's name in the replicated state.
pub(crate) fn fill_in_runner_names(events: &mut [v1::Event], state: &State) {
    for event in events {
        if let Some(runner) = event.runner.parse().ok().and_then(|id| state.runner(id)) {
            event.runner_name = runner.name.to_string();
        }
    }
}

/// The name of the event's host, or its id if no name was recorded.
fn host_name_or_id(event: &RecordedEvent) -> String {
    match (&event.host_name, event.host) {
        (Some(name), _) => name.to_string(),
        (None, Some(host)) => host.to_string(),
        (None, None) => String::new(),
    }
}
