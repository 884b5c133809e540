//! Remembers which events have had their effect (rule G1).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use stratavore_forge::{Event, EventKind, Time};

const HEARD_MAX: usize = 200;

/// The events of one thread that have had their effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Heard {
    /// All that are earlier count too.
    before: Time,
    events: BTreeSet<(Time, String)>,
}

impl Heard {
    pub(super) fn has(&self, event: &Event) -> bool {
        let id = id_of(event);
        event.at < self.before || self.events.iter().any(|(_, heard)| *heard == id)
    }

    /// Returns whether it is new.
    pub(super) fn insert(&mut self, event: &Event) -> bool {
        let is_new = !self.has(event);
        self.add(is_new.then(|| (event.at, id_of(event))));
        is_new
    }

    fn add(&mut self, events: impl IntoIterator<Item = (Time, String)>) {
        self.events.extend(events);
        while self.events.len() > HEARD_MAX {
            self.before = self.before.max(self.events.pop_first().map_or(0, |(at, _)| at + 1));
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.before = self.before.max(other.before);
        self.add(other.events.iter().cloned());
    }
}

pub(super) fn id_of(event: &Event) -> String {
    let kind = match event.kind {
        EventKind::Labelled(_) => "label",
        EventKind::Opened(_) | EventKind::Comment(_) => "comment",
        EventKind::Review { .. } => "review",
        _ => "event",
    };
    format!("{kind}-{}", event.id)
}
